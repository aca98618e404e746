# Prometheus, Alertmanager and Grafana for this cluster. docs/metrics.md describes the three files and the variable that it needs.
name: monitoring

services:
  prometheus:
    image: prom/prometheus:v3.5.0
    # The certificates of all controllers have this name. Add a line for each further controller.
    extra_hosts: ["controller.wharf.internal:${WHARF_CONTROLLER_IP:?the IP address of a controller}"]
    configs:
      - { source: prometheus, target: /etc/prometheus/prometheus.yml }
      - { source: alerts, target: /etc/prometheus/alerts.yml }
      - { source: authority, target: /etc/prometheus/ca.pem }
    secrets: [token]
    volumes: ["prometheus:/prometheus"]
    restart: always

  alertmanager:
    image: prom/alertmanager:v0.28.1
    configs:
      - { source: alertmanager, target: /etc/alertmanager/alertmanager.yml }
    volumes: ["alertmanager:/alertmanager"]
    restart: always

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana_password
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/wharf.json
    configs:
      - { source: data_sources, target: /etc/grafana/provisioning/datasources/wharf.yml }
      - { source: providers, target: /etc/grafana/provisioning/dashboards/wharf.yml }
      - { source: dashboard, target: /etc/grafana/dashboards/wharf.json }
    secrets: [grafana_password]
    volumes: ["grafana:/var/lib/grafana"]
    # Only Grafana asks for a password, so the other two publish no port.
    ports: ["3000:3000"]
    restart: always

configs:
  prometheus: { file: monitoring/prometheus.yml }
  alerts: { file: monitoring/alerts.yml }
  dashboard: { file: monitoring/dashboard.json }
  authority: { file: ca.pem }
  alertmanager:
    # Add your mail server or chat to the receiver. Until then, alerts appear only in Grafana.
    content: |
      route: { receiver: team, group_by: [alertname, stack] }
      receivers: [{ name: team }]
  data_sources:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true }
        - { name: Alertmanager, type: alertmanager, url: "http://alertmanager:9093", jsonData: { implementation: prometheus } }
  providers:
    content: |
      apiVersion: 1
      providers: [{ name: wharf, options: { path: /etc/grafana/dashboards } }]

secrets:
  token: { file: token.txt }
  grafana_password: { file: password.txt }

volumes:
  prometheus:
  alertmanager:
  grafana:
