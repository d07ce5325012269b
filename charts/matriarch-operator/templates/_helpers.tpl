{{- define "operator.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" -}}
{{- end -}}

{{- define "operator.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- $name := include "operator.name" . -}}
{{- if contains .Release.Name $name -}}
{{- $name -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 50 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Names cluster-wide objects. Namespaced installations add their namespace to be unique. */ -}}
{{- define "operator.globalName" -}}
{{- include "operator.fullname" . -}}
{{- if .Values.watchNamespaces }}.{{ .Release.Namespace }}{{ end -}}
{{- end -}}

{{- /* Renders "true" on OpenShift, and nothing elsewhere. */ -}}
{{- define "operator.openshift" -}}
{{- $detected := .Capabilities.APIVersions.Has "security.openshift.io/v1" -}}
{{- if ternary .Values.openshift $detected (kindIs "bool" .Values.openshift) }}true{{ end -}}
{{- end -}}

{{- define "operator.selector" -}}
app.kubernetes.io/name: {{ include "operator.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "operator.labels" -}}
{{ include "operator.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "operator.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "operator.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- required "serviceAccount.name is needed when serviceAccount.create is false" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "operator.image" -}}
{{- if .Values.image.digest -}}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest -}}
{{- else -}}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) -}}
{{- end -}}
{{- end -}}

{{- /*
The operator's rights in each namespace that it manages. It creates a Role for the members of each cluster.
Kubernetes lets an account grant only rights that it holds, so every verb of that Role must be listed here.
*/ -}}
{{- define "operator.rules" -}}
- apiGroups: [matriarch.dev]
  resources: [postgresclusters, postgresroles, postgresdatabases]
  verbs: [get, list, watch, patch]
# Restore drills create and delete temporary clusters.
- apiGroups: [matriarch.dev]
  resources: [postgresclusters]
  verbs: [create, delete]
- apiGroups: [matriarch.dev]
  resources: [postgresbackups]
  verbs: [get, list, watch, create, delete]
- apiGroups: [matriarch.dev]
  resources: [postgresclusters/status, postgresroles/status, postgresdatabases/status, postgresbackups/status]
  verbs: [get, patch]
# With the admission plugin OwnerReferencesPermissionEnforcement, setting blockOwnerDeletion needs this right.
- apiGroups: [matriarch.dev]
  resources: [postgresclusters/finalizers]
  verbs: [update]
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [apps]
  resources: [deployments]
  verbs: [get, create, patch, delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [configmaps, secrets, services, serviceaccounts]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, list, watch, create, update, patch, delete]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [get, list, watch, create, update, delete]
{{- if include "operator.openshift" . }}
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices/restricted]
  verbs: [create]
{{- end }}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get, list, watch]
# If a user adds a selector to pgwrite or pgread, Kubernetes creates Endpoints, which the operator removes
# (K1).
- apiGroups: [""]
  resources: [endpoints]
  verbs: [get, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch, list]
{{- end -}}
