# Three members with the session proxy, and a pod whose psql connects through it.
#
#   kubectl apply -f examples/proxy/quick-start.yaml
#   kubectl wait postgrescluster/pg --for=condition=ProxyReady --timeout=5m
#   kubectl wait postgrescluster/pg pod/client --for=condition=Ready --timeout=5m
#   kubectl exec -it client -- psql
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg}
spec:
  storage: {size: 10Gi}
  proxy: {}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  containers:
    - name: client
      image: docker.io/library/postgres:17
      command: [sleep, infinity]
      envFrom:
        - secretRef: {name: pg-app} # the pod starts once the operator has made this Secret
      env:
        - name: PGHOST
          valueFrom: {secretKeyRef: {name: pg-app, key: proxy-host}}
        - {name: PGCONNECT_TIMEOUT, value: "35"} # a login may wait for the proxy's holdTimeout
      securityContext:
        runAsNonRoot: true
        runAsUser: 999 # leave it out on OpenShift
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
        seccompProfile: {type: RuntimeDefault}
