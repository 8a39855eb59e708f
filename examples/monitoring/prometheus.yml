global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: shoal
    authorization: {credentials_file: /run/secrets/metrics-token}
    # Outside the cluster, list each manager here. Prometheus merges equal targets.
    http_sd_configs:
      - url: http://127.0.0.1:9377/targets
        refresh_interval: 15s
        authorization: {credentials_file: /run/secrets/metrics-token}
