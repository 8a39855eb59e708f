//! Every metric, named once.

/// How a metric's value behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It only grows; its series end in `_total`.
    Counter,
    /// It rises and falls.
    Gauge,
    /// It counts observations in buckets.
    Histogram,
}

/// Who serves a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Nodes with a task of the service.
    Service,
    /// Every node.
    Node,
    /// Every manager.
    Manager,
    /// The leader alone.
    Leader,
}

/// A metric with all its series.
#[derive(Debug)]
pub struct Family {
    /// Without `_total`.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Who serves it.
    pub scope: Scope,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What it means, in one line.
    pub help: &'static str,
}

macro_rules! families {
    ($($scope:ident { $($constant:ident: $kind:ident $name:literal [$($label:ident),*] $help:literal;)* })*) => {
        $($(
            #[doc = $help]
            pub const $constant: &Family = &Family {
                name: concat!("shoal_", $name),
                kind: Kind::$kind,
                scope: Scope::$scope,
                labels: &[$(stringify!($label)),*],
                help: $help,
            };
        )*)*

        /// All of them, in the order of a scrape.
        pub const FAMILIES: &[&Family] = &[$($($constant,)*)*];
    };
}

families! {
    Service {
        ATTEMPTS: Counter "service_connection_attempts" [service]
            "TCP connections initiated by clients. Those neither accepted nor refused timed out, \
             or were abandoned during the handshake.";
        CONNECTIONS: Counter "service_connections" [service, result]
            "TCP connections by result: accepted after a complete handshake, or refused by the task.";
        RESETS: Counter "service_resets" [service, by]
            "Connections that ended with a reset: by the client, by the task, or as stale because \
             their task no longer existed or they were half-open.";
        OPEN: Gauge "service_open_connections" [service]
            "Accepted connections that neither side has closed.";
        HANDSHAKE: Histogram "service_handshake_seconds" [service]
            "Time from a SYN to the client's ACK, at the task's node. Sampled under load.";
        BYTES: Counter "service_bytes" [service, direction]
            "Bytes that the tasks received and sent, as servers and as clients.";
        BACKEND_CONNECTIONS: Counter "backend_connections" [service, backend, result]
            "TCP connections to an external backend, by result: accepted or refused.";
        BACKEND_RESETS: Counter "backend_resets" [service, backend, by]
            "Connections to an external backend that the client or the server ended with a reset.";
        BACKEND_OPEN: Gauge "backend_open_connections" [service, backend]
            "Connections to an external backend that neither side has closed.";
        BACKEND_BYTES: Counter "backend_bytes" [service, backend, direction]
            "Bytes that an external backend received and sent through this node.";
        UNLOGGED: Counter "access_log_dropped" []
            "Flows that are missing from access logs, because they came faster than they could be \
             sent.";
        SEGMENTS: Counter "service_segments" [service]
            "TCP segments that the tasks sent, without retransmissions.";
        RETRANSMITS: Counter "service_retransmitted_segments" [service]
            "TCP segments that the tasks retransmitted.";
        CPU: Counter "service_cpu_seconds" [service] "CPU time of the tasks.";
        THROTTLED: Counter "service_cpu_throttled_seconds" [service]
            "Time that the tasks were throttled by their CPU limit.";
        MEMORY: Gauge "service_memory_bytes" [service]
            "Memory of the tasks, without inactive page cache.";
    }
    Node {
        BUILD: Gauge "build_info" [version] "Always 1; the label has the daemon's version.";
        INGRESS_PACKETS: Counter "ingress_packets" [service]
            "Packets that this node load-balanced to a service, for published ports and virtual IPs.";
        INGRESS_BYTES: Counter "ingress_bytes" [service]
            "Bytes that this node load-balanced to a service.";
        DROPS: Counter "datapath_dropped_packets" [reason]
            "Packets that the BPF programs dropped or rejected, by the reason's counter.";
        PACKETS: Counter "datapath_packets" [reason] "All other counters of the BPF programs.";
        MAP_ENTRIES: Gauge "map_entries" [map]
            "Entries in use in the dynamic BPF maps: flows, snat and endpoints.";
        MAP_CAPACITY: Gauge "map_capacity" [map] "Capacity of the dynamic BPF maps, in entries.";
        SNAT_PORTS: Gauge "snat_ports_used" []
            "SNAT ports in use towards the busiest destination address and port.";
        SNAT_CAPACITY: Gauge "snat_ports_capacity" [] "SNAT ports for each destination.";
        HEALTHY: Gauge "node_healthy" []
            "1 if the node would pass a load balancer's health check, else 0.";
        CONNECTED: Gauge "node_connected" [] "1 while the node has a session with the leader, else 0.";
        SUSPECTED: Gauge "peers_suspected" [] "Nodes that do not respond to this node's probes.";
        NIC_HOOK: Gauge "nic_hook" [nic, driver, hook, reason]
            "1 for the first hook of each NIC (xdp, generic-xdp or tc), with the reason for it.";
        FORWARDED: Counter "forwarded_packets" [hook]
            "Packets forwarded between clients and other nodes, by hook: xdp or tc.";
        TUNNEL_PEERS: Gauge "tunnel_peers" [form, state]
            "Peer nodes by the encapsulation of bulk TCP flows to them (tagged, vxlan or \
             wireguard), and by the state of the tunnel bypass.";
        TUNNEL_RECEIVED: Counter "tunnel_received_packets" []
            "Client and task packets received from other nodes, in any encapsulation.";
        TUNNEL_FAST_PATH: Counter "tunnel_fast_path_packets" [form]
            "Packets from other nodes that took the fast path, bypassing the VXLAN device.";
        ENCRYPTION: Gauge "encryption_phase" [phase]
            "1 for the current phase of cluster-wide encryption: off, prepare, send or enforce.";
        WIREGUARD_PEER: Gauge "wireguard_peer_state" [peer, state]
            "1 for the state of each WireGuard peer, while encryption is enabled.";
        WIREGUARD_HANDSHAKE: Gauge "wireguard_peer_handshake_timestamp_seconds" [peer]
            "The last handshake with each peer, in seconds since the Unix epoch; 0 for none.";
        CERTIFICATE: Gauge "certificate_expiry_timestamp_seconds" []
            "When this node's certificate expires, in seconds since the Unix epoch.";
        CERTIFICATE_LIFETIME: Gauge "certificate_lifetime_seconds" []
            "Total validity period of this node's certificate.";
        LOCKED: Gauge "manager_locked" [] "1 while the node waits for its unlock key, else 0.";
    }
    Manager {
        LEADER: Gauge "raft_leader" [] "1 if this manager is the leader and has a quorum, else 0.";
        TERM: Gauge "raft_term" [] "The Raft term, which increases with each election.";
        APPLIED: Gauge "raft_applied_index" [] "Index of the last Raft entry that was applied.";
        MANAGERS: Gauge "raft_voters" [] "Managers that are Raft voters.";
        COMMITS: Counter "raft_commits" [] "Batches that this manager committed as the leader.";
        COMMIT_TIME: Counter "raft_commit_seconds" []
            "Time spent committing batches as the leader.";
    }
    Leader {
        REACHABLE: Gauge "raft_reachable_voters" [] "Managers that respond to the leader, itself included.";
        NODES: Gauge "nodes" [state] "Nodes by state: ready, unknown or down.";
        TASKS: Gauge "tasks" [state] "Desired tasks, by state: pending, starting or running.";
        DESIRED: Gauge "service_desired_tasks" [service, mode] "Desired tasks of a service.";
        RUNNING: Gauge "service_running_tasks" [service, mode] "Running tasks of a service.";
        BACKENDS: Gauge "service_external_backends" [service]
            "External backends of a service, if it has any.";
        READY_BACKENDS: Gauge "service_ready_external_backends" [service]
            "External backends that pass the readiness check on at least one node.";
        FAILED: Gauge "service_failed_tasks" [service]
            "Tasks of a service that failed or were rejected in the last five minutes.";
        PENDING: Gauge "service_pending_tasks" [service]
            "Tasks of a service that are pending scheduling.";
        OVERDUE: Gauge "service_run_overdue" [service]
            "1 while the run of a scheduled job blocks the next one, else 0.";
        UPDATE: Gauge "service_update_state" [service, state]
            "1 for the state of a service's last update, unless that completed.";
        REPLICAS_MAX: Gauge "service_replicas_max" [service]
            "Maximum replicas of an autoscaled service.";
    }
}
