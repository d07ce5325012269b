# The classic names: writes go to the Service `pgwrite` and reads to `pgread`, whatever the cluster is called.
# Only one cluster per namespace can use these names.
#
#   kubectl apply -f examples/classic-names.yaml
#   kubectl wait postgrescluster/classic --for=condition=Ready --timeout=5m
#   kubectl get services pgwrite pgread
#   kubectl get endpointslices -l kubernetes.io/service-name=pgwrite     # one address: the primary's
#   kubectl get endpointslices -l kubernetes.io/service-name=pgread      # the standbys within maxLag
#
# Applications connect to host=pgwrite with the user and password of the Secret classic-app.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: classic
spec:
  instances: 3
  storage:
    size: 10Gi
  services:
    write:
      name: pgwrite
    read:
      name: pgread
      # A standby that is further behind serves no reads.
      maxLag: 16Mi
