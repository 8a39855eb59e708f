# Prometheus alert rules. They expect one job for each cluster, whose name begins with `shoal`.
groups:
  - name: shoal-cluster
    rules:
      - alert: ShoalNodeUnreachable
        expr: up{job=~"shoal.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} cannot be scraped"
          description: "Check its host and its daemon. If it is gone for good, remove it with `shoal node rm`."
      - alert: ShoalNodeDown
        expr: max by (job) (shoal_nodes{state="down"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the nodes are down"
          description: "`shoal node ls` names them."
      - alert: ShoalNoLeader
        expr: count by (job) (shoal_build_info) unless on (job) shoal_raft_leader == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no leader"
          description: "Tasks keep serving, but none is replaced and nothing can be changed. Restore a quorum of managers."
      - alert: ShoalManagerUnreachable
        expr: max by (job) (shoal_raft_voters - shoal_raft_reachable_voters) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the managers do not respond to the leader"
          description: "The quorum tolerates fewer further failures. `shoal node ls` names them."
      - alert: ShoalManagerLocked
        expr: shoal_manager_locked == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Manager {{ $labels.node }} is locked"
          description: "Run `shoal unlock` on it."
      - alert: ShoalPeersSuspected
        expr: shoal_peers_suspected > 0 and on (job) max by (job) (shoal_nodes{state="down"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} cannot reach {{ $value }} of the nodes that the leader can reach"
          description: "Check the firewall and the routes between them with `shoal network doctor`."
      - alert: ShoalCertificateExpiring
        expr: >-
          shoal_certificate_expiry_timestamp_seconds - time()
          < 0.05 * shoal_certificate_lifetime_seconds
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of node {{ $labels.node }} is about to expire"
          description: "It should have been renewed. See the log of its daemon, and check its clock."

  - name: shoal-services
    rules:
      - alert: ShoalServiceDegraded
        expr: >-
          max by (job, service) (shoal_service_desired_tasks{mode!~".*job"} -
          shoal_service_running_tasks) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} lacks {{ $value }} of its tasks"
          description: "`shoal service ps {{ $labels.service }}` shows why."
      - alert: ShoalTasksFailing
        expr: max by (job, service) (shoal_service_failed_tasks) >= 3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Tasks of service {{ $labels.service }} keep failing"
          description: "See `shoal service logs {{ $labels.service }}`."
      - alert: ShoalScheduledJobStuck
        expr: >-
          max by (job, service) (shoal_service_run_overdue + shoal_service_pending_tasks) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The scheduled job {{ $labels.service }} is stuck"
          description: "It waits for a node, or blocks its next run. `shoal doctor {{ $labels.service }}` shows why."
      - alert: ShoalUpdateFailed
        expr: >-
          max by (job, service) (shoal_service_update_state{state=~"paused|rollback_paused"})
          or (
            max by (job, service) (shoal_service_update_state{state=~"rollback_.*"})
            and on (job, service) shoal_service_failed_tasks > 0
            unless on (job, service) shoal_service_update_state{state=~"rollback_.*"} offset 10m
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The update of service {{ $labels.service }} has failed"
          description: "It is paused or was rolled back. `shoal service ps {{ $labels.service }}` shows the error."
      - alert: ShoalConnectionsRefused
        expr: >-
          sum by (job, service) (rate(shoal_service_connections_total{result="refused"}[5m]))
          / sum by (job, service) (rate(shoal_service_connections_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Service {{ $labels.service }} refuses {{ $value | humanizePercentage }} of its connections"
          description: "`shoal flows --failed --service {{ $labels.service }}` shows them."
      - alert: ShoalAutoscalerAtMaximum
        expr: >-
          max by (job, service) (shoal_service_desired_tasks) >= max by (job, service)
          (shoal_service_replicas_max)
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Service {{ $labels.service }} runs at its --replicas-max"
          description: "Raise the bound if the load is real."

  - name: shoal-datapath
    rules:
      - alert: ShoalMapAlmostFull
        expr: shoal_map_entries / shoal_map_capacity > 0.9
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.map }} map of node {{ $labels.node }} is {{ $value | humanizePercentage }} full"
          description: "Raise its size in /etc/shoal/shoal.toml, or add nodes."
      - alert: ShoalSnatPortsAlmostExhausted
        expr: shoal_snat_ports_used / shoal_snat_ports_capacity > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} uses {{ $value | humanizePercentage }} of its SNAT ports for one destination"
          description: "Let the tasks reuse their outgoing connections."
      - alert: ShoalPacketsDropped
        expr: rate(shoal_datapath_dropped_packets_total[5m]) > 100
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "Node {{ $labels.node }} drops {{ $value | humanize }} packets per second as {{ $labels.reason }}"
          description: "`shoal network stats --reasons` explains the reason."
