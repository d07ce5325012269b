# A team imports OpenStreetMap data, and its role tiles reads it. Needs the namespaces platform and team-a,
# the image of postgis.Dockerfile, and one with Debian's package osm2pgsql.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg, namespace: platform}
spec:
  storage: {size: 10Gi}
  version: 18
  databaseNamespaces: [team-a]
  databaseAllowances: [{namespace: team-a, extensions: [postgis]}]
  postgres:
    extensionImages:
    - {name: postgis, major: 18, image: "registry.example.com/postgis:18", libraryPaths: [system]}
  podTemplate:
    spec:
      containers:
      - {name: postgres, env: [{name: PROJ_DATA, value: /extensions/18/postgis/proj}]}
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata: {name: maps, namespace: team-a}
spec:
  cluster: {name: pg, namespace: platform}
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata: {name: tiles, namespace: team-a}
spec:
  cluster: {name: pg, namespace: platform}
  database: maps
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresDatabase
metadata: {name: maps, namespace: team-a}
spec:
  cluster: {name: pg, namespace: platform}
  owner: maps
  connect: granted
  schemas: [{name: osm}]
  extensions: [{name: postgis}]
  grants: [{role: tiles, access: read, schemas: [osm]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: input, namespace: team-a}
data:
  map.opl: |
    n1 v1 Tamenity=cafe,name=first x13 y52
---
apiVersion: batch/v1
kind: Job
metadata: {name: osm2pgsql, namespace: team-a}
spec:
  template:
    spec:
      restartPolicy: OnFailure
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      volumes: [{name: input, configMap: {name: input}}]
      containers:
      - name: import
        image: registry.example.com/osm2pgsql
        command: [osm2pgsql, --schema=osm, /input/map.opl]
        envFrom: [{secretRef: {name: maps-login}}]
        volumeMounts: [{name: input, mountPath: /input}]
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
