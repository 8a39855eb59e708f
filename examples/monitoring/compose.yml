# Prometheus and Grafana on the manager with the label monitoring=true. Both use its network:
# Prometheus gets the target list from the local daemon, and listens on the loopback only.
x-on-one-manager: &on-one-manager
  placement: {constraints: [node.role == manager, node.labels.monitoring == true]}

services:
  prometheus:
    image: prom/prometheus:v3.5.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    networks: [host]
    volumes: [prometheus:/prometheus]
    configs:
      - {source: prometheus, target: /etc/prometheus/prometheus.yml}
      - {source: alerts, target: /etc/prometheus/alerts.yml}
    secrets: [metrics-token]
    deploy: *on-one-manager

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana-password
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/shoal.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
    networks: [host]
    volumes: [grafana:/var/lib/grafana]
    configs:
      - {source: provisioning, target: /etc/grafana/provisioning/datasources/shoal.yml}
      - {source: provisioning, target: /etc/grafana/provisioning/dashboards/shoal.yml}
      - {source: dashboard, target: /etc/grafana/dashboards/shoal.json}
    secrets: [grafana-password]
    deploy: *on-one-manager

networks:
  host: {external: true}

volumes:
  prometheus:
  grafana:

configs:
  prometheus: {file: prometheus.yml}
  alerts: {file: alerts.yml}
  provisioning: {file: grafana.yml}
  dashboard: {file: dashboard.json}

secrets:
  metrics-token: {external: true}
  grafana-password: {external: true}
