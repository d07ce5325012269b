{{- if and .Values.admissionPolicy.enabled .Values.admissionPolicy.operator }}
{{- /*
What the operator may not write although its role cannot say so: labels, owners and content are no part of a role. The
kinds are those that it may write at all, so that another rule in `operator.rules` is limited from the start.
*/}}
{{- $name := printf "%s-operator" (include "operator.globalName" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      {{- range include "operator.rules" . | fromYamlArray }}
      {{- if not (or (contains "/" (first .resources)) (has "namespaces" .resources)) }}
      - apiGroups: {{ toJson .apiGroups }}
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: {{ toJson .resources }}
      {{- end }}
      {{- end }}
  matchConditions:
    - name: by-the-operator
      expression: >-
        request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ include "operator.serviceAccount" . }}'
  variables:
    - name: kind
      expression: request.resource.resource
    # As it was, since a label that a request adds proves nothing; only a new object has no other.
    - name: before
      expression: "request.operation == 'CREATE' ? object : oldObject"
    - name: labels
      expression: variables.before.metadata.?labels.orValue({})
    - name: member
      expression: "request.operation == 'DELETE' ? '' : object.metadata.?labels[?'matriarch.dev/cluster'].orValue('') + '-member'"
    # Resources of users, Events about them, and the Lease of the operator's replicas.
    - name: own
      expression: >-
        request.resource.group == 'matriarch.dev'
        || (variables.kind == 'events' && variables.before.?regarding.apiVersion.orValue('').startsWith('matriarch.dev/'))
        || (variables.kind == 'leases' && request.namespace == '{{ .Release.Namespace }}'
        && variables.before.metadata.name == 'matriarch-operator')
    # A Secret with a password that a user made for a cluster gets the cluster's label first, and nothing else changes.
    - name: name
      expression: "request.operation == 'DELETE' ? '' : object.metadata.?labels[?'matriarch.dev/cluster'].orValue('')"
    - name: adoption
      expression: >-
        variables.kind == 'secrets' && request.operation == 'UPDATE'
        && object.metadata.name in [variables.name + '-app', variables.name + '-superuser']
        && object.?data == oldObject.?data
    # A temporary cluster, which belongs to the one whose backups it proves.
    - name: drill
      expression: >-
        variables.before.metadata.?ownerReferences.orValue([]).exists(owner, owner.kind == 'PostgresCluster'
        && owner.apiVersion.startsWith('matriarch.dev/') && owner.?controller.orValue(false))
    - name: grantable
      expression: >-
        {'leases': ['get', 'list', 'watch', 'update'], 'configmaps': ['get', 'list', 'watch'],
        'secrets': ['get', 'list', 'watch'], 'pods': ['get', 'list', 'watch', 'patch'],
        'endpointslices': ['get', 'list', 'watch', 'update', 'create'], 'postgresclusters/status': ['get', 'patch'],
        'endpointslices/restricted': ['create'], 'events': ['create', 'patch']}
  validations:
    - expression: >-
        request.namespace != 'kube-system' || variables.own
        || (request.operation == 'DELETE' && 'matriarch.dev/cluster' in variables.labels)
      message: the operator runs no databases in kube-system; make the PostgresCluster in a namespace of its own, or set the chart value admissionPolicy.operator to false
    # Kubernetes, or somebody, may have pointed a Service of a cluster elsewhere: what did it has no labels of ours (K1).
    - expression: >-
        variables.own || variables.adoption
        || 'matriarch.dev/cluster' in variables.labels || 'matriarch.dev/databases' in variables.labels
        || (variables.kind == 'persistentvolumeclaims' && request.operation == 'UPDATE' && 'matriarch.dev/repository' in variables.labels)
        || variables.before.metadata.?ownerReferences.orValue([]).exists(owner, owner.apiVersion.startsWith('matriarch.dev/'))
        || (request.operation == 'DELETE' && variables.kind in ['endpoints', 'endpointslices'])
      message: the operator changes only what belongs to a PostgresCluster, by its label matriarch.dev/cluster or its owner
    - expression: >-
        request.resource.group != 'matriarch.dev' || (request.operation == 'UPDATE' && object.spec == oldObject.spec
        && object.metadata.?annotations.orValue({}) == oldObject.metadata.?annotations.orValue({}))
        || (variables.kind == 'postgresbackups' && request.operation != 'UPDATE' && variables.before.spec.?existing.hasValue())
        || (variables.kind == 'postgresclusters' && request.operation != 'UPDATE' && variables.drill)
      message: the operator changes the status and the finalizers of its resources, and nothing that people ask for
    # Whoever can read Secrets could otherwise have a token made for any ServiceAccount.
    - expression: >-
        variables.kind != 'secrets' || request.operation == 'DELETE' || object.type in ['Opaque', 'kubernetes.io/basic-auth', 'kubernetes.io/tls']
      message: the operator makes no Secrets but those with passwords and certificates
    - expression: >-
        variables.kind != 'statefulsets' || request.operation == 'DELETE'
        || object.spec.template.spec.?serviceAccountName.orValue('') == variables.member
      message: the operator runs no pods but members, with the ServiceAccount of their cluster
    - expression: variables.kind != 'pods' || request.operation != 'CREATE' || request.dryRun
      message: the operator creates no pods itself, it only asks in a dry run whether they are admitted
    - expression: >-
        variables.kind != 'rolebindings' || request.operation == 'DELETE'
        || (object.roleRef.kind == 'Role' && object.roleRef.name == variables.member
        && object.subjects.map(subject, subject.kind + ' ' + subject.namespace + '/' + subject.name)
        == ['ServiceAccount ' + request.namespace + '/' + variables.member])
      message: the operator gives rights to nobody but the members of a cluster
    # The operator could otherwise pass its own rights to a member, whom this policy does not limit. The members'
    # policies recognise a member by its right to patch the status, so the Role must have that right.
    - expression: >-
        variables.kind != 'roles' || request.operation == 'DELETE' || (object.metadata.name == variables.member
        && object.rules.exists(rule, rule.apiGroups == ['matriarch.dev'] && rule.resources == ['postgresclusters/status']
        && 'patch' in rule.verbs)
        && object.rules.all(rule, rule.resources.all(resource, resource in variables.grantable
        && rule.verbs.all(verb, verb in variables.grantable[resource])
        && (!(resource in ['leases', 'postgresclusters/status']) || rule.?resourceNames.orValue([]) == [variables.name])
        && (resource != 'pods' || rule.?resourceNames.orValue([]).all(pod, pod.startsWith(variables.name + '-')))
        && (size(rule.?resourceNames.orValue([])) > 0 || resource == 'events' || rule.verbs == ['create']))))
      message: the operator gives members no rights but those that they need, on objects that it names
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny, Audit]
{{- end }}
