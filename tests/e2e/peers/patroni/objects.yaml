# Patroni on Kubernetes, following its documentation and example manifests: the Kubernetes API is the store,
# Endpoints are the lock (the recommended mode), and Patroni points a Service without a selector at the
# primary. RBAC and probes are the documented ones. Unlike in the example, each member has its own volume and
# node, has the usual grace period instead of none (which favors Patroni), starts in parallel with the others,
# and meets the Pod Security profile `restricted`.
#
# The benchmark creates these objects in a new namespace, together with the ConfigMap and the Secrets that
# they refer to. The ConfigMap holds patroni.yml and app.sql from this directory.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pg
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pg
rules:
  - apiGroups: [""]
    resources: [configmaps, endpoints]
    verbs: [create, get, list, patch, update, watch, delete, deletecollection]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, patch, update, watch]
  - apiGroups: [""]
    resources: [services]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pg
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: pg
subjects:
  - kind: ServiceAccount
    name: pg
---
# The Service for the primary.
apiVersion: v1
kind: Service
metadata:
  name: pg
  labels: {application: patroni, cluster-name: pg}
spec:
  ports:
    - port: 5432
---
# The Service for the standbys. Like pg-pods it has no labels, because its Endpoints would inherit them, and
# Patroni watches all Endpoints with those labels.
apiVersion: v1
kind: Service
metadata:
  name: pg-repl
spec:
  selector: {application: patroni, cluster-name: pg, role: replica}
  ports:
    - port: 5432
---
# This Service keeps Kubernetes from deleting the Endpoints pg-config, which hold Patroni's configuration.
apiVersion: v1
kind: Service
metadata:
  name: pg-config
  labels: {application: patroni, cluster-name: pg}
spec:
  clusterIP: None
---
# The headless Service gives the members their host names.
apiVersion: v1
kind: Service
metadata:
  name: pg-pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {application: patroni, cluster-name: pg}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pg
  labels: {application: patroni, cluster-name: pg}
spec:
  replicas: 3
  serviceName: pg-pods
  podManagementPolicy: Parallel
  selector:
    matchLabels: {application: patroni, cluster-name: pg}
  template:
    metadata:
      labels: {application: patroni, cluster-name: pg}
    spec:
      serviceAccountName: pg
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {application: patroni, cluster-name: pg}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: postgres
          image: rig.test/patroni:4.1.5
          imagePullPolicy: IfNotPresent
          args: [/etc/patroni/patroni.yml]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          ports:
            - {name: postgres, containerPort: 5432}
            - {name: http, containerPort: 8008}
          resources:
            requests: {memory: 128Mi}
          # The example has no startup probe. Without one, the liveness probe may kill the container between
          # initdb and the creation of the replication role, and the cluster never forms.
          startupProbe:
            httpGet: {scheme: HTTP, path: /readiness, port: 8008}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          readinessProbe:
            httpGet: {scheme: HTTP, path: /readiness, port: 8008}
            initialDelaySeconds: 3
            periodSeconds: 10
            timeoutSeconds: 5
            successThreshold: 1
            failureThreshold: 3
          livenessProbe:
            httpGet: {scheme: HTTP, path: /liveness, port: 8008}
            initialDelaySeconds: 3
            periodSeconds: 10
            timeoutSeconds: 5
            successThreshold: 1
            failureThreshold: 3
          env:
            - name: PATRONI_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PATRONI_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: PATRONI_KUBERNETES_POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: PATRONI_POSTGRESQL_CONNECT_ADDRESS
              value: $(PATRONI_KUBERNETES_POD_IP):5432
            - name: PATRONI_RESTAPI_CONNECT_ADDRESS
              value: $(PATRONI_KUBERNETES_POD_IP):8008
            - name: PATRONI_SUPERUSER_USERNAME
              value: postgres
            - name: PATRONI_SUPERUSER_PASSWORD
              valueFrom: {secretKeyRef: {name: pg, key: superuser-password}}
            - name: PATRONI_REPLICATION_USERNAME
              value: standby
            - name: PATRONI_REPLICATION_PASSWORD
              valueFrom: {secretKeyRef: {name: pg, key: replication-password}}
            - name: APP_PASSWORD
              valueFrom: {secretKeyRef: {name: pg-app, key: password}}
          volumeMounts:
            - {name: pgdata, mountPath: /var/lib/postgresql/data}
            # The container's own /run is empty and owned by root, so the socket needs a volume.
            - {name: socket, mountPath: /var/run/postgresql}
            - {name: config, mountPath: /etc/patroni, readOnly: true}
            - {name: tls, mountPath: /etc/tls, readOnly: true}
      volumes:
        - name: socket
          emptyDir: {}
        - name: config
          configMap: {name: pg-patroni}
        - name: tls
          secret:
            secretName: pg
            # PostgreSQL accepts a key that root owns and that is readable by the server's group.
            defaultMode: 0o440
            items:
              - {key: tls.crt, path: tls.crt}
              - {key: tls.key, path: tls.key}
  volumeClaimTemplates:
    - metadata:
        name: pgdata
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
