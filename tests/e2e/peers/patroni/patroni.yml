# The configuration that both timing settings share. As in Matriarch, no commit is acknowledged before a
# standby has it (`synchronous_mode: quorum`). PostgreSQL's parameters equal those of Matriarch's members
# wherever both systems allow a choice.
scope: pg
bootstrap:
  dcs:
    synchronous_mode: quorum
    synchronous_node_count: 1
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        fsync: 'on'
        full_page_writes: 'on'
        synchronous_commit: 'on'
        wal_level: replica
        wal_log_hints: 'on'
        wal_compression: 'on'
        wal_keep_size: 512MB
        shared_buffers: 128MB
        max_connections: 100
        max_wal_senders: 20
        max_replication_slots: 20
        checkpoint_completion_target: 0.9
        password_encryption: scram-sha-256
        ssl: 'on'
        ssl_cert_file: /etc/tls/tls.crt
        ssl_key_file: /etc/tls/tls.key
      pg_hba:
        - local all all trust
        - host all all 127.0.0.1/32 scram-sha-256
        - hostssl replication standby all scram-sha-256
        - hostssl all all all scram-sha-256
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
    - auth-host: scram-sha-256
    - auth-local: trust
  post_bootstrap: psql -X -q -v ON_ERROR_STOP=1 -f /etc/patroni/app.sql
kubernetes:
  use_endpoints: true
  labels: {application: patroni, cluster-name: pg}
restapi:
  listen: 0.0.0.0:8008
postgresql:
  listen: 0.0.0.0:5432
  data_dir: /var/lib/postgresql/data/pgdata
  bin_dir: /usr/lib/postgresql/17/bin
  pgpass: /tmp/pgpass
  # Without a fast checkpoint, a new member would wait minutes for a spread checkpoint.
  basebackup:
    - checkpoint: fast
  parameters:
    unix_socket_directories: /var/run/postgresql
