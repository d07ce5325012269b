# PgSTAC's migration creates roles, and expects PostGIS in the schema public. Needs the namespace platform,
# the image of postgis.Dockerfile, and one with pypgstac[psycopg] 0.10.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg, namespace: platform}
spec:
  storage: {size: 10Gi}
  version: 18
  postgres:
    extensionImages:
    - {name: postgis, major: 18, image: "registry.example.com/postgis:18", libraryPaths: [system]}
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata: {name: stac, namespace: platform}
spec:
  cluster: {name: pg}
  createrole: true
  parameters: {createrole_self_grant: "set, inherit"}
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresDatabase
metadata: {name: stac, namespace: platform}
spec:
  cluster: {name: pg}
  owner: stac
  extensionSchema: public
  extensions: [{name: postgis}, {name: btree_gist}, {name: unaccent}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: input, namespace: platform}
data:
  collection.json: |
    {"type": "Collection", "id": "first", "extent": {"spatial": {"bbox": [[0, 0, 1, 1]]}}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: pgstac, namespace: platform}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: input, configMap: {name: input}}]
      initContainers:
      - name: migrate
        image: registry.example.com/pypgstac
        command: [pypgstac, migrate]
        envFrom: [{secretRef: {name: stac-login}}]
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers:
      - name: load
        image: registry.example.com/pypgstac
        command: [pypgstac, load, collections, /input/collection.json, --method=upsert]
        envFrom: [{secretRef: {name: stac-login}}]
        volumeMounts: [{name: input, mountPath: /input}]
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
