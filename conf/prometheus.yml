# A complete Prometheus configuration. Put alerts.yml beside it, and substitute your addresses. See docs/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

# Each target is a --listen-metrics-urls. Delete the jobs for which you run nothing.
scrape_configs:
  # etcd's own rules take every target for a member if its job's name contains "etcd", so only this name does.
  - job_name: etcd
    static_configs:
      - targets: ["10.0.0.1:2381", "10.0.0.2:2381", "10.0.0.3:2381"]

  - job_name: dualmode-proxy
    # A proxy forwards /metrics to a member.
    metrics_path: /proxy/metrics
    static_configs:
      - targets: ["10.0.0.4:2381"]

  - job_name: dualmode-backup
    static_configs:
      - targets: ["10.0.0.1:2382"]
