# Two members. A commit waits for the other one; when that one is gone for shrinkAfter, the primary goes on alone and the
# other is not electable until it has caught up again: writes survive the loss of either, and nothing acknowledged is
# lost. `whenShort: block` would rather stop writes than have one copy only.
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
    size: 1Gi
  durability:
    mode: quorum
    acks: 1
    whenShort: continue
  failover:
    shrinkAfter: 5s
