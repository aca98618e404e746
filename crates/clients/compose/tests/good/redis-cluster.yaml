x-redis: &redis
  image: redis:7.2-alpine
  command: [redis-server, --cluster-enabled, "yes", --port, 6379]
  tmpfs: /data:size=64m,mode=1777,noexec,nosuid
  read_only: true
  init: true
  cap_drop: [ALL]
  cap_add: [CAP_SETUID, setgid]
  mem_limit: 96m
  mem_reservation: 64m
  cpus: 0.25
  pids_limit: 64
  healthcheck:
    test: [CMD, redis-cli, ping]
    interval: 2s
services:
  one:
    <<: *redis
    hostname: one
  two:
    <<: *redis
    hostname: two
    healthcheck: {disable: true}
  three:
    <<: *redis
    hostname: three
    deploy:
      endpoint_mode: dnsrr
      resources:
        limits: {cpus: 0.25, memory: 96m}
