{{- $major := int .Values.defaultMajor | toString }}
{{- if not (get .Values.postgresImages $major) }}
{{- fail (printf "defaultMajor is %s, but postgresImages has no image for it" $major) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "operator.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      {{- include "operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "operator.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "operator.serviceAccount" . }}
      automountServiceAccountToken: true
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podSecurityContext }}
      securityContext:
        {{- toYaml (ternary . (omit . "runAsUser" "runAsGroup") (empty (include "operator.openshift" $))) | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      # Leaves time to finish running reconciles and to release the leader Lease.
      terminationGracePeriodSeconds: 30
      containers:
        - name: operator
          image: {{ include "operator.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/matriarch-operator]
          args:
            - run
            - --http=[::]:{{ .Values.http.port }}
            - --leader-election-namespace={{ .Release.Namespace }}
            - --agent-image={{ default (include "operator.image" .) .Values.agentImage }}
            {{- range $major, $image := .Values.postgresImages }}
            {{- if $image }}
            - --default-image={{ $major }}={{ $image }}
            {{- end }}
            {{- end }}
            - --default-major={{ $major }}
            - --concurrency={{ .Values.concurrency }}
            - --max-concurrent-updates={{ dig "maxConcurrent" 5 (.Values.updates | default dict) }}
            {{- if (.Values.podTemplate).allowHostAccess }}
            - --allow-host-access
            {{- end }}
            {{- range .Values.watchNamespaces }}
            - --watch-namespace={{ . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # The NetworkPolicies of clusters select the operator by these labels. This is a variable instead
            # of a flag, because an older image refuses unknown flags.
            - name: MATRIARCH_POD_LABELS
              value: "app.kubernetes.io/name={{ include "operator.name" . }},app.kubernetes.io/instance={{ .Release.Name }}"
            {{- with .Values.imagePullSecrets }}
            - name: MATRIARCH_IMAGE_PULL_SECRETS
              value: {{ range $index, $secret := . }}{{ if $index }},{{ end }}{{ $secret.name }}{{ end }}
            {{- end }}
            {{- if include "operator.openshift" . }}
            - name: MATRIARCH_OPENSHIFT
              value: "true"
            {{- end }}
            {{- with .Values.clusterDomain }}
            - name: MATRIARCH_CLUSTER_DOMAIN
              value: {{ . | quote }}
            {{- end }}
            - name: MATRIARCH_LOG
              value: {{ .Values.log | quote }}
          ports:
            - name: http
              containerPort: {{ .Values.http.port }}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 3
            timeoutSeconds: 3
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.securityContext }}
          securityContext:
            {{- toYaml . | nindent 12 }}
          {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "operator.selector" . | nindent 20 }}
        {{- end }}
