# The custom resource definitions come along, are upgraded, and stay on uninstall. Set to false when
# charts/matriarch-crds is a release of its own.
matriarch-crds:
  enabled: true

# One replica works, the other waits for the leadership. No database needs either of them to fail over.
replicas: 2

# The product's image: operator and agent.
image:
  repository: matriarch
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:4f5e…: exactly this image, whatever the tag says.
  digest: ""
  pullPolicy: IfNotPresent

# The image from which an init container copies the agent into every database pod. Empty: the image above.
# A running cluster keeps the one that it has until its members are replaced for a new image of PostgreSQL or restarted.
agentImage: ""

# Secrets with which the operator's image is pulled, such as [{name: registry}]. Members pull their images with Secrets of the
# same names in their own namespace, unless spec.podTemplate of their cluster names others.
imagePullSecrets: []

# The PostgreSQL image of clusters without spec.image, by major version. Stock images work. Another image here is rolled
# out to running clusters as their spec.update allows. Write a tag with a minor version, since the operator tells by it
# which clusters are outdated.
postgresImages:
  "15": postgres:15.20
  "16": postgres:16.16
  "17": postgres:17.12
  "18": postgres:18.7
  "19": postgres:19.0

# The major version of clusters that name none; it needs an image above.
defaultMajor: 17

# Namespaces to look after. Empty: all of them (ClusterRole). Given: Roles in these namespaces only; they must exist.
# A namespaced operator may not read Nodes: it cannot see that a member's node is gone, so it gives up such a member's
# volume only with failover.replaceAfter, and status.members[].zone stays empty.
watchNamespaces: []

# On OpenShift, the platform assigns the users of the operator and of new clusters. `auto` asks the API server, which
# `helm template` cannot do: write true there.
openshift: auto

# The DNS domain of Services, for the names in certificates. Empty: the operator finds it out.
clusterDomain: ""

# How many clusters are worked on at the same time.
concurrency: 8

podTemplate:
  # Let spec.podTemplate of a PostgresCluster reach the node: hostPath volumes, host namespaces and ports, privileged
  # containers and whatever else the pod security standard `baseline` forbids. Whoever may create PostgresClusters then
  # has these rights too, wherever the namespace's own pod security admits them.
  allowHostAccess: false

# Filter of the log, such as info or operator=debug,info.
log: info

http:
  # Port of /healthz, /readyz and /metrics.
  port: 8080

resources:
  requests:
    cpu: 20m
    memory: 64Mi
  limits:
    memory: 256Mi

serviceAccount:
  create: true
  # Default: the release's full name.
  name: ""
  annotations: {}

rbac:
  create: true
  # Let the built-in roles admin, edit and view include PostgresClusters.
  aggregate: true

# ValidatingAdmissionPolicies for what Kubernetes' own rights cannot say: members change nothing on a pod but its label
# `role`, and make EndpointSlices and Events for their own cluster only. docs/security.md lists what they refuse. One more
# refuses PostgresClusters with parameters that belong to the operator, which otherwise only their condition SpecValid does.
# Cluster-wide objects; whoever installs must be allowed to create them.
admissionPolicy:
  enabled: true
  # Another one for the operator itself: it writes only what belongs to a PostgresCluster, and nothing in kube-system.
  operator: true

disruptionBudget:
  enabled: true

podMonitor:
  # Needs the definitions of the Prometheus operator.
  enabled: false
  labels: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# Empty: replicas prefer different nodes.
affinity: {}
priorityClassName: ""

# Fit for the pod security standard `restricted`.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
