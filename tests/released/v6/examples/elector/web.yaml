# Three replicas of a web application, of which one leads. Each has an elector sidecar that returns the
# leader's name at http://localhost:4040. The application here only polls that URL every 100 ms and prints the
# response. Replace it with your own.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: web
---
# Creating the Lease here spares the candidates the right to create Leases, which cannot be limited to a name.
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: web
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: web-elector
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [web]
    verbs: [get, list, watch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: web-elector
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: web-elector
subjects:
  - kind: ServiceAccount
    name: web
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      serviceAccountName: web
      terminationGracePeriodSeconds: 10
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: web}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532 # leave it out on OpenShift
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: elector
          image: matriarch:0.2.0
          command: [/usr/local/bin/matriarch-elector]
          args:
            - --election=web
            - --ttl=10s
            - --http=:4040
            - --use-cluster-credentials
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
          ports:
            - {name: elector, containerPort: 4040}
          livenessProbe:
            httpGet: {path: /livez, port: elector}
          readinessProbe:
            httpGet: {path: /readyz, port: elector}
          resources:
            requests: {cpu: 5m, memory: 16Mi}
            limits: {memory: 32Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
        - name: app
          image: debian:13
          command:
            - bash
            - -c
            - |
              trap 'exit 0' TERM INT
              while :; do
                answer= asked=$EPOCHREALTIME
                if { exec 3<>/dev/tcp/127.0.0.1/4040; } 2>/dev/null; then
                  printf 'GET / HTTP/1.0\r\n\r\n' >&3
                  while read -r line <&3; do answer=$line; done
                  [ -n "$line" ] && answer=$line
                  exec 3>&-
                fi
                echo "$asked $EPOCHREALTIME ${answer:-none}"
                sleep 0.1
              done
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
