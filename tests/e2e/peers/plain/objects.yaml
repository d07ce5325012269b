# Three servers with the image and the settings of our members, and nothing that manages them. The benchmark starts
# them, and labels the primary. The Service only tells a new client where to begin.
apiVersion: v1
kind: ConfigMap
metadata:
  name: pg
data:
  postgresql.conf: |
    listen_addresses = '*'
    unix_socket_directories = '/tmp'
    hba_file = '/etc/plain/pg_hba.conf'
    ssl = on
    ssl_cert_file = '/etc/tls/tls.crt'
    ssl_key_file = '/etc/tls/tls.key'
    synchronous_standby_names = 'ANY 1 (*)'
    restart_after_crash = off
    wal_log_hints = on
    wal_compression = on
    wal_keep_size = 256MB
    wal_sender_timeout = 5s
    wal_receiver_timeout = 5s
    wal_retrieve_retry_interval = 100ms
    wal_receiver_status_interval = 1s
    max_replication_slots = 20
    max_wal_senders = 20
    max_worker_processes = 16
    logging_collector = on
  pg_hba.conf: |
    local all all trust
    hostssl all,replication all all scram-sha-256
---
apiVersion: v1
kind: Service
metadata:
  name: pg
spec:
  selector: {application: plain, role: master}
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pg
spec:
  replicas: 3
  serviceName: pg-pods
  podManagementPolicy: Parallel
  selector:
    matchLabels: {application: plain}
  template:
    metadata:
      labels: {application: plain}
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {application: plain}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: postgres
          image: rig.test/pg:17
          command: [sleep, infinity]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          # The walreceiver inherits these too.
          env:
            - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
            - {name: PGUSER, value: app}
            - {name: PGSSLMODE, value: require}
            - {name: PGGSSENCMODE, value: disable}
            - name: PGPASSWORD
              valueFrom: {secretKeyRef: {name: pg-app, key: password}}
          volumeMounts:
            - {name: pgdata, mountPath: /var/lib/postgresql/data}
            - {name: config, mountPath: /etc/plain, readOnly: true}
            - {name: tls, mountPath: /etc/tls, readOnly: true}
            - {name: app, mountPath: /etc/app, readOnly: true}
      volumes:
        - {name: config, configMap: {name: pg}}
        - {name: tls, secret: {secretName: pg, defaultMode: 0o440}}
        - {name: app, secret: {secretName: pg-app}}
  volumeClaimTemplates:
    - metadata:
        name: pgdata
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
