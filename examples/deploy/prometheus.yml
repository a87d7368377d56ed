# Prometheus for dtq: see docs/operations/metrics.md. Replace the targets with yours.
# The file dtq.key contains a key of the role `read`: dtq serve key prometheus --role read > dtq.key
global:
  scrape_interval: 30s

rule_files:
  - alerts.yml

scrape_configs:
  # Every process.
  - job_name: dtq
    authorization:
      credentials_file: dtq.key
    static_configs:
      - targets: ["worker-1:8420", "worker-2:8420", "dtq-serve:8420"]

  # One process for each store. `dtq serve` also replies when no worker runs.
  - job_name: dtq-fleet
    metrics_path: /metrics/fleet
    authorization:
      credentials_file: dtq.key
    static_configs:
      - targets: ["dtq-serve:8420"]
