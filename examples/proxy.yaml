# Three members behind two session proxies. A connection to the Service pg-pgproxy continues through a
# switchover or a failover. The keys proxy-uri, proxy-libpq-uri and proxy-jdbc-uri of the Secret pg-app lead there.
#
#   kubectl apply -f examples/proxy.yaml
#   kubectl wait postgrescluster/pg --for=condition=ProxyReady --timeout=5m
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: pg
spec:
  storage:
    size: 1Gi
  proxy: {}
