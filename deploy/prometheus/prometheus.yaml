# Scrapes the cluster of docs/operations/deployment.md over TLS. Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.rules.yaml

scrape_configs:
  # The alerts select this job name, and they and the Grafana dashboard group by the `cluster` label.
  - job_name: quorate
    scheme: https
    tls_config:
      ca_file: ca.pem
    authorization:
      # The token of a principal with `permissions: [metrics]`, which cannot read tasks.
      credentials_file: prometheus.token
    static_configs:
      # List every peer by its `http` address. A load balancer would mix the series of different peers.
      # In a sharded cluster, add one entry for each shard, each with its own `cluster` label.
      - targets: ["10.0.1.10:8101", "10.0.2.10:8101", "10.0.3.10:8101"]
        labels: {cluster: shop}
  # Only a worker reports the attempts that it runs. Scrape the `--http` port of each, with the same `cluster` label, in
  # a job with another name, so that a worker that has left does not count as a peer that is down.
