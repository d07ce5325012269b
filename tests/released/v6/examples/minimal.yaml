# The smallest manifest. The defaults give three members, quorum durability with one acknowledgment, TLS, and
# a database `app` owned by the role `app`.
#
#   kubectl apply -f examples/minimal.yaml
#   kubectl wait postgrescluster/pg --for=condition=Ready --timeout=5m
#   kubectl get postgrescluster pg
#   kubectl get pods -l matriarch.dev/cluster=pg -L role
#   kubectl get secret pg-app -o jsonpath='{.data.uri}' | base64 -d      # what applications connect with
#
# See the primary move:
#   kubectl delete pod -l matriarch.dev/cluster=pg,role=master
#   kubectl get pods -l matriarch.dev/cluster=pg -L role --watch
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: pg
spec:
  storage:
    size: 10Gi
