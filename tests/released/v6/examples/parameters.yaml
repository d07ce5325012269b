# PostgreSQL parameters. A change is applied by a reload if possible. Otherwise the members restart one by
# one. The primary restarts last and in place, which takes a second. Parameters that the operator owns (fsync,
# synchronous_standby_names, wal_level, …) are refused with an explanation.
#
#   kubectl apply -f examples/parameters.yaml
#   kubectl wait postgrescluster/tuned --for=condition=Ready --timeout=5m
#   kubectl exec tuned-0 -c postgres -- psql -U postgres -c 'show work_mem'
#   kubectl patch postgrescluster tuned --type=merge -p '{"spec":{"postgres":{"parameters":{"work_mem":"32MB"}}}}'
#   kubectl patch postgrescluster tuned --type=merge -p '{"spec":{"postgres":{"parameters":{"fsync":"off"}}}}'   # refused
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: tuned
spec:
  version: 17
  instances: 3
  storage:
    size: 10Gi
  postgres:
    tuning: auto    # derives shared_buffers and others from the memory, unless parameters has them
    parameters:
      work_mem: 16MB
      max_connections: "150"
      log_min_duration_statement: 500ms
      pg_stat_statements.max: "5000"
    sharedPreloadLibraries: [pg_stat_statements]
    hba:
      # These lines come before the built-in one (hostssl all all all scram-sha-256), and the first match
      # decides. So a laxer line here, such as host … trust, admits clients without TLS or a password.
      - hostssl app app 10.0.0.0/8 scram-sha-256
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  scheduling:
    topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            matriarch.dev/cluster: tuned
