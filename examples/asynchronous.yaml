# Asynchronous durability: a commit waits for no other member. The price: a failover may lose what the last member to
# follow had not received, up to maxLag; how much it was is told in status.lastFailover. Failovers are slower too, since
# here alone safety needs time: a lease of at least 15 seconds.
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
    size: 1Gi
  durability:
    mode: async
    maxLag: 16Mi
