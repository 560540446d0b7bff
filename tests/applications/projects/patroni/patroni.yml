scope: shop
etcd3:
  host: etcd:2379
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 8
    synchronous_mode: true
    synchronous_mode_strict: true
    postgresql:
      use_pg_rewind: true
  initdb: [data-checksums]
  post_bootstrap: psql -c "CREATE TABLE orders (number integer PRIMARY KEY, shipped boolean DEFAULT true)"
postgresql:
  data_dir: /var/lib/postgresql/data/pgdata
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
  pg_hba:
    - host all all all scram-sha-256
    - host replication replicator all scram-sha-256
