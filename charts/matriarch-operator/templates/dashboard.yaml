{{- $values := .Values.dashboard | default dict }}
{{- if $values.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "operator.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
    {{- toYaml ($values.labels | default (dict "grafana_dashboard" "1")) | nindent 4 }}
data:
  matriarch.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
