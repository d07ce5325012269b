# A team's Keycloak in its own schema of a private database. Needs the namespaces platform and team-a, and
#   kubectl -n team-a create secret generic admin --from-literal=KC_BOOTSTRAP_ADMIN_PASSWORD=...
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg, namespace: platform}
spec:
  storage: {size: 10Gi}
  databaseNamespaces: [team-a]
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresRole
metadata: {name: keycloak, namespace: team-a}
spec:
  cluster: {name: pg, namespace: platform}
  secretTemplate:
    keys:
      KC_DB_URL: jdbc:postgresql://$(host):$(port)/$(database:uri)?sslmode=require
      KC_DB_USERNAME: $(user)
      KC_DB_PASSWORD: $(password)
---
apiVersion: matriarch.dev/v1alpha1
kind: PostgresDatabase
metadata: {name: keycloak, namespace: team-a}
spec:
  cluster: {name: pg, namespace: platform}
  owner: keycloak
  connect: granted
  schemas: [{name: iam}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: keycloak, namespace: team-a}
spec:
  selector: {matchLabels: {app: keycloak}}
  template:
    metadata: {labels: {app: keycloak}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: keycloak
        image: quay.io/keycloak/keycloak:26.7.3
        command: [/opt/keycloak/bin/kc.sh, start, --db=postgres, --db-schema=iam, --http-enabled=true, --hostname-strict=false]
        env: [{name: KC_BOOTSTRAP_ADMIN_USERNAME, value: admin}]
        envFrom: [{secretRef: {name: keycloak-login}}, {secretRef: {name: admin}}]
        readinessProbe: {httpGet: {path: /realms/master, port: 8080}, periodSeconds: 2}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
