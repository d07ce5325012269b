# Installs and upgrades the CRDs with this chart. They are kept on uninstall. Set to false if you install
# charts/matriarch-crds as a separate release.
matriarch-crds:
  enabled: true

# One replica is active and the other stands by. Databases fail over without the operator.
replicas: 2

# The image with the operator and the agent.
image:
  repository: matriarch
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:4f5e…. If set, the tag is ignored.
  digest: ""
  pullPolicy: IfNotPresent

# The image from which an init container copies the agent into every database pod. Default: the image above.
# It must be of the same release. A running cluster keeps its agent until its members are restarted or get a
# new PostgreSQL image.
agentImage: ""

# The pull Secrets for the operator's image, such as [{name: registry}]. Members use Secrets of the same names
# in their own namespace, unless their cluster's spec.podTemplate names others.
imagePullSecrets: []

# The PostgreSQL image of clusters without spec.image, by major version. These official images are
# untested: see docs/supported-environments.md.
# A change here is rolled out to running clusters as their spec.update allows.
# Use tags with a minor version, because the operator reads the tag to find outdated clusters, and with a
# Debian release, which decides how text is sorted.
# A cluster keeps its name of the official image until the minor version changes.
postgresImages:
  "15": docker.io/library/postgres:15.20-trixie
  "16": docker.io/library/postgres:16.16-trixie
  "17": docker.io/library/postgres:17.12-trixie
  "18": docker.io/library/postgres:18.7-trixie
  "19": docker.io/library/postgres:19.0-trixie

# The major version of clusters that specify none. It must be listed in postgresImages.
defaultMajor: 17

# The namespaces to manage, which must exist. If empty, the operator manages all namespaces with a
# ClusterRole. Otherwise it gets only Roles and cannot read Nodes. It then cannot see that a member's node is
# gone, so it replaces such a member's volume only with failover.replaceAfter, and it learns a member's zone
# only from the pod's label topology.kubernetes.io/zone.
watchNamespaces: []

# On OpenShift, the platform assigns the UIDs of the operator and of new clusters. `auto` asks the API server.
# `helm template` cannot do that, so set true when you use it for OpenShift.
openshift: auto

# The DNS domain of Services, for the names in certificates. If empty, the operator detects it.
clusterDomain: ""

# How many clusters are reconciled concurrently.
concurrency: 8

updates:
  # How many clusters roll out a new image of postgresImages at the same time. 0 means all.
  maxConcurrent: 5

podTemplate:
  # Lets the spec.podTemplate of a PostgresCluster access the node: hostPath volumes, host namespaces and
  # ports, privileged containers, and everything else that the pod security standard `baseline` forbids. Every
  # user who may create PostgresClusters then has this access, unless the namespace's pod security level
  # forbids it.
  allowHostAccess: false

# The log filter, such as info or operator=debug,info.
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
  # Adds the rights for PostgresClusters to the built-in roles admin, edit and view.
  aggregate: true

# ValidatingAdmissionPolicies for limits that RBAC cannot express. Members may change only the label `role` of
# a pod, and may create EndpointSlices and Events only for their own cluster (see docs/security.md). Another
# policy refuses PostgresClusters that set parameters owned by the operator. Without it, only the condition
# SpecValid reports them. The policies are cluster-wide, so the installing user must be allowed to create
# them.
admissionPolicy:
  enabled: true
  # Also limit the operator: it may write only objects of a PostgresCluster, and nothing in kube-system.
  operator: true

disruptionBudget:
  enabled: true

podMonitor:
  # Needs the CRDs of the Prometheus operator.
  enabled: false
  labels: {}
  # Also scrape the members and the session proxies, which the alerts and the dashboard need.
  clusters: true

prometheusRule:
  # The alerts of docs/alerts.md. Needs podMonitor.enabled.
  enabled: false
  labels: {}
  # Names of alerts to leave out.
  without: []
  # Where a browser finds the files of this project, ending with a slash. The alerts link to the manual below it.
  sourceUrl: ""

dashboard:
  # A ConfigMap with a dashboard for Grafana. Needs podMonitor.enabled.
  enabled: false
  # The labels that Grafana's sidecar looks for. If empty, grafana_dashboard: "1".
  labels: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
# If empty, the replicas prefer different nodes.
affinity: {}
priorityClassName: ""

# These defaults meet the pod security standard `restricted`.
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
