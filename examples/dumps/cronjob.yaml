# Dumps the application's database of the cluster `pg` to a PVC every night, as its owner.
# See docs/reference/dumps.md#scheduled-dumps.
#
#   kubectl apply -f examples/dumps/cronjob.yaml
#   kubectl create job first-dump --from=cronjob/pg-dump
#   kubectl wait job/first-dump --for=condition=Complete --timeout=1h
#   kubectl logs job/first-dump
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: pg-dumps
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi} # room for KEEP dumps and one more
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: pg-dump
spec:
  schedule: "0 5 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3 # a failover ends a dump, so try again
      activeDeadlineSeconds: 21600 # a dump that hangs must not block the next one
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 999 # leave this and fsGroup out on OpenShift
            fsGroup: 999
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: dump
              image: docker.io/library/postgres:17 # at least the cluster's major version
              command:
                - bash
                - -c
                - |
                  set -euo pipefail
                  umask 077
                  [ "$KEEP" -ge 1 ] || { echo "KEEP must be at least 1" >&2; exit 1; }

                  # Jobs can overlap, for example one that was started by hand.
                  exec 9> .lock
                  flock 9
                  rm -f -- *.partial # left by a pod that was killed

                  name=$(date -u +%Y%m%dT%H%M%SZ)
                  trap 'rm -f "$name.partial"' EXIT
                  # The keepalives notice a vanished primary. pg_dump flushes its file before it succeeds.
                  pg_dump --dbname="connect_timeout=60 keepalives_idle=30 keepalives_interval=10" \
                    --no-password --format=custom --file="$name.partial"
                  mv "$name.partial" "$name.dump"
                  sync .
                  echo "wrote $name.dump"

                  printf '%s\n' [0-9]*Z.dump | head -n "-$KEEP" | xargs -r rm -v --
              workingDir: /dumps
              env:
                - {name: KEEP, value: "7"}
                - {name: PGSSLMODE, value: verify-full}
                - {name: PGSSLROOTCERT, value: /tls/ca.crt}
                - name: PGHOST
                  valueFrom: {secretKeyRef: {name: pg-app, key: host}}
                - name: PGDATABASE
                  valueFrom: {secretKeyRef: {name: pg-app, key: database}}
                - name: PGUSER
                  valueFrom: {secretKeyRef: {name: pg-app, key: username}}
                - name: PGPASSWORD
                  valueFrom: {secretKeyRef: {name: pg-app, key: password}}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: dumps, mountPath: /dumps}
                - {name: tls, mountPath: /tls, readOnly: true}
          volumes:
            - name: dumps
              persistentVolumeClaim: {claimName: pg-dumps}
            - name: tls
              secret:
                secretName: pg-app
                items: [{key: ca.crt, path: ca.crt}]
