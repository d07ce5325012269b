# Runs a program in only one pod at a time, behind a Service. The elector starts the program when its pod
# becomes leader, and stops it with all its children before another pod may lead. An init container copies the
# elector, a single static binary, into the application's container.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: singleton
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: singleton
---
# The Service has no selector, because the leader writes the EndpointSlice.
apiVersion: v1
kind: Service
metadata:
  name: singleton
spec:
  ports:
    - {name: http, port: 80, targetPort: 8080}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: singleton-elector
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [singleton]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [services]
    resourceNames: [singleton]
    verbs: [get]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [singleton-ipv4, singleton-ipv6]
    verbs: [get, update]
  # The right to create cannot be limited to a name.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: singleton-elector
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: singleton-elector
subjects:
  - kind: ServiceAccount
    name: singleton
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: singleton
spec:
  replicas: 2
  selector:
    matchLabels: {app: singleton}
  template:
    metadata:
      labels: {app: singleton}
    spec:
      serviceAccountName: singleton
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532 # leave it out on OpenShift
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: copy
          image: matriarch:0.2.0
          # The image has no shell, so the elector copies itself.
          command: [/usr/local/bin/matriarch-elector, __copy, /elector/matriarch-elector]
          volumeMounts:
            - {name: elector, mountPath: /elector}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      containers:
        - name: app
          image: python:3.13-slim
          command: [/elector/matriarch-elector]
          args:
            - --election=singleton
            - --use-cluster-credentials
            - --service=singleton
            - --run-grace=3s
            - --run
            - python3
            - -m
            - http.server
            - "8080"
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_UID
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIPs}}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          volumeMounts:
            - {name: elector, mountPath: /elector}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: elector
          emptyDir: {}
