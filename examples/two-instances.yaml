# Two members must state `whenShort`, because a commit waits for the only standby. With `continue`, writes go
# on after the loss of either member, but on one volume: a second failure can lose them. With `block`, writes
# stop until both members are back. Three members need no such choice.
#
#   kubectl apply -f examples/two-instances.yaml
#   kubectl wait postgrescluster/pair --for=condition=Ready --timeout=5m
#   kubectl delete pod -l matriarch.dev/cluster=pair,role=replica
#   kubectl get postgrescluster pair -o jsonpath='{range .status.conditions[*]}{.type}={.status} {.message}{"\n"}{end}'
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: pair
spec:
  instances: 2
  storage:
    size: 10Gi
  durability:
    mode: quorum
    acks: 1
    whenShort: continue
  failover:
    shrinkAfter: 5s
