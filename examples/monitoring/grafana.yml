# Grafana reads its data sources and its dashboards from this one file.
apiVersion: 1
datasources:
  - {name: Prometheus, type: prometheus, url: "http://127.0.0.1:9090", isDefault: true}
providers:
  - {name: Shoal, options: {path: /etc/grafana/dashboards}}
