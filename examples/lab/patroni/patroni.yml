# The settings that the servers of compose.yml share. Each gets its name and addresses there.
scope: lab
restapi: {listen: "0.0.0.0:8008"}
etcd3: {hosts: "etcd1:2379,etcd2:2379,etcd3:2379"}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 5}
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data
  use_pg_rewind: true
  pg_hba: [local all all trust, host all all all trust, host replication all all trust]
  authentication:
    superuser: {username: postgres}
    replication: {username: postgres}
  parameters: {wal_log_hints: "on"}
