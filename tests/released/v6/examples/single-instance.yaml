# One member, for development and for data that can be recreated. There is no failover and no second copy. A
# restart is an outage, and the pod may be evicted when its node is drained. You can add members at any time.
#
#   kubectl apply -f examples/single-instance.yaml
#   kubectl wait postgrescluster/single --for=condition=Ready --timeout=5m
#   kubectl delete pod single-0                                          # comes back with its data
#   kubectl scale postgrescluster/single --replicas=3                    # from now on it fails over
#
# With deletionPolicy: Delete, deleting the cluster also deletes its volume. The default is Retain.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: single
spec:
  instances: 1
  storage:
    size: 10Gi
  deletionPolicy: Delete
