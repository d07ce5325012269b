# Asynchronous durability: a commit does not wait for a standby. In return, a failover may lose the commits
# that the new primary had not received, up to maxLag. status.lastFailover reports how much was lost.
# Failovers are also slower, because this is the only mode in which they must wait for a lease of at least 15
# seconds to expire.
#
#   kubectl apply -f examples/asynchronous.yaml
#   kubectl wait postgrescluster/fast --for=condition=Ready --timeout=5m
#   kubectl get lease fast                                               # renewed by the leader
#   kubectl delete pod -l matriarch.dev/cluster=fast,role=master --force --grace-period=0
#   kubectl get postgrescluster fast -o jsonpath='{.status.lastFailover}'
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: fast
spec:
  instances: 3
  storage:
    size: 10Gi
  durability:
    mode: async
    maxLag: 16Mi
