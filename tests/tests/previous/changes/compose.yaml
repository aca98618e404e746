# The project with which script.yaml begins. It leaves out what it can, so that a changed default has an effect.
name: shop
x-idle: &idle
  image: ${REGISTRY}/base:1
  command: [sleep, 1h]
  stop_signal: SIGKILL
# Logs the times of its start and its stop, which show whether two tasks have overlapped.
x-start-first: &start-first
  command:
    - sh
    - -c
    - |
      log() { echo "$$(cut -d ' ' -f 1 /proc/uptime) $$1"; }
      trap 'log stop; exit' TERM
      log start
      touch /tmp/started
      sleep 1h & wait
  healthcheck: {test: [CMD, test, -e, /tmp/started], interval: 1h, start_period: 5m, start_interval: 300ms}
  deploy: {update_config: {order: start-first, monitor: 0s}}
services:
  web:
    <<: *start-first
    image: ${REGISTRY}/web:latest
    environment: {MODE: web1}
    volumes: [./html:/www:ro]
  cache: # Its image has VOLUME /data.
    <<: *start-first
    image: ${REGISTRY}/cache:1
    environment: {MODE: cache1}
  db:
    <<: *idle
    image: ${REGISTRY}/db:latest
    volumes: [data:/data]
    deploy: {update_config: {monitor: 0s}}
  notes:
    <<: *idle
    volumes: [./notes:/data]
    deploy: {update_config: {monitor: 0s}}
  api:
    <<: *idle
    command: [sh, -c, 'test $$MODE != broken && exec sleep 1h']
    environment: {MODE: api1}
volumes:
  data:
