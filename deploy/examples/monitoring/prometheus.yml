global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [/etc/prometheus/alerts.yml]

alerting:
  alertmanagers:
    - static_configs: [{ targets: ["alertmanager:9093"] }]

scrape_configs:
  - job_name: wharf
    scheme: https
    # The label `instance` names the node of a series.
    honor_labels: true
    authorization: &token { type: Bearer, credentials_file: /run/secrets/token }
    tls_config: &authority { ca_file: /etc/prometheus/ca.pem }
    static_configs: [{ targets: ["controller.wharf.internal:7480"] }]

  # Programs with the label `prometheus.io/port`. They do not get the token.
  - job_name: programs
    http_sd_configs:
      - url: https://controller.wharf.internal:7480/targets?network=monitoring_default
        refresh_interval: 15s
        authorization: *token
        tls_config: *authority
