name: [shop]
services:
  web:
    image: true
    command: {a: b}
    environment: text
    ports: "80:80"
    init: yes
    read_only: 1
    cap_add: NET_ADMIN
    healthcheck: {interval: 10, retries: many, timeout: soon}
    stop_grace_period: 10d
    mem_limit: lots
    cpus: half
    deploy:
      replicas: 1.5
      update_config: {max_failure_ratio: 2, parallelism: -1}
      placement: [a]
  db: postgres
  cache:
volumes: [data]
