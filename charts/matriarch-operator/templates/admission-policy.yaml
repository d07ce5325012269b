{{- /*
What members may not do although their Role cannot say so. A member is the ServiceAccount <cluster>-member. Other people's
may be called so too: only one that may patch the status of a PostgresCluster of that name is a member. Whoever may patch
the status of every PostgresCluster is somebody else as well; that is only asked (`variables.administrator`) before a
refusal, because a webhook that authorises may answer it, and a failover must not wait for one.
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
K18. The Role of a member lets it patch the pods of its cluster, for the label `role`; the same right would let it change
their images.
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
K2. `create` cannot be limited by name in a Role, and the label that ties a slice to its Service is content. So a slice is
made only under a name that its member may update, and the label follows from the name. Nobody can tell whose an address is.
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
{{- /* Events cannot be limited by name either: theirs are random. */}}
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
