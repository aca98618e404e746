# Prometheus, Grafana and exporters.
name: monitoring
x-logging: &default-logging
  driver: json-file
  options:
    max-size: "10m"
    max-file: "3"
services:
  prometheus:
    image: prom/prometheus:v2.53.0
    logging: *default-logging
    command:
      - '--config.file=/etc/prometheus/prometheus.yml'
      - '--storage.tsdb.path=/prometheus'
      - '--storage.tsdb.retention.time=${RETENTION:-15d}'
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus_data:/prometheus
    ports: ["9090:9090"]
    user: "65534:65534"
    restart: unless-stopped
  node-exporter:
    image: quay.io/prometheus/node-exporter:latest
    logging: *default-logging
    command: ['--path.rootfs=/host', '--collector.filesystem.mount-points-exclude=^/(sys|proc|dev|host|etc)($$|/)']
    network_mode: host
    volumes:
      - type: bind
        source: /
        target: /host
        read_only: true
        bind: {propagation: rslave, create_host_path: false}
    deploy:
      mode: global
      resources:
        limits: {cpus: '0.20', memory: 64M}
        reservations: {cpus: '0.05', memory: 20M}
  grafana:
    image: grafana/grafana-oss:11.1.0
    logging: *default-logging
    environment:
      GF_SECURITY_ADMIN_USER: ${ADMIN_USER:-admin}
      GF_SECURITY_ADMIN_PASSWORD: ${ADMIN_PASSWORD:-admin}
      GF_USERS_ALLOW_SIGN_UP: false
    volumes: [grafana_data:/var/lib/grafana]
    ports: ["3000:3000"]
volumes:
  prometheus_data: {}
  grafana_data: {}
