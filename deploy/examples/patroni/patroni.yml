scope: pg
etcd3:
  hosts: ["etcd-1:2379", "etcd-2:2379", "etcd-3:2379"]
restapi:
  listen: 0.0.0.0:8008

# Only the first start reads this section. Later, use `patronictl edit-config`.
bootstrap:
  initdb: [data-checksums, {encoding: UTF8}]
  dcs:
    # A commit waits for a replica, even if no replica is left.
    synchronous_mode: true
    synchronous_mode_strict: true
    # Without etcd, the primary continues while it reaches all members.
    failsafe_mode: true
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    postgresql:
      use_pg_rewind: true

postgresql:
  listen: 0.0.0.0:5432
  data_dir: /data/db
  pgpass: /tmp/pgpass
  authentication:
    superuser: {username: postgres}
    replication: {username: member}
  parameters:
    unix_socket_directories: /tmp
  pg_hba:
    - local all all trust
    - host all all all scram-sha-256
    - host replication member all scram-sha-256
