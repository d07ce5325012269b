{{- if .Values.admissionPolicy.enabled }}
{{- /*
Refuses a PostgresCluster that sets parameters owned by the operator, and names all of them in one message.
The CRD's schema cannot check this, because it leaves the values untyped so that they need no quotes. The
operator reports the same errors in the condition SpecValid.
*/}}
{{- $name := printf "%s-parameters" (include "operator.globalName" .) }}
{{- $owned := list }}
{{- $prefixes := list }}
{{- range splitList "\n" (trim (.Files.Get "files/owned-parameters.txt")) }}
{{- if hasSuffix "*" . }}
{{- $prefixes = append $prefixes (trimSuffix "*" .) }}
{{- else }}
{{- $owned = append $owned . }}
{{- end }}
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [matriarch.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: [postgresclusters]
  matchConditions:
    # Check only new or changed parameters, so that finalizers and labels can always be updated.
    - name: parameters-change
      expression: >-
        request.operation == 'CREATE'
        || object.spec.?postgres.parameters.orValue({}) != oldObject.spec.?postgres.parameters.orValue({})
        || object.spec.?pools.orValue([]) != oldObject.spec.?pools.orValue([])
  variables:
    - name: parameters
      expression: object.spec.?postgres.parameters.orValue({})
    - name: owned
      expression: >-
        variables.parameters.filter(name, name.lowerAscii() in {{ toJson $owned }}
        || {{ toJson $prefixes }}.exists(prefix, name.lowerAscii().startsWith(prefix)))
    - name: low
      expression: >-
        variables.parameters.filter(name, name.lowerAscii() in ['max_replication_slots', 'max_wal_senders']
        && string(variables.parameters[name]).matches('^ *[0-9]+ *$') && int(string(variables.parameters[name]).trim()) < 20)
    - name: fields
      expression: >-
        {{ .Files.Get "files/replaced-parameters.yaml" | fromYaml | toJson }}
    - name: refused
      expression: >-
        variables.owned.map(name, name + (
        name.lowerAscii() in variables.fields ? ': set spec.' + variables.fields[name.lowerAscii()] + ' instead'
        : ': belongs to the operator; remove it'))
        + variables.low.map(name, name + ': write 20 or more')
    - name: pools
      expression: object.spec.?pools.orValue([]).filter(pool, size(pool.?parameters.orValue({})) > 0)
  validations:
    - expression: size(variables.refused) == 0
      messageExpression: "'postgres.parameters: ' + variables.refused.join('; ')"
    - expression: variables.pools.all(pool, pool.role != 'spare')
      message: "pools.parameters: a spare can lead, so it has the cluster's; write them in postgres.parameters"
    - expression: >-
        variables.pools.all(pool, pool.parameters.all(name, name.lowerAscii() != 'hot_standby_feedback'))
      message: >-
        pools.parameters.hot_standby_feedback: is always off here, so that queries leave no dead rows on the primary;
        remove it
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
  {{- with .Values.watchNamespaces }}
  matchResources:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: {{ toJson . }}
  {{- end }}
{{- end }}
