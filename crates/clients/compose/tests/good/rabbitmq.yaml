services:
  rabbitmq:
    image: rabbitmq:3-management
    hostname: rabbit
    stop_signal: SIGTERM
    stop_grace_period: 1m30s
    environment: {RABBITMQ_DEFAULT_USER: user, RABBITMQ_DEFAULT_PASS: "${RABBIT_PASS-secret}"}
    ports:
      - target: 5672
        published: "5672"
        protocol: tcp
        mode: host
        name: amqp
      - target: 15672
        published: 15672
    healthcheck:
      test: rabbitmq-diagnostics -q ping
      interval: 30s
      timeout: 30s
      retries: 3
      start_period: 20s
      start_interval: 2s
    volumes:
      - type: volume
        source: mq
        target: /var/lib/rabbitmq
        volume: {nocopy: true}
    ulimits: {nofile: {soft: 20000, hard: 40000}, nproc: 65535}
volumes:
  mq:
    driver: local
    labels: {backup: "yes"}
