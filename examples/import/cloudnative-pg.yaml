# Imports the database `app` from the CloudNativePG cluster `old`, in the same namespace, as its owner.
# docs/migrate.md has the steps. The owner cannot read password hashes, so other roles need their passwords set again.
#
#   kubectl get secret old-ca -o jsonpath='{.data.ca\.crt}' | base64 -d > ca.crt
#   kubectl create secret generic old-tls --from-file=ca.crt
#   kubectl apply -f examples/import/cloudnative-pg.yaml
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata:
  name: pg
spec:
  version: 17                     # at least that of the source
  storage:
    size: 20Gi                    # twice the size of the databases
  bootstrap:
    init: {database: app, owner: app}
    import:
      host: old-rw
      user: app
      passwordSecret: {name: old-app, key: password}
      tlsSecret: old-tls          # not old-ca itself, which also holds the CA's key
