# An application with the session proxy in its own pod, for the cluster `pg` with `spec.proxy: {}`.
# See docs/proxy.md. It needs Kubernetes 1.29 or newer.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels:
        app: shop
        matriarch.dev/proxy-sidecar: pg # the members' NetworkPolicy admits pods with this label
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532 # leave it out on OpenShift
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: proxy
          image: matriarch:0.2.0 # the image of the Deployment pg-pgproxy
          restartPolicy: Always # it starts before the application, and ends after it
          command: [/usr/local/bin/matriarch-proxy]
          args:
            - --sidecar
            - --agent-tls=/matriarch
            - --postgres-ca=/matriarch/postgres-ca.crt
          env:
            - name: MATRIARCH_CLUSTER_UID
              valueFrom: {secretKeyRef: {name: pg-pgproxy-sidecar, key: cluster-uid}}
            - name: MATRIARCH_MEMBERS
              valueFrom: {secretKeyRef: {name: pg-pgproxy-sidecar, key: members}}
            - name: MATRIARCH_MEMBER_HOST
              valueFrom: {secretKeyRef: {name: pg-pgproxy-sidecar, key: member-host}}
            - name: MATRIARCH_POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MATRIARCH_POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: MATRIARCH_POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: MATRIARCH_NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          # Logins wait for a primary by themselves, so the application need not wait for /readyz.
          startupProbe:
            httpGet: {path: /livez, port: 8008}
            periodSeconds: 1
            failureThreshold: 30
          resources:
            requests: {cpu: 50m, memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: proxy, mountPath: /matriarch, readOnly: true}
      containers:
        - name: app # try it: kubectl exec -it deploy/shop -c app -- psql
          image: docker.io/library/postgres:17
          command: [sleep, infinity]
          env:
            - {name: PGHOST, value: 127.0.0.1}
            - {name: PGPORT, value: "5432"} # 5433 leads to the standbys
            - {name: PGSSLMODE, value: disable} # the proxy uses TLS from the pod on
            - name: PGDATABASE
              valueFrom: {secretKeyRef: {name: pg-app, key: database}}
            - name: PGUSER
              valueFrom: {secretKeyRef: {name: pg-app, key: username}}
            - name: PGPASSWORD
              valueFrom: {secretKeyRef: {name: pg-app, key: password}}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: proxy
          secret: {secretName: pg-pgproxy-sidecar}
