# Airflow's scheduler. Airflow's Helm chart reads the same key with data.metadataSecretName: pg-app.
# Needs the namespace platform.
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg, namespace: platform}
spec:
  storage: {size: 10Gi}
  appSecretTemplate:
    keys: {connection: "$(uri)"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: airflow, namespace: platform}
spec:
  selector: {matchLabels: {app: airflow}}
  template:
    metadata: {labels: {app: airflow}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, seccompProfile: {type: RuntimeDefault}}
      initContainers:
      - name: migrate
        image: docker.io/apache/airflow:3.3.2
        command: [airflow, db, migrate]
        env: &environment
        - name: AIRFLOW__DATABASE__SQL_ALCHEMY_CONN
          valueFrom: {secretKeyRef: {name: pg-app, key: connection}}
        - {name: AIRFLOW__CORE__PARALLELISM, value: "1"}
        - {name: AIRFLOW__CORE__LOAD_EXAMPLES, value: "false"}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers:
      - name: scheduler
        image: docker.io/apache/airflow:3.3.2
        command: [airflow, scheduler]
        env: *environment
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
