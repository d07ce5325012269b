{{- /*
Limits the writes of members in ways that RBAC cannot express.

A member is the ServiceAccount <cluster>-member. An unrelated account may have such a name too, so an account
counts as a member only if it may patch the status of the PostgresCluster <cluster>. An account that may patch
the status of every PostgresCluster is exempt (`variables.administrator`). That check runs only just before a
refusal, because it may call an authorization webhook, and a failover must not wait for that.
*/}}
{{- define "operator.memberPolicy" }}
  failurePolicy: Fail
  matchConditions:
    - name: by-a-member
      expression: >-
        request.userInfo.username.startsWith('system:serviceaccount:' + request.namespace + ':')
        && request.userInfo.username.endsWith('-member')
        && authorizer.group('matriarch.dev').resource('postgresclusters').subresource('status')
        .namespace(request.namespace).name(request.userInfo.username.substring(
        size('system:serviceaccount:' + request.namespace + ':'),
        size(request.userInfo.username) - size('-member'))).check('patch').allowed()
  variables:
    - name: cluster
      expression: >-
        request.userInfo.username.substring(size('system:serviceaccount:' + request.namespace + ':'),
        size(request.userInfo.username) - size('-member'))
    - name: administrator
      expression: >-
        authorizer.group('matriarch.dev').resource('postgresclusters').subresource('status')
        .namespace(request.namespace).check('patch').allowed()
{{- end }}
{{- if .Values.admissionPolicy.enabled }}
{{- $name := include "operator.globalName" . }}
{{- /*
A member may patch the pods of its cluster to set the label `role`. Without this policy, the same right would
let it change their images (K18).
*/}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-members
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [pods]
  {{- include "operator.memberPolicy" . }}
    - name: before
      expression: oldObject.metadata.?labels.orValue({})
    - name: after
      expression: object.metadata.?labels.orValue({})
    - name: changed
      expression: >-
        object.spec != oldObject.spec ? 'spec'
        : !variables.after.all(key, key == 'role' || (key in variables.before && variables.after[key] == variables.before[key]))
        || !variables.before.all(key, key == 'role' || key in variables.after) ? 'other labels'
        : object.metadata.?annotations.orValue({}) != oldObject.metadata.?annotations.orValue({}) ? 'annotations'
        : object.metadata.?finalizers.orValue([]) != oldObject.metadata.?finalizers.orValue([]) ? 'finalizers'
        : object.metadata.?ownerReferences.orValue([]) != oldObject.metadata.?ownerReferences.orValue([]) ? 'ownerReferences'
        : ''
  validations:
    - expression: variables.changed == '' || variables.administrator
      message: a member may change nothing on a pod but its label role
      messageExpression: "'a member may change nothing on a pod but its label role; this changes ' + variables.changed"
      reason: Forbidden
    - expression: variables.after[?'role'].orValue('master') in ['master', 'replica'] || variables.administrator
      message: the label role of a member's pod is master or replica
      reason: Forbidden
---
{{- /*
A Role can limit neither `create` by name nor the label that ties an EndpointSlice to its Service. So a member
may create a slice only under a name that it may update, and the label must match that name. The addresses are
not checked, because a policy cannot know which pod owns an address (K2).
*/}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-members-endpointslices
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [discovery.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [endpointslices]
  {{- include "operator.memberPolicy" . }}
  validations:
    - expression: >-
        request.operation == 'UPDATE'
        || authorizer.group('discovery.k8s.io').resource('endpointslices').namespace(request.namespace)
        .name(object.metadata.name).check('update').allowed()
        || variables.administrator
      message: a member makes no EndpointSlices but those of its own cluster's Services
      reason: Forbidden
    - expression: >-
        object.metadata.?labels[?'kubernetes.io/service-name'].orValue('') + '-' + object.addressType.lowerAscii()
        == object.metadata.name
        || variables.administrator
      message: >-
        the label kubernetes.io/service-name of a member's EndpointSlice is the slice's name without -ipv4 or -ipv6
      reason: Forbidden
    - expression: >-
        object.metadata.?ownerReferences.orValue([]).map(owner, owner.kind + ' ' + owner.name)
        == ['PostgresCluster ' + variables.cluster]
        || variables.administrator
      message: a member's EndpointSlice is owned by its PostgresCluster and nobody else
      reason: Forbidden
---
{{- /* A Role cannot limit Events by name either, because their names are random. */}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-members-events
  labels:
    {{- include "operator.labels" . | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [events.k8s.io]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [events]
  {{- include "operator.memberPolicy" . }}
  validations:
    - expression: >-
        object.?regarding.kind.orValue('') + ' ' + object.?regarding.name.orValue('')
        == 'PostgresCluster ' + variables.cluster
        || variables.administrator
      message: a member writes no Events but those about its own PostgresCluster
      reason: Forbidden
{{- range $policy := list "members" "members-endpointslices" "members-events" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-{{ $policy }}
  labels:
    {{- include "operator.labels" $ | nindent 4 }}
spec:
  policyName: {{ $name }}-{{ $policy }}
  validationActions: [Deny, Audit]
  {{- with $.Values.watchNamespaces }}
  matchResources:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}
