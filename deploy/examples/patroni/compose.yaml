# PostgreSQL on three nodes, with synchronous replication by Patroni. docs/patroni.md explains it.
name: pg

x-member: &member
  build: .
  user: nobody
  init: true
  deploy:
    replicas: 3
    placement: {max_replicas_per_node: 1}
    # A member has to rejoin before the next member stops.
    update_config: {delay: 30s}

services:
  # Stores which member is the primary, and which replica has all commits.
  etcd:
    <<: *member
    command: [etcd]
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
      ETCD_AUTO_COMPACTION_RETENTION: 1h
    networks: [election]
    volumes: ["etcd:/data"]

  db:
    <<: *member
    command:
      - sh
      - -ec
      - |
        export PATRONI_SUPERUSER_PASSWORD="$$(cat /run/secrets/postgres-password)"
        export PATRONI_REPLICATION_PASSWORD="$$(cat /run/secrets/member-password)"
        export PATRONI_RESTAPI_USERNAME=member PATRONI_RESTAPI_PASSWORD="$$PATRONI_REPLICATION_PASSWORD"
        exec patroni /etc/patroni.yml
    environment:
      PATRONI_NAME: "db-{{.Task.Slot}}"
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: "db-{{.Task.Slot}}:5432"
      PATRONI_RESTAPI_CONNECT_ADDRESS: "db-{{.Task.Slot}}:8008"
      PATRONICTL_CONFIG_FILE: /etc/patroni.yml
    configs: [{source: patroni, target: /etc/patroni.yml}]
    secrets: [postgres-password, member-password]
    networks: [default, election]
    volumes: ["data:/data"]
    stop_grace_period: 1m
    # An update waits for this check. Its limits are long, because Patroni restarts and copies PostgreSQL itself.
    healthcheck:
      test: [CMD, pg_isready, -q, -h, /tmp, -U, postgres]
      start_interval: 2s
      start_period: 24h
      interval: 1m
      retries: 1440

networks:
  # etcd has no password, so no other service may join this network.
  election: {internal: true}

volumes:
  etcd: {name: "pg_etcd-{{.Task.Slot}}"}
  data: {name: "pg_data-{{.Task.Slot}}"}

configs:
  patroni: {file: ./patroni.yml}

secrets:
  postgres-password: {file: ./postgres-password}
  member-password: {file: ./member-password}
