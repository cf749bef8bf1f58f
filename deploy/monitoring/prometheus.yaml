# Prometheus configuration for one cluster. `/metrics` requires the key of a service or an operator:
#
#   chancery service key /etc/prometheus/chancery
#   chancery service add prometheus --audience https://prometheus.example.org \
#       --public-key /etc/prometheus/chancery/identity.pub
#
# Copy root.pem from the operator's profile directory.
rule_files: [alerts.yaml]

scrape_configs:
  - job_name: chancery
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/chancery/root.pem
      cert_file: /etc/prometheus/chancery/identity.pem
      key_file: /etc/prometheus/chancery/identity.key
    static_configs:
      - targets: [node-1.example.org:7411, node-2.example.org:7411, node-3.example.org:7411]

  # The `--health-listen` address of each gateway. Remove this job if you run none. Its name must not begin with
  # `chancery`, because the alerts take such a job for a cluster of nodes.
  - job_name: gateway-chancery
    static_configs:
      - targets: [gateway-1.example.org:7444, gateway-2.example.org:7444]

  # The replicas of a pool. Remove this job if you have none. In the job `chancery`, they would hide a voter that is down.
  - job_name: pool-chancery
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/chancery/root.pem
      cert_file: /etc/prometheus/chancery/identity.pem
      key_file: /etc/prometheus/chancery/identity.key
      # The pool's certificate has the issuer URL's host, but not the replicas' addresses.
      server_name: chancery.example.org
    dns_sd_configs:
      - { names: [pool.example.org], type: A, port: 7411 }

  # The `--health-listen` address of `chancery export`. Remove this job if you run no exporter.
  - job_name: export-chancery
    static_configs:
      - targets: [export.example.org:7445]
