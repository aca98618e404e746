services:
  broker:
    image: apache/kafka:3.8.0
    user: appuser
    working_dir: /opt/kafka
    runtime: runc
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: true
      KAFKA_LOG_RETENTION_HOURS: 168
      KAFKA_HEAP_OPTS: >-
        -Xmx512m
        -Xms512m
      CLUSTER_ID: "4L6g3nShT-eMCtK--X86sw"
    ports: ["9092:9092"]
    extra_hosts:
      - "schema.internal:10.0.0.7"
      - "zoo=2001:db8::7"
    deploy:
      replicas: 3
      placement:
        max_replicas_per_node: 1
        preferences:
          - spread: node.labels.zone
        constraints:
          - node.platform.arch != arm
      update_config:
        parallelism: 1
        delay: 30s
        order: stop-first
        monitor: 1m
        max_failure_ratio: 0.25
        failure_action: rollback
      rollback_config: {parallelism: 0, order: start-first, failure_action: continue}
