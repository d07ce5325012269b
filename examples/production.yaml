# A cluster to start from for production. It needs three nodes, a bucket, and the Secrets `shop-s3` and `shop-backup-key`.
# docs/production.md has the steps, and says what to decide.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: shop
spec:
  version: 17
  instances: 3
  durability:
    acrossZones: true
  storage:
    # storageClass: fast          # needs allowVolumeExpansion
    size: 20Gi
    autoGrow: {limit: 200Gi}
  resources:
    requests: {cpu: 500m, memory: 2Gi}
    limits: {memory: 2Gi}
  postgres:
    tuning: auto                  # shared_buffers and others follow the memory
    sharedPreloadLibraries: [pg_stat_statements]
  scheduling:
    affinity:
      podAntiAffinity:            # a node for each member; a restored copy may use the same nodes
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector: {}
            matchLabelKeys: [matriarch.dev/cluster]
  proxy: {}
  update:
    maintenanceWindows: [Tue 05:00-07:00 UTC]
  backup:
    repositories:
      - name: main
        encryptionSecret: shop-backup-key   # keep a copy outside of this Kubernetes
        s3:
          bucket: backups
          endpoint: s3.eu-central-1.amazonaws.com
          region: eu-central-1
          credentialsSecret: shop-s3
        retention: {full: 4, days: 30}
    restoreDrill:
      cron: "0 6 * * 0"
      # sql: [select count(*) > 0 from orders]
