{{- if and .Values.admissionPolicy.enabled .Values.admissionPolicy.operator }}
{{- /*
Limits the operator's writes by labels, owners and content, which RBAC cannot express. The policy matches the
resources in `operator.rules`, so a rule that is added there is limited automatically.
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
    # Check the stored object, because the request itself could add our label. Only a CREATE has none.
    - name: before
      expression: "request.operation == 'CREATE' ? object : oldObject"
    - name: labels
      expression: variables.before.metadata.?labels.orValue({})
    - name: member
      expression: "request.operation == 'DELETE' ? '' : object.metadata.?labels[?'matriarch.dev/cluster'].orValue('') + '-member'"
    # Our custom resources, Events about them, and the Lease for the operator's leader election.
    - name: own
      expression: >-
        request.resource.group == 'matriarch.dev'
        || (variables.kind == 'events' && variables.before.?regarding.apiVersion.orValue('').startsWith('matriarch.dev/'))
        || (variables.kind == 'leases' && request.namespace == '{{ .Release.Namespace }}'
        && variables.before.metadata.name == 'matriarch-operator')
    # The operator adopts a password Secret that a user has created by adding the cluster's label. The data
    # must not change in that request.
    - name: name
      expression: "request.operation == 'DELETE' ? '' : object.metadata.?labels[?'matriarch.dev/cluster'].orValue('')"
    - name: adoption
      expression: >-
        variables.kind == 'secrets' && request.operation == 'UPDATE'
        && object.metadata.name in [variables.name + '-app', variables.name + '-superuser']
        && object.?data == oldObject.?data
    # The temporary cluster of a restore drill, which is owned by the cluster whose backups it tests.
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
    # Endpoints and EndpointSlices may be deleted without our labels, because Kubernetes or a user may have
    # created one that misroutes a cluster's Service (K1).
    - expression: >-
        variables.own || variables.adoption
        || 'matriarch.dev/cluster' in variables.labels || 'matriarch.dev/databases' in variables.labels
        || (variables.kind == 'persistentvolumeclaims' && 'matriarch.dev/repository' in variables.labels
        && (request.operation == 'UPDATE' || (request.operation == 'DELETE' && oldObject.spec.?volumeName.orValue('') == '')))
        || (variables.kind == 'pods' && 'matriarch.dev/repository' in variables.labels
        && request.operation == 'UPDATE' && object.spec == oldObject.spec)
        || (variables.kind == 'pods' && 'matriarch.dev/proxy' in variables.labels
        && (request.operation == 'DELETE' || (request.operation == 'UPDATE' && object.spec == oldObject.spec)))
        || variables.before.metadata.?ownerReferences.orValue([]).exists(owner, owner.apiVersion.startsWith('matriarch.dev/'))
        || (request.operation == 'DELETE' && variables.kind in ['endpoints', 'endpointslices'])
      message: the operator changes only what belongs to a PostgresCluster, by its label matriarch.dev/cluster or its owner
    # Owners must not change, because a cluster with an owner passes for that of a drill, which may be deleted.
    - expression: >-
        request.resource.group != 'matriarch.dev' || (request.operation == 'UPDATE' && object.spec == oldObject.spec
        && object.metadata.?annotations.orValue({}) == oldObject.metadata.?annotations.orValue({})
        && object.metadata.?ownerReferences.orValue([]) == oldObject.metadata.?ownerReferences.orValue([]))
        || (variables.kind == 'postgresbackups' && request.operation != 'UPDATE' && variables.before.spec.?existing.hasValue())
        || (variables.kind == 'postgresclusters' && request.operation != 'UPDATE' && variables.drill)
      message: the operator changes the status and the finalizers of its resources, and nothing that people ask for
    # The operator can read Secrets, so a token Secret would give it the token of any ServiceAccount.
    - expression: >-
        variables.kind != 'secrets' || request.operation == 'DELETE' || object.type in ['Opaque', 'kubernetes.io/basic-auth', 'kubernetes.io/tls']
      message: the operator makes no Secrets but those with passwords and certificates
    - expression: >-
        variables.kind != 'statefulsets' || request.operation == 'DELETE'
        || object.spec.template.spec.?serviceAccountName.orValue('') == variables.member
      message: the operator runs no pods but members, with the ServiceAccount of their cluster
    - expression: >-
        variables.kind != 'deployments' || request.operation == 'DELETE'
        || (object.metadata.name == variables.name + '-pgproxy'
        && object.spec.template.spec.?serviceAccountName.orValue('') == object.metadata.name
        && !object.spec.template.spec.?automountServiceAccountToken.orValue(true))
      message: the operator makes no Deployment but a cluster's session proxy, with its own ServiceAccount and no token
    - expression: variables.kind != 'pods' || request.operation != 'CREATE' || request.dryRun
      message: the operator creates no pods itself, it only asks in a dry run whether they are admitted
    # A major upgrade gives the container postgres the image that the pod already runs in the container next.
    - expression: >-
        variables.kind != 'pods' || request.operation != 'UPDATE' || object.spec == oldObject.spec
        || (object.spec.?initContainers.orValue([]) == oldObject.spec.?initContainers.orValue([])
        && object.spec.containers.all(after, oldObject.spec.containers.exists(before, before.image == after.image
        && (before.name == after.name || (before.name == 'next' && after.name == 'postgres')))))
      message: the operator changes no image in a pod, except that of the container postgres to that of the container next
    - expression: >-
        variables.kind != 'rolebindings' || request.operation == 'DELETE'
        || (object.roleRef.kind == 'Role' && object.roleRef.name == variables.member
        && object.subjects.map(subject, subject.kind + ' ' + subject.namespace + '/' + subject.name)
        == ['ServiceAccount ' + request.namespace + '/' + variables.member])
      message: the operator gives rights to nobody but the members of a cluster
    # The operator could otherwise pass its own rights to a member, which this policy does not limit. The
    # members' policies recognize a member by its right to patch the status, so the Role must have that right.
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
