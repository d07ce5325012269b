# Two members. A commit waits for the standby. If the standby is gone for shrinkAfter, the primary continues
# alone, and the standby cannot be elected until it has caught up. So writes continue after the loss of either
# member, and no acknowledged commit is lost. `whenShort: block` would stop writes instead of keeping only one
# copy.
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
