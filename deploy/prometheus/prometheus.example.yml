# Rules and scrape configuration for gpupool. Copy them into your prometheus.yml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - gpupool.rules.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: gpupool
    static_configs:
      - targets: ["127.0.0.1:8470"]
    # A remote Prometheus needs the file metrics-token from gpupool's data directory:
    # authorization:
    #   credentials_file: /etc/prometheus/gpupool-metrics-token
