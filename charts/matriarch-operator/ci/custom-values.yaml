# Own images, an own service account, everything optional switched the other way.
image:
  repository: registry.example/matriarch
  tag: dev
  pullPolicy: Never
agentImage: registry.example/agent:dev
imagePullSecrets: [{name: pull}]
postgresImages:
  "15":
  "17": registry.example/pg:17
  "18":
serviceAccount: {create: false, name: mine}
rbac: {create: false}
admissionPolicy: {enabled: false}
podTemplate: {allowHostAccess: true}
podMonitor: {enabled: true, labels: {release: prometheus}}
prometheusRule: {enabled: true, without: [MatriarchDegraded], sourceUrl: "https://code.example/matriarch/"}
dashboard: {enabled: true}
podSecurityContext: {runAsNonRoot: true}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{key: pool, operator: In, values: [infra]}]
