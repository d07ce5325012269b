---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: postgresclusters.matriarch.dev
spec:
  group: matriarch.dev
  names:
    categories:
    - matriarch
    kind: PostgresCluster
    plural: postgresclusters
    shortNames:
    - pgc
    singular: postgrescluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: The member that accepts writes
      jsonPath: .status.master
      name: Master
      type: string
    - description: Whether writes succeed
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Grows with each election and each start of a primary
      jsonPath: .status.epoch
      name: Epoch
      type: integer
    - description: The timeline of PostgreSQL
      jsonPath: .status.timeline
      name: Timeline
      type: integer
    - jsonPath: .status.phase
      name: Phase
      type: string
    - description: The major version of PostgreSQL
      jsonPath: .status.pinned.version
      name: Version
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A PostgreSQL cluster that elects its own leader and loses no acknowledged write.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            properties:
              generateName:
                maxLength: 253
                type: string
              name:
                maxLength: 253
                type: string
            type: object
          spec:
            description: 'The desired state of one PostgreSQL cluster: a primary, its standbys, and how they fail over.'
            properties:
              appPasswordSecret:
                description: |-
                  A Secret of yours with the password of the role `bootstrap.init.owner`. The operator copies the password
                  into `<cluster>-app`, and never writes to your Secret. When left out, the password stays, or is generated.
                properties:
                  key:
                    default: password
                    description: The key under which the Secret stores the password.
                    maxLength: 253
                    minLength: 1
                    type: string
                  name:
                    description: Name of the Secret.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              appSecretTemplate:
                description: More keys, annotations and labels of the Secret `<cluster>-app`.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: Annotations of the Secret.
                    maxProperties: 64
                    type: object
                  keys:
                    additionalProperties:
                      maxLength: 8192
                      type: string
                    description: |-
                      More keys of the Secret, or other values for generated ones such as `DATABASE_URL`. `$(key)` inserts a
                      generated key such as `uri`. `$(key:uri)` percent-encodes it, `$(key:json)` escapes it for a string of JSON,
                      and `$($)` is a dollar sign.
                    maxProperties: 64
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: Labels of the Secret.
                    maxProperties: 64
                    type: object
                type: object
              backup:
                description: Enables WAL archiving and backups. Adding or removing this field replaces all pods once.
                properties:
                  cloneFromSize:
                    description: |-
                      If the database has at least this size, new members are cloned from a recent backup instead of from
                      the leader. Defaults to 10Gi.
                    maxLength: 24
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'backup.cloneFromSize: write a size such as 10Gi'
                      rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('0'))
                  from:
                    description: 'The member whose files are backed up: `leader`, the default, or `standby`.'
                    enum:
                    - leader
                    - standby
                    type: string
                  processes:
                    description: |-
                      How many processes copy the files of a backup or a drill. A backup defaults to half of the processors, at
                      most four, and a drill to two.
                    maximum: 32.0
                    minimum: 1.0
                    type: integer
                  repositories:
                    description: Where WAL and backups are stored. Each repository gets the whole WAL archive and its own backups.
                    items:
                      description: 'A location for the WAL archive and backups. Clusters can share a repository: each has its own directory.'
                      properties:
                        azure:
                          description: A container of Azure Blob Storage.
                          properties:
                            account:
                              description: Name of the storage account.
                              maxLength: 24
                              minLength: 3
                              pattern: ^[a-z0-9]+$
                              type: string
                            caSecret:
                              description: |-
                                Secret with the key `ca.crt`: the CA certificate that is used to verify the store's certificate. When
                                left out, public CAs are trusted.
                              maxLength: 253
                              minLength: 1
                              type: string
                            container:
                              description: Name of the container, which must exist.
                              maxLength: 63
                              minLength: 3
                              pattern: ^[a-z0-9][a-z0-9-]*$
                              type: string
                            credentialsSecret:
                              default: ''
                              description: |-
                                Secret with the credentials. S3 needs the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or those of
                                `credentialsKeys`. Azure needs `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. GCS needs a service
                                account's `key.json`. Required unless `identity` is set.
                              maxLength: 253
                              type: string
                            endpoint:
                              default: blob.core.windows.net
                              description: Host of the store, without the account. Change it only for national clouds and emulators.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.azure.endpoint: write the host without https:// and slashes, such as blob.core.windows.net; leave out http:// too, and add plainHttp: true instead'
                                rule: self.matches('^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?$')
                            identity:
                              description: 'How members get a token for Azure: `nodeIdentity`.'
                              enum:
                              - nodeIdentity
                              type: string
                            pathStyle:
                              description: Puts the account name into the path of each request, not into the host name. Needed for emulators.
                              type: boolean
                            plainHttp:
                              description: |-
                                Connects to `endpoint` without TLS. The backups are still encrypted, but others on the network can
                                read and change the requests.
                              type: boolean
                            prefix:
                              description: Directory within the bucket or container. Defaults to the root.
                              maxLength: 512
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories: write prefix without a slash at either end, and only with letters, digits and ._-, such as shop/pg'
                                rule: self.matches('^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$')
                          required:
                          - account
                          - container
                          type: object
                          x-kubernetes-validations:
                          - message: 'backup.repositories.azure: write either credentialsSecret or identity: nodeIdentity'
                            rule: (self.credentialsSecret != '') != has(self.identity)
                          - message: 'backup.repositories.azure: plainHttp would show the token of the identity to the network; remove one of them'
                            rule: '!has(self.identity) || !has(self.plainHttp) || !self.plainHttp'
                        encryptionSecret:
                          description: |-
                            Secret with the key `passphrase`, which is used to encrypt all data before it leaves the members. An
                            object store needs it. Keep a copy of the passphrase outside this Kubernetes cluster, because every
                            restore needs it. For a `volume`, the operator otherwise generates the immutable Secret `<cluster>-backup-key`.
                          maxLength: 253
                          minLength: 1
                          type: string
                        gcs:
                          description: A bucket of Google Cloud Storage.
                          properties:
                            bucket:
                              description: Name of the bucket, which must exist.
                              maxLength: 222
                              minLength: 3
                              pattern: ^[a-z0-9][a-z0-9._-]*$
                              type: string
                            caSecret:
                              description: |-
                                Secret with the key `ca.crt`: the CA certificate that is used to verify the store's certificate. When
                                left out, public CAs are trusted.
                              maxLength: 253
                              minLength: 1
                              type: string
                            credentialsSecret:
                              default: ''
                              description: |-
                                Secret with the credentials. S3 needs the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or those of
                                `credentialsKeys`. Azure needs `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. GCS needs a service
                                account's `key.json`. Required unless `identity` is set.
                              maxLength: 253
                              type: string
                            endpoint:
                              default: storage.googleapis.com
                              description: Host of the store. Change it only for private endpoints and emulators.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.gcs.endpoint: write the host without https:// and slashes, such as storage.googleapis.com; leave out http:// too, and add plainHttp: true instead'
                                rule: self.matches('^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?$')
                            identity:
                              description: 'How members get a token for Google Cloud Storage: `workloadIdentity`.'
                              enum:
                              - workloadIdentity
                              type: string
                            plainHttp:
                              description: |-
                                Connects to `endpoint` without TLS. The backups are still encrypted, but others on the network can
                                read and change the requests.
                              type: boolean
                            prefix:
                              description: Directory within the bucket or container. Defaults to the root.
                              maxLength: 512
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories: write prefix without a slash at either end, and only with letters, digits and ._-, such as shop/pg'
                                rule: self.matches('^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$')
                          required:
                          - bucket
                          type: object
                          x-kubernetes-validations:
                          - message: 'backup.repositories.gcs: write either credentialsSecret or identity: workloadIdentity'
                            rule: (self.credentialsSecret != '') != has(self.identity)
                          - message: 'backup.repositories.gcs: plainHttp would show the token of the identity to the network; remove one of them'
                            rule: '!has(self.identity) || !has(self.plainHttp) || !self.plainHttp'
                        name:
                          description: The name by which the rest of the spec refers to this repository.
                          maxLength: 63
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        readOnly:
                          description: |-
                            Uses the repository only for restores: nothing is archived, backed up or removed there. Can be changed
                            at any time.
                          type: boolean
                        retention:
                          description: 'How long backups and their WAL are kept. Defaults to `{full: 4, days: 30}`.'
                          properties:
                            days:
                              description: Keeps enough backups and WAL to restore any point in time within this many past days.
                              maximum: 36500.0
                              minimum: 1.0
                              type: integer
                            full:
                              description: Number of full backups to keep. Every backup made after the oldest kept full backup is kept too.
                              maximum: 10000.0
                              minimum: 1.0
                              type: integer
                          type: object
                          x-kubernetes-validations:
                          - message: 'backup.repositories.retention: write full, days or both, such as retention: {full: 4, days: 30}'
                            rule: has(self.full) || has(self.days)
                        s3:
                          description: A bucket in S3 or in an S3-compatible store.
                          properties:
                            bucket:
                              description: Name of the bucket, which must exist.
                              maxLength: 255
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.s3.bucket: write only the name, such as backups, without s3://; a directory goes into prefix'
                                rule: self.matches('^[A-Za-z0-9][A-Za-z0-9._-]*$')
                            caSecret:
                              description: |-
                                Secret with the key `ca.crt`: the CA certificate that is used to verify the store's certificate. When
                                left out, public CAs are trusted.
                              maxLength: 253
                              minLength: 1
                              type: string
                            credentialsKeys:
                              description: The keys of `credentialsSecret` that hold the credentials, if they have other names than AWS gives them.
                              properties:
                                id:
                                  default: AWS_ACCESS_KEY_ID
                                  description: The key that holds the access key ID.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[A-Za-z0-9._-]+$
                                  type: string
                                secret:
                                  default: AWS_SECRET_ACCESS_KEY
                                  description: The key that holds the secret access key.
                                  maxLength: 253
                                  minLength: 1
                                  pattern: ^[A-Za-z0-9._-]+$
                                  type: string
                              type: object
                            credentialsSecret:
                              default: ''
                              description: |-
                                Secret with the credentials. S3 needs the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or those of
                                `credentialsKeys`. Azure needs `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. GCS needs a service
                                account's `key.json`. Required unless `identity` is set.
                              maxLength: 253
                              type: string
                            endpoint:
                              description: |-
                                Host of the store, such as `s3.eu-central-1.amazonaws.com` or `minio.storage.svc:9000`. Uses HTTPS,
                                unless `plainHttp` is set.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.s3.endpoint: write the host without https:// and slashes, such as s3.eu-central-1.amazonaws.com; leave out http:// too, and add plainHttp: true instead'
                                rule: self.matches('^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?$')
                            identity:
                              description: 'How members get temporary keys for S3: `webIdentity` or `podIdentity`.'
                              enum:
                              - webIdentity
                              - podIdentity
                              type: string
                            pathStyle:
                              description: |-
                                Puts the bucket name into the path of each request, not into the host name. Most stores other than AWS
                                need this option, and so does a bucket with dots in its name.
                              type: boolean
                            plainHttp:
                              description: |-
                                Connects to `endpoint` without TLS. The backups are still encrypted, but others on the network can
                                read and change the requests.
                              type: boolean
                            prefix:
                              description: Directory within the bucket or container. Defaults to the root.
                              maxLength: 512
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories: write prefix without a slash at either end, and only with letters, digits and ._-, such as shop/pg'
                                rule: self.matches('^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$')
                            region:
                              default: us-east-1
                              description: Region of the bucket.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[A-Za-z0-9-]+$
                              type: string
                            stsEndpoint:
                              description: |-
                                Host of the service that exchanges the token of `identity: webIdentity` for temporary keys, such as
                                `sts.eu-central-1.amazonaws.com`. Always uses HTTPS.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.s3.stsEndpoint: write the host without https:// and slashes, such as sts.eu-central-1.amazonaws.com'
                                rule: self.matches('^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?$')
                          required:
                          - bucket
                          - endpoint
                          type: object
                          x-kubernetes-validations:
                          - message: 'backup.repositories.s3: write either credentialsSecret, or identity: webIdentity or podIdentity'
                            rule: (self.credentialsSecret != '') != has(self.identity)
                          - message: 'backup.repositories.s3.credentialsKeys: names keys of credentialsSecret, which an identity does not use; remove it'
                            rule: '!has(self.credentialsKeys) || !has(self.identity)'
                          - message: 'backup.repositories.s3: identity: webIdentity and stsEndpoint need each other; write for example stsEndpoint: sts.eu-central-1.amazonaws.com'
                            rule: has(self.stsEndpoint) == (has(self.identity) && self.identity == 'webIdentity')
                        volume:
                          description: |-
                            A volume in this Kubernetes cluster, for installations without an object store. If the volume's disk
                            is lost, the backups are lost too.
                          properties:
                            cluster:
                              description: |-
                                Name of another PostgresCluster in this namespace. The repository is then that cluster's backup
                                volume. Requires `readOnly` and cannot be combined with `size`.
                              maxLength: 40
                              minLength: 1
                              pattern: ^[a-z][-a-z0-9]*$
                              type: string
                            prefix:
                              description: Directory on the volume. Defaults to the root.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[A-Za-z0-9][A-Za-z0-9._-]*$
                              type: string
                            size:
                              description: Size of the volume. It grows if the storage class allows volume expansion, and never shrinks.
                              maxLength: 24
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'backup.repositories.volume.size: write a size of 256Mi or more, such as 50Gi'
                                rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('256Mi'))
                            storageClass:
                              description: Storage class of the volume. Choose a class that does not use the same disks as the members.
                              maxLength: 253
                              minLength: 1
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'backup.repositories.volume: write either size, such as volume: {size: 50Gi}, or cluster'
                            rule: has(self.size) != has(self.cluster)
                      required:
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: 'backup.repositories.volume.cluster: the volume of another cluster is only read; add readOnly: true'
                        rule: '!has(self.volume) || !has(self.volume.cluster) || (has(self.readOnly) && self.readOnly)'
                      - message: 'backup.repositories: each repository needs exactly one of s3, azure, gcs and volume; write for example s3: {bucket: backups, endpoint: s3.eu-central-1.amazonaws.com, credentialsSecret: pg-s3}'
                        rule: '[has(self.s3), has(self.azure), has(self.gcs), has(self.volume)].filter(it, it).size() == 1'
                    maxItems: 4
                    minItems: 1
                    type: array
                  restoreDrill:
                    description: Periodically restores the backups into a temporary cluster and checks the result.
                    properties:
                      cron:
                        description: A cron expression with five fields in UTC, such as `0 4 * * 0` (Sundays at 04:00), or `@weekly`.
                        maxLength: 128
                        minLength: 1
                        type: string
                      repository:
                        description: Name of the repository. Defaults to the first repository that the cluster writes to.
                        maxLength: 63
                        minLength: 1
                        type: string
                      serviceAccount:
                        description: |-
                          The ServiceAccount of the temporary cluster, `<cluster>-drill-member`. Defaults to
                          `spec.serviceAccount`. A drill only reads the repository.
                        properties:
                          annotations:
                            additionalProperties:
                              maxLength: 1024
                              type: string
                            description: |-
                              Annotations of the ServiceAccount, such as `eks.amazonaws.com/role-arn` or
                              `iam.gke.io/gcp-service-account`.
                            maxProperties: 64
                            type: object
                        type: object
                      sql:
                        description: |-
                          Queries that must return true in the restored database, such as `select count(*) > 0 from orders`.
                          They are run in the same way as the queries in `bootstrap.restore.checks`.
                        items:
                          maxLength: 4096
                          minLength: 1
                          type: string
                        maxItems: 32
                        type: array
                    required:
                    - cron
                    type: object
                  schedules:
                    description: |-
                      When backups are made. The first backup starts without waiting for a schedule. The default is a full
                      backup on Sundays and an incremental backup on all other days. The default time of day is derived from
                      the cluster's UID and lies between 00:00 and 04:00 UTC.
                    items:
                      description: A recurring backup. After missed runs, a single backup is made as soon as the cluster has a leader.
                      properties:
                        cron:
                          description: A cron expression with five fields in UTC, such as `0 1 * * 0` (Sundays at 01:00), or `@daily`.
                          maxLength: 128
                          minLength: 1
                          type: string
                        name:
                          description: A descriptive name.
                          maxLength: 63
                          minLength: 1
                          type: string
                        repository:
                          description: Name of the repository. When left out, the schedule applies to every repository.
                          maxLength: 63
                          minLength: 1
                          type: string
                        type:
                          description: The type of backup.
                          enum:
                          - full
                          - differential
                          - incremental
                          type: string
                      required:
                      - cron
                      - name
                      - type
                      type: object
                    maxItems: 16
                    type: array
                required:
                - repositories
                type: object
                x-kubernetes-validations:
                - message: 'backup.repositories: a cluster has at most one volume; remove the others'
                  rule: self.repositories.filter(it, has(it.volume) && has(it.volume.size)).size() <= 1
                - message: 'backup.restoreDrill: needs a repository that this cluster makes backups in, without readOnly'
                  rule: '!has(self.restoreDrill) || self.repositories.exists(it, !has(it.readOnly) || !it.readOnly)'
              bootstrap:
                default:
                  init:
                    dataChecksums: true
                    database: app
                    encoding: UTF8
                    locale: C.UTF-8
                    owner: app
                    walSegmentSize: 4Mi
                description: |-
                  How the first primary is created. Once there is data, only `restore` and `init.sql` can be changed, which
                  changes no data.
                properties:
                  import:
                    description: |-
                      Copies databases and roles from a running PostgreSQL server, of version 12 up to the cluster's. The copy
                      shows one moment, so applications must stop writing first. Existing data and an optional restore take
                      precedence.
                    properties:
                      acceptMissingWrites:
                        description: |-
                          Opens the copy although the source was written to during the import, as in a rehearsal. Setting it does
                          not begin a new attempt.
                        type: boolean
                      databases:
                        description: The databases to copy. One of them must become `init.database`, which is the only one by default.
                        items:
                          description: One database of the source.
                          properties:
                            as:
                              description: Name of the copy, if it differs. The database `postgres` needs one.
                              maxLength: 63
                              minLength: 1
                              pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                              type: string
                            name:
                              description: Name of the database on the source.
                              maxLength: 63
                              minLength: 1
                              type: string
                          required:
                          - name
                          type: object
                          x-kubernetes-validations:
                          - message: 'bootstrap.import.databases: the cluster has its own postgres, template0 and template1; give the copy another name, for example {name: postgres, as: app}'
                            rule: '!((has(self.__as__) ? self.__as__ : self.name) in [''postgres'', ''template0'', ''template1''])'
                        maxItems: 64
                        type: array
                        x-kubernetes-validations:
                        - message: 'bootstrap.import.databases: a database is listed twice; remove one entry'
                          rule: self.all(one, self.exists_one(other, other.name == one.name))
                        - message: 'bootstrap.import.databases: two databases would get the same name; write another name in as'
                          rule: 'self.all(one, !has(one.__as__) || self.exists_one(other, (has(other.__as__) ? other.__as__ : other.name) == one.__as__))'
                      excludeExtensions:
                        description: Extensions to leave out in every database, by their exact names. Needs `spec.version` 17 or later.
                        items:
                          maxLength: 63
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      excludeSchemas:
                        description: Schemas to leave out in every database, by their exact names.
                        items:
                          maxLength: 63
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      host:
                        description: Host name or IP address of the source. It must not be a connection pooler.
                        maxLength: 253
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.import.host: write one host name or IP address, such as shop.example.com, without a scheme, port or brackets; the other parts of a URL go into port, user, passwordSecret and databases'
                          rule: self.matches('^([A-Za-z0-9_][A-Za-z0-9_.-]*|[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*)$')
                      jobs:
                        default: 4
                        description: How many large tables are copied at once, and how many indexes are built at once.
                        format: int32
                        maximum: 32.0
                        minimum: 1.0
                        type: integer
                      passwordSecret:
                        description: The Secret and its key with the password of `user`. Leave it out if the source asks for none.
                        properties:
                          key:
                            description: Key within the object.
                            maxLength: 253
                            minLength: 1
                            type: string
                          name:
                            description: Name of the object.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - key
                        - name
                        type: object
                      port:
                        default: 5432
                        description: Port of the source.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        type: integer
                      sslMode:
                        default: verify-full
                        description: How the connections are protected, as with `sslmode` of libpq.
                        enum:
                        - verify-full
                        - verify-ca
                        - require
                        - disable
                        type: string
                      tlsSecret:
                        description: |-
                          Name of a Secret with the source's CA in `ca.crt`, and optionally a client certificate
                          in `tls.crt` and `tls.key`. Without it, `verify-full` trusts the image's CAs, or the
                          public ones if it has none. With `ca.crt`,
                          `require` verifies as `verify-ca` does.
                        maxLength: 253
                        minLength: 1
                        type: string
                      trustRoles:
                        description: |-
                          Roles of the source whose functions and constraints may run as superuser during the copy. Such code of
                          other roles is an obstacle, unless they are superusers or `postgres`.
                        items:
                          maxLength: 63
                          minLength: 1
                          type: string
                        maxItems: 256
                        type: array
                      user:
                        description: The role that reads the source. It needs to read all tables, but need not be a superuser.
                        maxLength: 63
                        minLength: 1
                        type: string
                    required:
                    - host
                    - user
                    type: object
                    x-kubernetes-validations:
                    - message: 'bootstrap.import.sslMode: verify-ca needs the source''s certificate authority; name a Secret with ca.crt in tlsSecret'
                      rule: self.sslMode != 'verify-ca' || has(self.tlsSecret)
                    - message: 'bootstrap.import.tlsSecret: has no effect with sslMode: disable; remove one of them'
                      rule: self.sslMode != 'disable' || !has(self.tlsSecret)
                  init:
                    default:
                      dataChecksums: true
                      database: app
                      encoding: UTF8
                      locale: C.UTF-8
                      owner: app
                      walSegmentSize: 4Mi
                    description: Creates an empty database.
                    properties:
                      builtinLocale:
                        description: |-
                          Locale of the databases for the provider `builtin`: `C`, `C.UTF-8` or, from version 18,
                          `PG_UNICODE_FAST`. Defaults to `locale`.
                        maxLength: 64
                        minLength: 1
                        pattern: ^[A-Za-z0-9_.-]+$
                        type: string
                      dataChecksums:
                        default: true
                        description: Whether pages carry checksums.
                        type: boolean
                      database:
                        default: app
                        description: Name of the application's database. May be `postgres`, the database that most tools use by default.
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.init.database: template0 and template1 belong to PostgreSQL; write for example app'
                          rule: '!(self in [''template0'', ''template1''])'
                      encoding:
                        default: UTF8
                        description: Encoding of the databases.
                        maxLength: 32
                        minLength: 1
                        pattern: ^[A-Za-z0-9_-]+$
                        type: string
                      icuLocale:
                        description: |-
                          Locale of the databases for the provider `icu`, such as `en-US` or `de-DE-u-co-phonebk`. PostgreSQL 15
                          requires this field for `icu`. With later versions, it defaults to the value of `locale`.
                        maxLength: 128
                        minLength: 1
                        pattern: ^[A-Za-z0-9_@=;-]+$
                        type: string
                      locale:
                        default: C.UTF-8
                        description: Locale of the databases; must exist in the image.
                        maxLength: 64
                        minLength: 1
                        pattern: ^[A-Za-z0-9_.@-]+$
                        type: string
                      localeProvider:
                        description: |-
                          The provider of collations: the image's C library (`libc`, the default), ICU (`icu`), or PostgreSQL itself
                          (`builtin`, from version 17).
                        enum:
                        - libc
                        - icu
                        - builtin
                        type: string
                      owner:
                        default: app
                        description: Role that owns the database. The role's password is in the Secret `<cluster>-app`.
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.init.owner: postgres, public, none and names that begin with pg_ or matriarch are reserved; write for example app'
                          rule: self != 'postgres' && self != 'public' && self != 'none' && !self.startsWith('pg_') && !self.startsWith('matriarch')
                      sql:
                        description: |-
                          SQL files that run once, in this order, as superuser in the application's database, before clients can
                          connect. If a statement fails, the cluster is not created until the file is corrected.
                        items:
                          description: SQL, either in a ConfigMap or Secret of the cluster's namespace, or in this manifest.
                          properties:
                            configMap:
                              description: Reads the file from a ConfigMap.
                              properties:
                                key:
                                  description: Key within the object.
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                name:
                                  description: Name of the object.
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                            secret:
                              description: Reads the file from a Secret, for example because it contains passwords.
                              properties:
                                key:
                                  description: Key within the object.
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                                name:
                                  description: Name of the object.
                                  maxLength: 253
                                  minLength: 1
                                  type: string
                              required:
                              - key
                              - name
                              type: object
                            text:
                              description: The SQL itself. Whoever can read the PostgresCluster sees it, so put passwords into a `secret`.
                              maxLength: 8192
                              minLength: 1
                              type: string
                          type: object
                          x-kubernetes-validations:
                          - message: 'bootstrap.init.sql: each file needs one of configMap, secret and text; write for example configMap: {name: pg-init, key: schema.sql}'
                            rule: '(has(self.configMap) ? 1 : 0) + (has(self.secret) ? 1 : 0) + (has(self.text) ? 1 : 0) == 1'
                        maxItems: 32
                        type: array
                      walSegmentSize:
                        default: 4Mi
                        description: |-
                          Size of WAL segments: a power of two from 1Mi to 32Mi. During a failover, the new primary copies the
                          last segment to its new timeline, and the standbys fetch that segment. Clients wait meanwhile, so
                          larger segments prolong a failover. Smaller segments mean more files.
                        maxLength: 24
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.init.walSegmentSize: a power of two from 1Mi to 32Mi; write for example 16Mi'
                          rule: self in ['1Mi', '2Mi', '4Mi', '8Mi', '16Mi', '32Mi']
                    type: object
                    x-kubernetes-validations:
                    - message: 'bootstrap.init.icuLocale: needs localeProvider: icu'
                      rule: '!has(self.icuLocale) || (has(self.localeProvider) && self.localeProvider == ''icu'')'
                    - message: 'bootstrap.init.builtinLocale: needs localeProvider: builtin'
                      rule: '!has(self.builtinLocale) || (has(self.localeProvider) && self.localeProvider == ''builtin'')'
                  restore:
                    description: |-
                      Restores the data of another cluster from its backups. If data is restored, `init` only provides the
                      role name and the database name for the Secret `<cluster>-app`. So `init.sql` needs `optional`.
                    properties:
                      allowMissingDatabase:
                        description: |-
                          Accepts restored data that lacks the database or the owner of `bootstrap.init`, because they were
                          dropped on purpose in the original. The application's Secret does not work then.
                        type: boolean
                      backup:
                        description: |-
                          The backup to start from: the name of a PostgresBackup in this namespace, or a name in the repository
                          such as `20261224-150150F`. Defaults to the last backup before the target.
                        maxLength: 63
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.restore.backup: write the name of a PostgresBackup, or its status.backup.name, such as 20261224-150150F'
                          rule: self.matches('^([0-9]{8}-[0-9]{6}F(_[0-9]{8}-[0-9]{6}[DI])?|[a-z0-9]([-.a-z0-9]*[a-z0-9])?)$')
                      checks:
                        description: |-
                          Queries that must succeed before clients can connect, such as `select count(*) > 0 from orders`. Each
                          query must return one row whose first column is true. The queries run in the application's database,
                          as the database owner, in a read-only transaction.
                        items:
                          maxLength: 4096
                          minLength: 1
                          type: string
                        maxItems: 32
                        type: array
                      cluster:
                        description: |-
                          The PostgresCluster in this namespace whose backups are restored. The repositories are taken from that
                          cluster's spec.
                        maxLength: 40
                        minLength: 1
                        pattern: ^[a-z][-a-z0-9]*$
                        type: string
                      clusterUid:
                        description: |-
                          The `status.backup.clusterUid` of the cluster to restore. This UID is also the name of that cluster's
                          directory in the repository. Optional if the repository holds only one cluster.
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9-]+$
                        type: string
                      optional:
                        description: |-
                          Restores the newest backups that a cluster of this name and namespace has made in `repository`. If the
                          store answers that there are none, creates an empty database as `init` says. So one manifest serves both
                          the first day and a recovery. In case of doubt the cluster waits, and the condition `Ready` says why.
                        type: boolean
                      processes:
                        description: |-
                          How many processes copy the backup. Defaults to all processors, at most eight, and one for each 128Mi of a
                          memory limit.
                        maximum: 32.0
                        minimum: 1.0
                        type: integer
                      rehearsal:
                        description: |-
                          The `status.restored.proof` of an earlier restore with the same source and target. This one then takes the same
                          backup to the same position, and does not verify it again. Any other proof is ignored. `restore --in-place` sets it.
                        properties:
                          backup:
                            description: The backup's name in the repository.
                            maxLength: 63
                            type: string
                          lsn:
                            description: Where the data ends in the write-ahead log.
                            maxLength: 17
                            type: string
                          request:
                            description: A digest of the source, the target and the image's collation libraries.
                            maxLength: 64
                            type: string
                          timeline:
                            description: The timeline that was followed.
                            minimum: 1.0
                            type: integer
                        required:
                        - backup
                        - lsn
                        - request
                        - timeline
                        type: object
                      repository:
                        description: |-
                          Name of the repository. With `cluster`, it is one of that cluster's repositories, by default the
                          first. Without `cluster`, `spec.backup.repositories` must list it with its `encryptionSecret`.
                        maxLength: 63
                        minLength: 1
                        type: string
                      repositoryAsOf:
                        description: |-
                          Reads the repository as it was at this time, such as `2026-12-24T15:30:00Z`, so that backups which were
                          deleted later can be restored. Needs a bucket that keeps versions.
                        maxLength: 64
                        type: string
                        x-kubernetes-validations:
                        - message: 'bootstrap.restore.repositoryAsOf: write a date, a time with seconds and the offset from UTC, such as 2026-12-24 16:30:00+01 or 2026-12-24T15:30:00Z'
                          rule: self.matches('^[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ]([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.,][0-9]{1,9})?([Zz]|[-+]([01][0-9]|2[0-3])(:?[0-5][0-9])?)$') && timestamp(self.substring(0, 10) + 'T00:00:00Z') < timestamp('9999-01-01T00:00:00Z')
                      skipVerification:
                        description: Skips the verification of checksums, tables and indexes, to save time or to rescue a damaged database.
                        type: boolean
                      target:
                        description: Where recovery stops. Defaults to the end of the WAL archive.
                        properties:
                          exclusive:
                            description: Stops recovery just before the target, so that the transaction at `time`, `lsn` or `xid` is not kept.
                            type: boolean
                          immediate:
                            description: Stops recovery as soon as the restored data is consistent.
                            type: boolean
                          lsn:
                            description: The last position of the write-ahead log that is kept, such as `0/5000060`.
                            maxLength: 17
                            pattern: ^[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}$
                            type: string
                          name:
                            description: The name that `pg_create_restore_point()` was called with.
                            maxLength: 63
                            minLength: 1
                            type: string
                          time:
                            description: |-
                              Keeps the commits up to this time. Must include a time zone, as in `2026-12-24T15:30:00Z` or, as psql
                              prints it, `2026-12-24 16:30:00.123456+01`.
                            maxLength: 64
                            type: string
                            x-kubernetes-validations:
                            - message: 'bootstrap.restore.target.time: write a date, a time with seconds and the offset from UTC, such as 2026-12-24 16:30:00+01 or 2026-12-24T15:30:00Z'
                              rule: self.matches('^[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ]([01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]([.,][0-9]{1,9})?([Zz]|[-+]([01][0-9]|2[0-3])(:?[0-5][0-9])?)$') && timestamp(self.substring(0, 10) + 'T00:00:00Z') < timestamp('9999-01-01T00:00:00Z')
                          timeline:
                            description: |-
                              The timeline to follow. Defaults to the timeline on which the source cluster continued. Choose an
                              earlier timeline to recover transactions that were left behind by a failover or a restore.
                            minimum: 1.0
                            type: integer
                          xid:
                            description: |-
                              The last transaction that is kept, as returned by `pg_current_xact_id()`. Transactions that committed
                              before it are kept, too.
                            maxLength: 20
                            pattern: ^[0-9]+$
                            type: string
                        type: object
                        x-kubernetes-validations:
                        - message: 'bootstrap.restore.target: time, lsn, xid, name and immediate exclude each other; keep one'
                          rule: '[has(self.time), has(self.lsn), has(self.xid), has(self.name), has(self.immediate) && self.immediate].filter(it, it).size() <= 1'
                    type: object
                    x-kubernetes-validations:
                    - message: 'bootstrap.restore.optional: restores the newest data of this cluster, so it excludes target, backup, clusterUid and cluster; remove them, or remove optional'
                      rule: '!has(self.optional) || !self.optional || !(has(self.target) || has(self.backup) || has(self.clusterUid) || has(self.cluster))'
                    - message: 'bootstrap.restore.optional: restores the newest data of this cluster, so it excludes repositoryAsOf; remove one of them'
                      rule: '!has(self.optional) || !self.optional || !has(self.repositoryAsOf)'
                type: object
                x-kubernetes-validations:
                - message: 'bootstrap.import: excludes bootstrap.restore, unless that has optional: true; remove one of them'
                  rule: '!has(self.__import__) || !has(self.restore) || (has(self.restore.optional) && self.restore.optional)'
                - message: 'bootstrap.init.database: an import cannot fill the cluster''s own database postgres; write for example app, and in bootstrap.import databases: [{name: postgres, as: app}]'
                  rule: '!has(self.__import__) || self.init.database != ''postgres'''
                - message: 'bootstrap.import.databases: none becomes bootstrap.init.database (app by default), so the application''s Secret would name an empty database; write one of their names in init.database, or rename one with as'
                  rule: '!has(self.__import__) || !has(self.__import__.databases) || self.__import__.databases.size() == 0 || self.__import__.databases.exists(it, (has(it.__as__) ? it.__as__ : it.name) == self.init.database)'
              commonMetadata:
                description: |-
                  Labels and annotations for all objects of the cluster, including pods and PVCs. A change
                  replaces no pod.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: Annotations of all objects.
                    maxProperties: 64
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: Labels of all objects.
                    maxProperties: 64
                    type: object
                type: object
              databaseAllowances:
                description: Lets namespaces in `databaseNamespaces` have extensions that only a superuser can create.
                items:
                  description: What another namespace's resources may do beyond the usual.
                  properties:
                    extensions:
                      description: Untrusted extensions that its PostgresDatabases may list or require. Removing one drops nothing.
                      items:
                        maxLength: 63
                        minLength: 1
                        pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                        type: string
                      maxItems: 16
                      type: array
                    namespace:
                      description: A namespace in `spec.databaseNamespaces`.
                      maxLength: 63
                      minLength: 1
                      type: string
                  required:
                  - extensions
                  - namespace
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - namespace
                x-kubernetes-list-type: map
              databaseAssignments:
                description: |-
                  Gives roles and databases to a namespace that cannot take them by itself: those that were made by SQL,
                  that belong to another namespace, or whose namespace is not known. The first entry with a name counts.
                items:
                  description: |-
                    Names of roles and databases that only one namespace may use. Its resources take over what exists under
                    these names, whomever it has belonged to.
                  properties:
                    databases:
                      description: Names of databases in PostgreSQL.
                      items:
                        maxLength: 63
                        minLength: 1
                        type: string
                      maxItems: 256
                      type: array
                    namespace:
                      description: The cluster's own namespace, or one in `spec.databaseNamespaces`.
                      maxLength: 63
                      minLength: 1
                      type: string
                    roles:
                      description: Names of roles in PostgreSQL.
                      items:
                        maxLength: 63
                        minLength: 1
                        type: string
                      maxItems: 256
                      type: array
                  required:
                  - namespace
                  type: object
                maxItems: 65
                type: array
                x-kubernetes-list-map-keys:
                - namespace
                x-kubernetes-list-type: map
              databaseNamespaces:
                description: |-
                  Other namespaces whose PostgresRoles and PostgresDatabases may refer to this cluster. The cluster's
                  own namespace is always allowed.
                items:
                  maxLength: 63
                  minLength: 1
                  type: string
                maxItems: 64
                type: array
              deletionPolicy:
                default: Retain
                description: Selects what happens to the volumes when this object is deleted.
                enum:
                - Retain
                - Delete
                type: string
              durability:
                default:
                  acks: 1
                  maxLag: 16Mi
                  mode: quorum
                description: How many copies of a write must exist before it is acknowledged.
                properties:
                  acks:
                    default: 1
                    description: How many standbys must have a write on disk before it is acknowledged.
                    format: int32
                    maximum: 15.0
                    minimum: 1.0
                    type: integer
                  acrossZones:
                    description: |-
                      In mode `quorum`: a write waits for so many standbys that one of them is outside the primary's zone,
                      even if that is more than `acks`. The cluster can then fail over when that zone is lost. While no
                      standby is in another zone, or a member's zone is unknown, only `acks` applies. Off when left out.
                    type: boolean
                  maxLag:
                    default: 16Mi
                    description: 'In mode `async`: how far a standby may lag behind the primary and still take over.'
                    maxLength: 24
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'durability.maxLag: write a size such as 16Mi'
                      rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('0'))
                  mode:
                    default: quorum
                    description: |-
                      With `quorum`, a failover loses no acknowledged write. With `async`, it may lose up to `maxLag` of the
                      WAL that the old primary had reported to the other members. WAL that it had not reported yet may be
                      lost as well.
                    enum:
                    - quorum
                    - async
                    type: string
                  whenShort:
                    description: |-
                      Decides whether writes wait (`block`) or `continue` while fewer than `acks` standbys are available, and
                      whether an election waits without a limit for a member that may have later commits. `block` when left
                      out. It must be written if the loss of one standby would stop writes, as with two members.
                    enum:
                    - continue
                    - block
                    type: string
                type: object
              failover:
                default:
                  detection: 2s
                  fence: 3s
                  shrinkAfter: 5s
                description: When the cluster fails over, and which standby it prefers.
                properties:
                  detection:
                    default: 2s
                    description: How long the leader must be silent before the standbys elect a new one.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'failover.detection: write a duration from 500ms to 60s, such as 2s'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('500ms') && duration(self) <= duration('60s')
                  fence:
                    default: 3s
                    description: |-
                      How long a leader may keep serving while it hears from neither enough standbys nor the API server.
                      In mode `async`, the leader's lease sets this limit instead.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'failover.fence: write a duration from 1s to 60s, such as 3s'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1s') && duration(self) <= duration('60s')
                  priorities:
                    additionalProperties:
                      format: int32
                      maximum: 1000.0
                      minimum: -1000.0
                      type: integer
                    description: |-
                      Priorities by pod name, for choosing among standbys that are equally fit to become leader. The highest
                      number wins; unlisted pods have priority 0. Ready copies of logical slots count before the priority.
                    maxProperties: 64
                    type: object
                  replaceAfter:
                    description: |-
                      How long a member's pod may be unschedulable before the operator abandons the member's volume and
                      clones the member on another node. When left out, there is no time limit. With or without a limit, the
                      operator does not wait if the member's Node is gone or has the taint
                      `node.kubernetes.io/out-of-service`. A volume is never abandoned while its data may be needed.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'failover.replaceAfter: write a duration from 1m to 720h, such as 30m; leave it out for never'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1m') && duration(self) <= duration('720h')
                  shrinkAfter:
                    default: 5s
                    description: |-
                      How long writes wait for missing standbys before the primary continues without them. It keeps at
                      least `durability.acks` of them, unless `durability.whenShort` is `continue`.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'failover.shrinkAfter: write a duration from 1s to 10m, such as 5s'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1s') && duration(self) <= duration('10m')
                  volumeTimeout:
                    description: |-
                      How long a member's volume may complete no write before it counts as stalled. A leader with a stalled
                      volume is replaced. 20s when left out; 0s means never.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'failover.volumeTimeout: write a duration from 10s to 24h, such as 20s, or 0s for never'
                      rule: self == '0s' || (self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('10s') && duration(self) <= duration('24h'))
                type: object
                x-kubernetes-validations:
                - message: 'failover.shrinkAfter: must be longer than failover.detection, else the primary gives up standbys before an election could end'
                  rule: '!(self.shrinkAfter.matches(''^([0-9]{1,7}(ms|s|m|h)){1,4}$'') && self.detection.matches(''^([0-9]{1,7}(ms|s|m|h)){1,4}$'')) || duration(self.shrinkAfter) > duration(self.detection)'
              image:
                description: |-
                  Image of PostgreSQL. It needs nothing of Matriarch, but the official images are untested. When left
                  out, the operator uses its default image for `version` and rolls out new minor versions according to
                  `spec.update`.
                maxLength: 512
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: 'image: write an image reference such as registry.example/postgres:17.6'
                  rule: self.matches('^[a-z0-9][A-Za-z0-9._/:@-]*$')
              imagePullPolicy:
                default: IfNotPresent
                description: When the kubelet pulls the image.
                enum:
                - Always
                - IfNotPresent
                - Never
                type: string
              instances:
                default: 3
                description: Number of members, the primary included. 0 stops the cluster and keeps its data.
                format: int32
                maximum: 16.0
                minimum: 0.0
                type: integer
              logicalReplication:
                description: |-
                  Lets consumers read changes through logical slots, and keeps those slots through a failover.
                  Needs the mode `quorum`.
                properties:
                  enabled:
                    description: |-
                      Whether members run with `wal_level = logical`. A change restarts them. Switching off takes effect when
                      the last logical slot is dropped.
                    type: boolean
                required:
                - enabled
                type: object
              monitoring:
                description: Metrics of your own, beside PostgreSQL's statistics that every member exports.
                properties:
                  queries:
                    description: The ConfigMaps that hold queries in the format of `postgres_exporter`. A change restarts nothing.
                    items:
                      description: A ConfigMap with queries, in the cluster's namespace.
                      properties:
                        key:
                          description: The key that holds the queries. When left out, all keys are read.
                          maxLength: 253
                          minLength: 1
                          type: string
                        name:
                          description: Name of the ConfigMap.
                          maxLength: 253
                          minLength: 1
                          pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 8
                    type: array
                type: object
              networkPolicy:
                default:
                  enabled: true
                description: The NetworkPolicy that restricts connections to members.
                properties:
                  enabled:
                    default: true
                    description: |-
                      Whether to create the policy. It admits only members and the operator to the agents' port 8009. If
                      standbys make backups, the same holds for pgBackRest's port 8010. With `spec.proxy`, only proxies reach
                      port 8011. Only members reach the liveness port 8007, and all other ports stay open. The policy is not
                      created while another NetworkPolicy selects the members.
                    type: boolean
                type: object
              paused:
                default: false
                description: Stops the operator from changing the cluster. Elections and renewals of certificates continue.
                type: boolean
              podTemplate:
                description: A pod template that is merged over the generated one. It can add or replace values, not remove them.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              pools:
                description: 'More members with special tasks: reporting members, spares and delayed standbys. `instances` does not count them.'
                items:
                  description: A group of members with a special task. It has its own StatefulSet, `<cluster>--<name>`.
                  properties:
                    delay:
                      description: How far the members stay behind the primary. Required for the role `delayed`, and only allowed there.
                      maxLength: 32
                      minLength: 2
                      type: string
                      x-kubernetes-validations:
                      - message: 'pools.delay: write a duration from 1m to 168h, such as 1h'
                        rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1m') && duration(self) <= duration('168h')
                    instances:
                      default: 1
                      description: Number of members. 0 stops the pool and keeps its volumes.
                      format: int32
                      maximum: 8.0
                      minimum: 0.0
                      type: integer
                    name:
                      description: Name of the pool, which becomes part of the names of its pods.
                      maxLength: 63
                      type: string
                      x-kubernetes-validations:
                      - message: 'pools.name: write up to 10 lower-case letters and digits, beginning with a letter, such as reporting; default is the pool of spec.instances'
                        rule: self.matches('^[a-z][a-z0-9]{0,9}$') && self != 'default'
                    parameters:
                      additionalProperties:
                        maxItems: 0
                        maxLength: 1024
                        maxProperties: 0
                        minItems: 1
                        minProperties: 1
                        pattern: ^[^\x00-\x1f]*$
                        x-kubernetes-preserve-unknown-fields: true
                      description: Parameters that replace or add to `spec.postgres.parameters`. Not allowed for spares, which can lead.
                      maxProperties: 256
                      type: object
                    resources:
                      description: Replaces `spec.resources` for these members.
                      properties:
                        limits:
                          additionalProperties:
                            maxItems: 0
                            maxLength: 24
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                            x-kubernetes-preserve-unknown-fields: true
                          description: Limits that the kernel enforces. Exceeding the memory limit kills the whole container.
                          maxProperties: 16
                          type: object
                        requests:
                          additionalProperties:
                            maxItems: 0
                            maxLength: 24
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                            x-kubernetes-preserve-unknown-fields: true
                          description: Resources that the scheduler reserves for the container.
                          maxProperties: 16
                          type: object
                      type: object
                    role:
                      description: The task of the members. It cannot be changed.
                      enum:
                      - reporting
                      - spare
                      - delayed
                      type: string
                    scheduling:
                      description: Replaces `spec.scheduling` for these members.
                      properties:
                        affinity:
                          description: |-
                            Node affinity, pod affinity and pod anti-affinity of the pods. A `podAntiAffinity` replaces the default
                            one, which prefers different nodes.
                          properties:
                            nodeAffinity:
                              properties:
                                preferredDuringSchedulingIgnoredDuringExecution:
                                  items:
                                    properties:
                                      preference:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchFields:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                        type: object
                                      weight:
                                        format: int32
                                        type: integer
                                    required:
                                    - preference
                                    - weight
                                    type: object
                                  maxItems: 64
                                  type: array
                                requiredDuringSchedulingIgnoredDuringExecution:
                                  properties:
                                    nodeSelectorTerms:
                                      items:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchFields:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                        type: object
                                      maxItems: 64
                                      type: array
                                  required:
                                  - nodeSelectorTerms
                                  type: object
                              type: object
                            podAffinity:
                              properties:
                                preferredDuringSchedulingIgnoredDuringExecution:
                                  items:
                                    properties:
                                      podAffinityTerm:
                                        properties:
                                          labelSelector:
                                            properties:
                                              matchExpressions:
                                                items:
                                                  properties:
                                                    key:
                                                      maxLength: 1024
                                                      type: string
                                                    operator:
                                                      maxLength: 1024
                                                      type: string
                                                    values:
                                                      items:
                                                        maxLength: 1024
                                                        type: string
                                                      maxItems: 64
                                                      type: array
                                                  required:
                                                  - key
                                                  - operator
                                                  type: object
                                                maxItems: 64
                                                type: array
                                              matchLabels:
                                                additionalProperties:
                                                  maxLength: 1024
                                                  type: string
                                                maxProperties: 64
                                                type: object
                                            type: object
                                          matchLabelKeys:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          mismatchLabelKeys:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          namespaceSelector:
                                            properties:
                                              matchExpressions:
                                                items:
                                                  properties:
                                                    key:
                                                      maxLength: 1024
                                                      type: string
                                                    operator:
                                                      maxLength: 1024
                                                      type: string
                                                    values:
                                                      items:
                                                        maxLength: 1024
                                                        type: string
                                                      maxItems: 64
                                                      type: array
                                                  required:
                                                  - key
                                                  - operator
                                                  type: object
                                                maxItems: 64
                                                type: array
                                              matchLabels:
                                                additionalProperties:
                                                  maxLength: 1024
                                                  type: string
                                                maxProperties: 64
                                                type: object
                                            type: object
                                          namespaces:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          topologyKey:
                                            maxLength: 1024
                                            type: string
                                        required:
                                        - topologyKey
                                        type: object
                                      weight:
                                        format: int32
                                        type: integer
                                    required:
                                    - podAffinityTerm
                                    - weight
                                    type: object
                                  maxItems: 64
                                  type: array
                                requiredDuringSchedulingIgnoredDuringExecution:
                                  items:
                                    properties:
                                      labelSelector:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchLabels:
                                            additionalProperties:
                                              maxLength: 1024
                                              type: string
                                            maxProperties: 64
                                            type: object
                                        type: object
                                      matchLabelKeys:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      mismatchLabelKeys:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      namespaceSelector:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchLabels:
                                            additionalProperties:
                                              maxLength: 1024
                                              type: string
                                            maxProperties: 64
                                            type: object
                                        type: object
                                      namespaces:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      topologyKey:
                                        maxLength: 1024
                                        type: string
                                    required:
                                    - topologyKey
                                    type: object
                                  maxItems: 64
                                  type: array
                              type: object
                            podAntiAffinity:
                              properties:
                                preferredDuringSchedulingIgnoredDuringExecution:
                                  items:
                                    properties:
                                      podAffinityTerm:
                                        properties:
                                          labelSelector:
                                            properties:
                                              matchExpressions:
                                                items:
                                                  properties:
                                                    key:
                                                      maxLength: 1024
                                                      type: string
                                                    operator:
                                                      maxLength: 1024
                                                      type: string
                                                    values:
                                                      items:
                                                        maxLength: 1024
                                                        type: string
                                                      maxItems: 64
                                                      type: array
                                                  required:
                                                  - key
                                                  - operator
                                                  type: object
                                                maxItems: 64
                                                type: array
                                              matchLabels:
                                                additionalProperties:
                                                  maxLength: 1024
                                                  type: string
                                                maxProperties: 64
                                                type: object
                                            type: object
                                          matchLabelKeys:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          mismatchLabelKeys:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          namespaceSelector:
                                            properties:
                                              matchExpressions:
                                                items:
                                                  properties:
                                                    key:
                                                      maxLength: 1024
                                                      type: string
                                                    operator:
                                                      maxLength: 1024
                                                      type: string
                                                    values:
                                                      items:
                                                        maxLength: 1024
                                                        type: string
                                                      maxItems: 64
                                                      type: array
                                                  required:
                                                  - key
                                                  - operator
                                                  type: object
                                                maxItems: 64
                                                type: array
                                              matchLabels:
                                                additionalProperties:
                                                  maxLength: 1024
                                                  type: string
                                                maxProperties: 64
                                                type: object
                                            type: object
                                          namespaces:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                          topologyKey:
                                            maxLength: 1024
                                            type: string
                                        required:
                                        - topologyKey
                                        type: object
                                      weight:
                                        format: int32
                                        type: integer
                                    required:
                                    - podAffinityTerm
                                    - weight
                                    type: object
                                  maxItems: 64
                                  type: array
                                requiredDuringSchedulingIgnoredDuringExecution:
                                  items:
                                    properties:
                                      labelSelector:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchLabels:
                                            additionalProperties:
                                              maxLength: 1024
                                              type: string
                                            maxProperties: 64
                                            type: object
                                        type: object
                                      matchLabelKeys:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      mismatchLabelKeys:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      namespaceSelector:
                                        properties:
                                          matchExpressions:
                                            items:
                                              properties:
                                                key:
                                                  maxLength: 1024
                                                  type: string
                                                operator:
                                                  maxLength: 1024
                                                  type: string
                                                values:
                                                  items:
                                                    maxLength: 1024
                                                    type: string
                                                  maxItems: 64
                                                  type: array
                                              required:
                                              - key
                                              - operator
                                              type: object
                                            maxItems: 64
                                            type: array
                                          matchLabels:
                                            additionalProperties:
                                              maxLength: 1024
                                              type: string
                                            maxProperties: 64
                                            type: object
                                        type: object
                                      namespaces:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                      topologyKey:
                                        maxLength: 1024
                                        type: string
                                    required:
                                    - topologyKey
                                    type: object
                                  maxItems: 64
                                  type: array
                              type: object
                          type: object
                        nodeSelector:
                          additionalProperties:
                            maxLength: 1024
                            type: string
                          description: Labels that a node must have.
                          maxProperties: 64
                          type: object
                        priorityClassName:
                          description: Priority class of the pods.
                          maxLength: 253
                          minLength: 1
                          type: string
                        tolerations:
                          description: Taints that the pods tolerate.
                          items:
                            properties:
                              effect:
                                maxLength: 1024
                                type: string
                              key:
                                maxLength: 1024
                                type: string
                              operator:
                                maxLength: 1024
                                type: string
                              tolerationSeconds:
                                format: int64
                                type: integer
                              value:
                                maxLength: 1024
                                type: string
                            type: object
                          maxItems: 64
                          type: array
                        topologySpreadConstraints:
                          description: How the pods are spread. Replaces the default of spreading over nodes and zones.
                          items:
                            properties:
                              labelSelector:
                                properties:
                                  matchExpressions:
                                    items:
                                      properties:
                                        key:
                                          maxLength: 1024
                                          type: string
                                        operator:
                                          maxLength: 1024
                                          type: string
                                        values:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                      required:
                                      - key
                                      - operator
                                      type: object
                                    maxItems: 64
                                    type: array
                                  matchLabels:
                                    additionalProperties:
                                      maxLength: 1024
                                      type: string
                                    maxProperties: 64
                                    type: object
                                type: object
                              matchLabelKeys:
                                items:
                                  maxLength: 1024
                                  type: string
                                maxItems: 64
                                type: array
                              maxSkew:
                                format: int32
                                type: integer
                              minDomains:
                                format: int32
                                type: integer
                              nodeAffinityPolicy:
                                maxLength: 1024
                                type: string
                              nodeTaintsPolicy:
                                maxLength: 1024
                                type: string
                              topologyKey:
                                maxLength: 1024
                                type: string
                              whenUnsatisfiable:
                                maxLength: 1024
                                type: string
                            required:
                            - maxSkew
                            - topologyKey
                            - whenUnsatisfiable
                            type: object
                          maxItems: 64
                          type: array
                      type: object
                    storage:
                      description: |-
                        Replaces `spec.storage` for these members. The size must not be smaller. Without `storageClass` or
                        `autoGrow`, the cluster's is used. A changed class applies only to new volumes.
                      properties:
                        autoGrow:
                          description: Expands the volumes by half whenever one is 80 % full. The storage class must allow volume expansion.
                          properties:
                            limit:
                              description: The largest size that the operator asks for.
                              maxLength: 24
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: 'storage.autoGrow.limit: write a size of 256Mi or more, such as 200Gi'
                                rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('256Mi'))
                          required:
                          - limit
                          type: object
                        size:
                          description: |-
                            Size of each volume. Volumes grow if the storage class allows volume expansion. A smaller size takes
                            effect with `kubectl matriarch replace-volumes`. Until then, a new volume is as large as the largest one.
                          maxLength: 24
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: 'storage.size: write a size of 256Mi or more, such as 10Gi'
                            rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('256Mi'))
                        storageClass:
                          description: |-
                            Storage class of the volumes. When left out, the Kubernetes cluster's default storage class is used.
                            A change applies to new volumes; `kubectl matriarch replace-volumes` replaces the others.
                          maxLength: 253
                          minLength: 1
                          pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                          type: string
                      required:
                      - size
                      type: object
                      x-kubernetes-validations:
                      - message: 'storage.autoGrow.limit: is the size that volumes may grow to; write at least storage.size'
                        rule: '!has(self.autoGrow) || !isQuantity(self.size) || !isQuantity(self.autoGrow.limit) || !quantity(self.autoGrow.limit).isLessThan(quantity(self.size))'
                  required:
                  - name
                  - role
                  type: object
                  x-kubernetes-validations:
                  - message: 'pools.delay: a pool with role: delayed needs it; write for example delay: 1h'
                    rule: self.role != 'delayed' || has(self.delay)
                  - message: 'pools.delay: only a pool with role: delayed stays behind; remove it'
                    rule: self.role == 'delayed' || !has(self.delay)
                maxItems: 4
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              postgres:
                default: {}
                description: Settings of PostgreSQL.
                properties:
                  extensionImages:
                    description: |-
                      Images with extensions that PostgreSQL's image lacks. Needs PostgreSQL 18 and image volumes. A change replaces
                      all pods.
                    items:
                      description: An image with the files of extensions, which is mounted at `/extensions/<major>/<name>`.
                      properties:
                        image:
                          description: The image.
                          maxLength: 512
                          pattern: ^[a-z0-9][A-Za-z0-9._/:@-]*$
                          type: string
                        libraryPaths:
                          description: Directories in the image with libraries that the modules need. Those of PostgreSQL's image come first.
                          items:
                            maxLength: 128
                            pattern: ^[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*/?$
                            type: string
                          maxItems: 8
                          type: array
                        major:
                          description: The major version of PostgreSQL that the image is built for. Servers of other versions do not use it.
                          maximum: 19.0
                          minimum: 18.0
                          type: integer
                        modulePath:
                          description: The directory in the image with PostgreSQL's modules. Defaults to `lib`.
                          maxLength: 128
                          pattern: ^[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*/?$
                          type: string
                        name:
                          description: A name for this entry, of lower-case letters, digits and `-`.
                          maxLength: 40
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        sharePath:
                          description: The directory in the image that contains `extension/`. Defaults to `share`.
                          maxLength: 128
                          pattern: ^[A-Za-z0-9_][A-Za-z0-9_.+-]*(/[A-Za-z0-9_][A-Za-z0-9_.+-]*)*/?$
                          type: string
                      required:
                      - image
                      - major
                      - name
                      type: object
                    maxItems: 16
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    - major
                    x-kubernetes-list-type: map
                  hba:
                    description: |-
                      Lines of `pg_hba.conf`. They come after the operator's own lines and before the default line, which
                      accepts password logins over TLS from anywhere. The first matching line applies. References to other
                      files (`@file`) are refused. `local` lines are also refused, because the Unix socket is reserved for
                      the agent. An option can take its value from the Secret `hbaSecret`, as in
                      `ldapbindpasswd=$(bind-password)`.
                    items:
                      maxLength: 512
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                    x-kubernetes-validations:
                    - message: 'postgres.hba: each item is one line that begins with host, hostssl, hostnossl, hostgssenc or hostnogssenc, ends without a backslash and reads no @file, such as hostssl all all 10.0.0.0/8 scram-sha-256'
                      rule: self.all(line, line.matches('^(host|hostssl|hostnossl|hostgssenc|hostnogssenc)[ \\t][^\\x00-\\x08\\x0a-\\x1f]*$') && !line.matches('\\\\[ \\t]*$') && !line.matches('[ \\t,]"*@'))
                  hbaSecret:
                    description: The Secret whose values replace the `$(key)` placeholders in the options of `hba` lines.
                    properties:
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  minTlsVersion:
                    description: The oldest version of TLS that members and session proxies accept, in quotes. Defaults to `"1.2"`.
                    enum:
                    - '1.2'
                    - '1.3'
                    type: string
                  parameters:
                    additionalProperties:
                      maxItems: 0
                      maxLength: 1024
                      maxProperties: 0
                      minItems: 1
                      minProperties: 1
                      pattern: ^[^\x00-\x1f]*$
                      x-kubernetes-preserve-unknown-fields: true
                    description: Parameters of `postgresql.conf`, except those that the operator sets for failover, archiving, TLS and logs.
                    maxProperties: 256
                    type: object
                  sharedPreloadLibraries:
                    description: Libraries that are loaded at the start of the server.
                    items:
                      maxLength: 128
                      minLength: 1
                      pattern: ^[A-Za-z0-9_.$/-]+$
                      type: string
                    maxItems: 32
                    type: array
                  superuserLogin:
                    description: |-
                      Where the superuser `postgres` may log in from: `local` (only a member's own pod) or `network` (anywhere).
                      When left out, new clusters use `local`. Clusters that were created before this field existed keep
                      `network` and have the condition `SuperuserOverNetwork`.
                    enum:
                    - local
                    - network
                    type: string
                  tuning:
                    description: |-
                      `auto` derives the memory settings from each pod's memory, and allows more WAL between checkpoints. Defaults to
                      `none`.
                    enum:
                    - none
                    - auto
                    type: string
                type: object
              proxy:
                description: |-
                  Adds the Services `<cluster>-pgproxy` and `<cluster>-pgproxy-read`, whose sessions continue through switchovers and failovers. Write
                  `{}` for the defaults. Adding or removing this field leaves direct connections alone.
                properties:
                  default:
                    default: false
                    description: |-
                      Whether the ordinary keys in the Secrets of logins, such as `host` and `uri`, name the proxy too. Before
                      you remove the proxy, write false and restart the applications that have read these keys.
                    type: boolean
                  disposableTables:
                    description: |-
                      Unlogged tables whose rows the application can do without, such as those of a cache. A change of primary
                      empties every unlogged table, and ends the sessions that may have used one that is not named here.
                    items:
                      description: An unlogged table whose loss ends no session.
                      properties:
                        database:
                          description: The name of the database in PostgreSQL.
                          maxLength: 63
                          minLength: 1
                          type: string
                        schema:
                          description: The schema of the table.
                          maxLength: 63
                          minLength: 1
                          type: string
                        table:
                          description: |-
                            The name as the catalog has it, without quotes or patterns. It includes the table's partitions and the
                            sequences that it owns. It can also be that of an unlogged sequence.
                          maxLength: 63
                          minLength: 1
                          type: string
                      required:
                      - database
                      - schema
                      - table
                      type: object
                    maxItems: 64
                    type: array
                  gracePeriod:
                    description: |-
                      How long a terminating proxy serves its sessions, 5m when left out. It ends none in the first four fifths, so
                      applications that renew their connections sooner see no error. A node drain can wait this long.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'proxy.gracePeriod: write a duration from 10s to 24h, such as 5m'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('10s') && duration(self) <= duration('24h')
                  holdTimeout:
                    default: 30s
                    description: How long a login or a statement waits for a primary, or for a connection of its pool, before it fails.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'proxy.holdTimeout: write a duration from 1s to 10m, such as 30s'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1s') && duration(self) <= duration('10m')
                  maxPinned:
                    description: |-
                      With `mode: transaction`: how many connections of each pool do not count toward `poolSize`, because their
                      sessions keep them, as with `LISTEN` or an advisory lock. When left out, all count.
                    format: int32
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                  mode:
                    default: session
                    description: '`session`: each client has a server connection of its own. `transaction`: clients share pools of them.'
                    enum:
                    - session
                    - transaction
                    type: string
                  poolSize:
                    default: 20
                    description: |-
                      With `mode: transaction`: how many server connections each proxy may open for one database, role and set
                      of startup options.
                    format: int32
                    maximum: 10000.0
                    minimum: 1.0
                    type: integer
                  replicas:
                    default: 2
                    description: Number of proxies. Each uses at most one core.
                    format: int32
                    maximum: 32.0
                    minimum: 1.0
                    type: integer
                  resolveCommits:
                    default: true
                    description: |-
                      Whether the proxy finds out what has become of a commit whose primary was lost. That costs a round trip
                      to the primary for some commits. With false, such a commit gets the error 08007.
                    type: boolean
                  resources:
                    description: Resources of a proxy. When left out, it requests 100m of CPU and 64Mi of memory, and has no limits.
                    properties:
                      limits:
                        additionalProperties:
                          maxItems: 0
                          maxLength: 24
                          maxProperties: 0
                          minItems: 1
                          minProperties: 1
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-preserve-unknown-fields: true
                        description: Limits that the kernel enforces. Exceeding the memory limit kills the whole container.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          maxItems: 0
                          maxLength: 24
                          maxProperties: 0
                          minItems: 1
                          minProperties: 1
                          pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                          x-kubernetes-preserve-unknown-fields: true
                        description: Resources that the scheduler reserves for the container.
                        maxProperties: 16
                        type: object
                    type: object
                  scheduling:
                    description: |-
                      Where proxies may run. By default, they are spread over nodes and zones, and prefer nodes without
                      members. `spec.scheduling` does not apply to them.
                    properties:
                      affinity:
                        description: |-
                          Node affinity, pod affinity and pod anti-affinity of the pods. A `podAntiAffinity` replaces the default
                          one, which prefers different nodes.
                        properties:
                          nodeAffinity:
                            properties:
                              preferredDuringSchedulingIgnoredDuringExecution:
                                items:
                                  properties:
                                    preference:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchFields:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                      type: object
                                    weight:
                                      format: int32
                                      type: integer
                                  required:
                                  - preference
                                  - weight
                                  type: object
                                maxItems: 64
                                type: array
                              requiredDuringSchedulingIgnoredDuringExecution:
                                properties:
                                  nodeSelectorTerms:
                                    items:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchFields:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                      type: object
                                    maxItems: 64
                                    type: array
                                required:
                                - nodeSelectorTerms
                                type: object
                            type: object
                          podAffinity:
                            properties:
                              preferredDuringSchedulingIgnoredDuringExecution:
                                items:
                                  properties:
                                    podAffinityTerm:
                                      properties:
                                        labelSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    maxLength: 1024
                                                    type: string
                                                  operator:
                                                    maxLength: 1024
                                                    type: string
                                                  values:
                                                    items:
                                                      maxLength: 1024
                                                      type: string
                                                    maxItems: 64
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              maxItems: 64
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                maxLength: 1024
                                                type: string
                                              maxProperties: 64
                                              type: object
                                          type: object
                                        matchLabelKeys:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        mismatchLabelKeys:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        namespaceSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    maxLength: 1024
                                                    type: string
                                                  operator:
                                                    maxLength: 1024
                                                    type: string
                                                  values:
                                                    items:
                                                      maxLength: 1024
                                                      type: string
                                                    maxItems: 64
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              maxItems: 64
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                maxLength: 1024
                                                type: string
                                              maxProperties: 64
                                              type: object
                                          type: object
                                        namespaces:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        topologyKey:
                                          maxLength: 1024
                                          type: string
                                      required:
                                      - topologyKey
                                      type: object
                                    weight:
                                      format: int32
                                      type: integer
                                  required:
                                  - podAffinityTerm
                                  - weight
                                  type: object
                                maxItems: 64
                                type: array
                              requiredDuringSchedulingIgnoredDuringExecution:
                                items:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    topologyKey:
                                      maxLength: 1024
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                maxItems: 64
                                type: array
                            type: object
                          podAntiAffinity:
                            properties:
                              preferredDuringSchedulingIgnoredDuringExecution:
                                items:
                                  properties:
                                    podAffinityTerm:
                                      properties:
                                        labelSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    maxLength: 1024
                                                    type: string
                                                  operator:
                                                    maxLength: 1024
                                                    type: string
                                                  values:
                                                    items:
                                                      maxLength: 1024
                                                      type: string
                                                    maxItems: 64
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              maxItems: 64
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                maxLength: 1024
                                                type: string
                                              maxProperties: 64
                                              type: object
                                          type: object
                                        matchLabelKeys:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        mismatchLabelKeys:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        namespaceSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    maxLength: 1024
                                                    type: string
                                                  operator:
                                                    maxLength: 1024
                                                    type: string
                                                  values:
                                                    items:
                                                      maxLength: 1024
                                                      type: string
                                                    maxItems: 64
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              maxItems: 64
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                maxLength: 1024
                                                type: string
                                              maxProperties: 64
                                              type: object
                                          type: object
                                        namespaces:
                                          items:
                                            maxLength: 1024
                                            type: string
                                          maxItems: 64
                                          type: array
                                        topologyKey:
                                          maxLength: 1024
                                          type: string
                                      required:
                                      - topologyKey
                                      type: object
                                    weight:
                                      format: int32
                                      type: integer
                                  required:
                                  - podAffinityTerm
                                  - weight
                                  type: object
                                maxItems: 64
                                type: array
                              requiredDuringSchedulingIgnoredDuringExecution:
                                items:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    topologyKey:
                                      maxLength: 1024
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                maxItems: 64
                                type: array
                            type: object
                        type: object
                      nodeSelector:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Labels that a node must have.
                        maxProperties: 64
                        type: object
                      priorityClassName:
                        description: Priority class of the pods.
                        maxLength: 253
                        minLength: 1
                        type: string
                      tolerations:
                        description: Taints that the pods tolerate.
                        items:
                          properties:
                            effect:
                              maxLength: 1024
                              type: string
                            key:
                              maxLength: 1024
                              type: string
                            operator:
                              maxLength: 1024
                              type: string
                            tolerationSeconds:
                              format: int64
                              type: integer
                            value:
                              maxLength: 1024
                              type: string
                          type: object
                        maxItems: 64
                        type: array
                      topologySpreadConstraints:
                        description: How the pods are spread. Replaces the default of spreading over nodes and zones.
                        items:
                          properties:
                            labelSelector:
                              properties:
                                matchExpressions:
                                  items:
                                    properties:
                                      key:
                                        maxLength: 1024
                                        type: string
                                      operator:
                                        maxLength: 1024
                                        type: string
                                      values:
                                        items:
                                          maxLength: 1024
                                          type: string
                                        maxItems: 64
                                        type: array
                                    required:
                                    - key
                                    - operator
                                    type: object
                                  maxItems: 64
                                  type: array
                                matchLabels:
                                  additionalProperties:
                                    maxLength: 1024
                                    type: string
                                  maxProperties: 64
                                  type: object
                              type: object
                            matchLabelKeys:
                              items:
                                maxLength: 1024
                                type: string
                              maxItems: 64
                              type: array
                            maxSkew:
                              format: int32
                              type: integer
                            minDomains:
                              format: int32
                              type: integer
                            nodeAffinityPolicy:
                              maxLength: 1024
                              type: string
                            nodeTaintsPolicy:
                              maxLength: 1024
                              type: string
                            topologyKey:
                              maxLength: 1024
                              type: string
                            whenUnsatisfiable:
                              maxLength: 1024
                              type: string
                          required:
                          - maxSkew
                          - topologyKey
                          - whenUnsatisfiable
                          type: object
                        maxItems: 64
                        type: array
                    type: object
                type: object
              resources:
                description: |-
                  Resources of the PostgreSQL container. When left out, the container has no limits. It then requests
                  100m of CPU and the memory that PostgreSQL's parameters need, but at least 512Mi.
                properties:
                  limits:
                    additionalProperties:
                      maxItems: 0
                      maxLength: 24
                      maxProperties: 0
                      minItems: 1
                      minProperties: 1
                      pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                      x-kubernetes-preserve-unknown-fields: true
                    description: Limits that the kernel enforces. Exceeding the memory limit kills the whole container.
                    maxProperties: 16
                    type: object
                  requests:
                    additionalProperties:
                      maxItems: 0
                      maxLength: 24
                      maxProperties: 0
                      minItems: 1
                      minProperties: 1
                      pattern: ^[0-9]{1,15}(\.[0-9]{1,3})?(m|k|M|G|T|P|E|Ki|Mi|Gi|Ti|Pi|Ei)?$
                      x-kubernetes-preserve-unknown-fields: true
                    description: Resources that the scheduler reserves for the container.
                    maxProperties: 16
                    type: object
                type: object
              scheduling:
                description: Where members may run. By default, members are spread over the available nodes and zones.
                properties:
                  affinity:
                    description: |-
                      Node affinity, pod affinity and pod anti-affinity of the pods. A `podAntiAffinity` replaces the default
                      one, which prefers different nodes.
                    properties:
                      nodeAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                preference:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchFields:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                  type: object
                                weight:
                                  format: int32
                                  type: integer
                              required:
                              - preference
                              - weight
                              type: object
                            maxItems: 64
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            properties:
                              nodeSelectorTerms:
                                items:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchFields:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                  type: object
                                maxItems: 64
                                type: array
                            required:
                            - nodeSelectorTerms
                            type: object
                        type: object
                      podAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                podAffinityTerm:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    topologyKey:
                                      maxLength: 1024
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            maxItems: 64
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                labelSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        maxLength: 1024
                                        type: string
                                      maxProperties: 64
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                mismatchLabelKeys:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                namespaceSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        maxLength: 1024
                                        type: string
                                      maxProperties: 64
                                      type: object
                                  type: object
                                namespaces:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                topologyKey:
                                  maxLength: 1024
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            maxItems: 64
                            type: array
                        type: object
                      podAntiAffinity:
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                podAffinityTerm:
                                  properties:
                                    labelSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    mismatchLabelKeys:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    namespaceSelector:
                                      properties:
                                        matchExpressions:
                                          items:
                                            properties:
                                              key:
                                                maxLength: 1024
                                                type: string
                                              operator:
                                                maxLength: 1024
                                                type: string
                                              values:
                                                items:
                                                  maxLength: 1024
                                                  type: string
                                                maxItems: 64
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          maxItems: 64
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            maxLength: 1024
                                            type: string
                                          maxProperties: 64
                                          type: object
                                      type: object
                                    namespaces:
                                      items:
                                        maxLength: 1024
                                        type: string
                                      maxItems: 64
                                      type: array
                                    topologyKey:
                                      maxLength: 1024
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  format: int32
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            maxItems: 64
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            items:
                              properties:
                                labelSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        maxLength: 1024
                                        type: string
                                      maxProperties: 64
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                mismatchLabelKeys:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                namespaceSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            maxLength: 1024
                                            type: string
                                          operator:
                                            maxLength: 1024
                                            type: string
                                          values:
                                            items:
                                              maxLength: 1024
                                              type: string
                                            maxItems: 64
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      maxItems: 64
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        maxLength: 1024
                                        type: string
                                      maxProperties: 64
                                      type: object
                                  type: object
                                namespaces:
                                  items:
                                    maxLength: 1024
                                    type: string
                                  maxItems: 64
                                  type: array
                                topologyKey:
                                  maxLength: 1024
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            maxItems: 64
                            type: array
                        type: object
                    type: object
                  nodeSelector:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: Labels that a node must have.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: Priority class of the pods.
                    maxLength: 253
                    minLength: 1
                    type: string
                  tolerations:
                    description: Taints that the pods tolerate.
                    items:
                      properties:
                        effect:
                          maxLength: 1024
                          type: string
                        key:
                          maxLength: 1024
                          type: string
                        operator:
                          maxLength: 1024
                          type: string
                        tolerationSeconds:
                          format: int64
                          type: integer
                        value:
                          maxLength: 1024
                          type: string
                      type: object
                    maxItems: 64
                    type: array
                  topologySpreadConstraints:
                    description: How the pods are spread. Replaces the default of spreading over nodes and zones.
                    items:
                      properties:
                        labelSelector:
                          properties:
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    maxLength: 1024
                                    type: string
                                  operator:
                                    maxLength: 1024
                                    type: string
                                  values:
                                    items:
                                      maxLength: 1024
                                      type: string
                                    maxItems: 64
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              maxItems: 64
                              type: array
                            matchLabels:
                              additionalProperties:
                                maxLength: 1024
                                type: string
                              maxProperties: 64
                              type: object
                          type: object
                        matchLabelKeys:
                          items:
                            maxLength: 1024
                            type: string
                          maxItems: 64
                          type: array
                        maxSkew:
                          format: int32
                          type: integer
                        minDomains:
                          format: int32
                          type: integer
                        nodeAffinityPolicy:
                          maxLength: 1024
                          type: string
                        nodeTaintsPolicy:
                          maxLength: 1024
                          type: string
                        topologyKey:
                          maxLength: 1024
                          type: string
                        whenUnsatisfiable:
                          maxLength: 1024
                          type: string
                      required:
                      - maxSkew
                      - topologyKey
                      - whenUnsatisfiable
                      type: object
                    maxItems: 64
                    type: array
                type: object
              securityContext:
                default:
                  fsGroup: 26
                  runAsGroup: 26
                  runAsUser: 26
                description: User and group of the members' processes. Write `{}` if the platform assigns the IDs itself.
                properties:
                  fsGroup:
                    description: Group of the volume.
                    format: int64
                    maximum: 4294967294.0
                    minimum: 1.0
                    type: integer
                  runAsGroup:
                    description: Group of the processes.
                    format: int64
                    maximum: 4294967294.0
                    minimum: 1.0
                    type: integer
                  runAsUser:
                    description: UID of the processes. May be any number except 0, and needs no entry in the image's `/etc/passwd`.
                    format: int64
                    maximum: 4294967294.0
                    minimum: 1.0
                    type: integer
                type: object
              serviceAccount:
                description: |-
                  The members' ServiceAccount, `<cluster>-member`. Changing an annotation that begins with
                  `eks.amazonaws.com/` replaces all pods, because EKS reads these only when a pod is created.
                properties:
                  annotations:
                    additionalProperties:
                      maxLength: 1024
                      type: string
                    description: |-
                      Annotations of the ServiceAccount, such as `eks.amazonaws.com/role-arn` or
                      `iam.gke.io/gcp-service-account`.
                    maxProperties: 64
                    type: object
                type: object
              services:
                default:
                  read:
                    includeMaster: false
                    maxLag: 16Mi
                    type: ClusterIP
                  write:
                    type: ClusterIP
                description: The Services that route to the primary and to the standbys.
                properties:
                  dnsNames:
                    description: |-
                      More names for the certificates of members and proxies, such as that of a load balancer. A change
                      restarts nothing.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                  ipFamilyPolicy:
                    description: How many IP families a Service has. By default, it is single-stack.
                    enum:
                    - SingleStack
                    - PreferDualStack
                    - RequireDualStack
                    type: string
                  proxy:
                    description: The Service `<cluster>-pgproxy`, which exists with `spec.proxy`.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Annotations of the Service, for example to configure a load balancer.
                        maxProperties: 64
                        type: object
                      externalTrafficPolicy:
                        description: Which nodes accept connections from outside of Kubernetes.
                        enum:
                        - Cluster
                        - Local
                        type: string
                      labels:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Labels of the Service.
                        maxProperties: 64
                        type: object
                      loadBalancerClass:
                        description: Which implementation provides the load balancer. A change takes effect when you delete the Service.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: The networks that the load balancer admits, such as `10.20.0.0/16`. By default, it admits all.
                        items:
                          maxLength: 64
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      nodePort:
                        description: The port on the nodes. By default, Kubernetes chooses one.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        type: integer
                      type:
                        default: ClusterIP
                        description: How the Service is published.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: 'loadBalancerClass: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerClass) || self.type == ''LoadBalancer'''
                    - message: 'loadBalancerSourceRanges: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerSourceRanges) || self.type == ''LoadBalancer'''
                    - message: 'externalTrafficPolicy: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.externalTrafficPolicy) || self.type != ''ClusterIP'''
                    - message: 'nodePort: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.nodePort) || self.type != ''ClusterIP'''
                  proxyRead:
                    description: The Service `<cluster>-pgproxy-read`, which exists with `spec.proxy`.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Annotations of the Service, for example to configure a load balancer.
                        maxProperties: 64
                        type: object
                      externalTrafficPolicy:
                        description: Which nodes accept connections from outside of Kubernetes.
                        enum:
                        - Cluster
                        - Local
                        type: string
                      labels:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Labels of the Service.
                        maxProperties: 64
                        type: object
                      loadBalancerClass:
                        description: Which implementation provides the load balancer. A change takes effect when you delete the Service.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: The networks that the load balancer admits, such as `10.20.0.0/16`. By default, it admits all.
                        items:
                          maxLength: 64
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      nodePort:
                        description: The port on the nodes. By default, Kubernetes chooses one.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        type: integer
                      type:
                        default: ClusterIP
                        description: How the Service is published.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: 'loadBalancerClass: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerClass) || self.type == ''LoadBalancer'''
                    - message: 'loadBalancerSourceRanges: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerSourceRanges) || self.type == ''LoadBalancer'''
                    - message: 'externalTrafficPolicy: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.externalTrafficPolicy) || self.type != ''ClusterIP'''
                    - message: 'nodePort: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.nodePort) || self.type != ''ClusterIP'''
                  read:
                    default:
                      includeMaster: false
                      maxLag: 16Mi
                      type: ClusterIP
                    description: The Service that routes to the standbys.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Annotations of the Service, for example to configure a load balancer.
                        maxProperties: 64
                        type: object
                      externalTrafficPolicy:
                        description: Which nodes accept connections from outside of Kubernetes.
                        enum:
                        - Cluster
                        - Local
                        type: string
                      includeMaster:
                        default: false
                        description: Whether this Service routes to the primary too.
                        type: boolean
                      labels:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Labels of the Service.
                        maxProperties: 64
                        type: object
                      loadBalancerClass:
                        description: Which implementation provides the load balancer. A change takes effect when you delete the Service.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: The networks that the load balancer admits, such as `10.20.0.0/16`. By default, it admits all.
                        items:
                          maxLength: 64
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      maxLag:
                        default: 16Mi
                        description: How far a standby may lag behind the primary and still get connections from this Service.
                        maxLength: 24
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'services.read.maxLag: write a size such as 16Mi'
                          rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('0'))
                      name:
                        description: Name of the Service, `<cluster>-pgread` when left out.
                        maxLength: 58
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'services.read.name: write a DNS label that begins with a letter, such as pgread'
                          rule: self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
                      nodePort:
                        description: The port on the nodes. By default, Kubernetes chooses one.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        type: integer
                      type:
                        default: ClusterIP
                        description: How the Service is published.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: 'loadBalancerClass: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerClass) || self.type == ''LoadBalancer'''
                    - message: 'loadBalancerSourceRanges: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerSourceRanges) || self.type == ''LoadBalancer'''
                    - message: 'externalTrafficPolicy: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.externalTrafficPolicy) || self.type != ''ClusterIP'''
                    - message: 'nodePort: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.nodePort) || self.type != ''ClusterIP'''
                  write:
                    default:
                      type: ClusterIP
                    description: The Service that routes to the primary.
                    properties:
                      annotations:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Annotations of the Service, for example to configure a load balancer.
                        maxProperties: 64
                        type: object
                      externalTrafficPolicy:
                        description: Which nodes accept connections from outside of Kubernetes.
                        enum:
                        - Cluster
                        - Local
                        type: string
                      labels:
                        additionalProperties:
                          maxLength: 1024
                          type: string
                        description: Labels of the Service.
                        maxProperties: 64
                        type: object
                      loadBalancerClass:
                        description: Which implementation provides the load balancer. A change takes effect when you delete the Service.
                        maxLength: 317
                        minLength: 1
                        type: string
                      loadBalancerSourceRanges:
                        description: The networks that the load balancer admits, such as `10.20.0.0/16`. By default, it admits all.
                        items:
                          maxLength: 64
                          minLength: 1
                          type: string
                        maxItems: 64
                        type: array
                      name:
                        description: Name of the Service, `<cluster>-pgwrite` when left out.
                        maxLength: 58
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'services.write.name: write a DNS label that begins with a letter, such as pgwrite'
                          rule: self.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
                      nodePort:
                        description: The port on the nodes. By default, Kubernetes chooses one.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        type: integer
                      type:
                        default: ClusterIP
                        description: How the Service is published.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: 'loadBalancerClass: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerClass) || self.type == ''LoadBalancer'''
                    - message: 'loadBalancerSourceRanges: needs type: LoadBalancer; write that, or remove the field'
                      rule: '!has(self.loadBalancerSourceRanges) || self.type == ''LoadBalancer'''
                    - message: 'externalTrafficPolicy: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.externalTrafficPolicy) || self.type != ''ClusterIP'''
                    - message: 'nodePort: needs type: NodePort or LoadBalancer; write one of them, or remove the field'
                      rule: '!has(self.nodePort) || self.type != ''ClusterIP'''
                type: object
                x-kubernetes-validations:
                - message: 'services: write.name and read.name must differ'
                  rule: '!has(self.write.name) || !has(self.read.name) || self.write.name != self.read.name'
              site:
                description: Makes this cluster one of two sites of a database. No field says which of them is active.
                properties:
                  archiveTimeout:
                    default: 10s
                    description: How long written WAL may wait until it is archived. It bounds what the loss of the active site costs.
                    maxLength: 32
                    minLength: 2
                    type: string
                    x-kubernetes-validations:
                    - message: 'site.archiveTimeout: write a duration from 1s to 60s, such as 10s'
                      rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1s') && duration(self) <= duration('60s')
                  createsData:
                    description: Lets this site run `bootstrap` if the group has no database yet. Set it at one site only.
                    type: boolean
                  group:
                    description: Names the database, and must be equal at both sites. When left out, it is `<namespace>.<cluster>`.
                    maxLength: 127
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  name:
                    description: The name of this site, such as `east`. It is fixed once there is data.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  partner:
                    description: The name of the other site.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                required:
                - name
                - partner
                type: object
                x-kubernetes-validations:
                - message: 'site.partner: write the name of the other site'
                  rule: self.name != self.partner
              storage:
                description: Volumes of the members.
                properties:
                  autoGrow:
                    description: Expands the volumes by half whenever one is 80 % full. The storage class must allow volume expansion.
                    properties:
                      limit:
                        description: The largest size that the operator asks for.
                        maxLength: 24
                        minLength: 1
                        type: string
                        x-kubernetes-validations:
                        - message: 'storage.autoGrow.limit: write a size of 256Mi or more, such as 200Gi'
                          rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('256Mi'))
                    required:
                    - limit
                    type: object
                  size:
                    description: |-
                      Size of each volume. Volumes grow if the storage class allows volume expansion. A smaller size takes
                      effect with `kubectl matriarch replace-volumes`. Until then, a new volume is as large as the largest one.
                    maxLength: 24
                    minLength: 1
                    type: string
                    x-kubernetes-validations:
                    - message: 'storage.size: write a size of 256Mi or more, such as 10Gi'
                      rule: self.matches('^[0-9]{1,15}(\\.[0-9]{1,3})?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$') && !quantity(self).isLessThan(quantity('256Mi'))
                  storageClass:
                    description: |-
                      Storage class of the volumes. When left out, the Kubernetes cluster's default storage class is used.
                      A change applies to new volumes; `kubectl matriarch replace-volumes` replaces the others.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: 'storage.autoGrow.limit: is the size that volumes may grow to; write at least storage.size'
                  rule: '!has(self.autoGrow) || !isQuantity(self.size) || !isQuantity(self.autoGrow.limit) || !quantity(self.autoGrow.limit).isLessThan(quantity(self.size))'
              superuserPasswordSecret:
                description: |-
                  A Secret of yours with the password of the superuser `postgres`. The operator copies the password into
                  `<cluster>-superuser`, and never writes to your Secret. When left out, the password stays, or is generated.
                properties:
                  key:
                    default: password
                    description: The key under which the Secret stores the password.
                    maxLength: 253
                    minLength: 1
                    type: string
                  name:
                    description: Name of the Secret.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              tls:
                description: |-
                  The certificate that PostgreSQL presents to clients. By default, it is issued by the cluster's own
                  CA.
                properties:
                  caSecret:
                    description: |-
                      Secret whose `ca.crt` has the root certificate. Needed if `secret` has no `ca.crt`, which is usual for
                      certificates from a public CA.
                    properties:
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  secret:
                    description: |-
                      Secret with `tls.crt`, `tls.key` and `ca.crt`. A renewed certificate takes effect within a minute,
                      without a restart.
                    properties:
                      name:
                        description: Name of the Secret.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                required:
                - secret
                type: object
              update:
                default:
                  strategy: automatic
                description: When members are updated after the operator's default PostgreSQL image has changed, and major upgrades.
                properties:
                  acceptCollationChangeOf:
                    description: |-
                      An image, by its whole name, that is rolled out even if it changes the version of a collation in use.
                      A restore into that image rebuilds no indexes. They can then miss rows and admit duplicates until you
                      rebuild them.
                    maxLength: 512
                    minLength: 1
                    type: string
                  maintenanceWindows:
                    description: |-
                      When the roll-out of a new default image may begin, such as `Sun 02:00-04:00 UTC` or
                      `Mon-Fri 22:00-01:30 Europe/Berlin`. An empty list allows any time. A window without days applies
                      every day, and the time zone defaults to UTC. Changes of the spec do not wait for a window.
                    items:
                      maxLength: 128
                      minLength: 1
                      type: string
                    maxItems: 16
                    type: array
                    x-kubernetes-validations:
                    - message: 'update.maintenanceWindows: write for example Sun 02:00-04:00 UTC'
                      rule: self.all(window, window.matches('[0-9]:[0-9][0-9].*[0-9]:[0-9][0-9]'))
                  major:
                    description: Confirms a higher `version`. The upgrade waits for a maintenance window, if any is set.
                    properties:
                      acceptCollationChange:
                        default: false
                        description: |-
                          Upgrades although the new image has another version of a collation in use. Indexes can then miss rows
                          and admit duplicates until you rebuild them.
                        type: boolean
                      checkOnly:
                        default: false
                        description: |-
                          Only lists the obstacles and estimates the pause. Even this replaces the members once, and its
                          switchover empties unlogged tables.
                        type: boolean
                      maxPause:
                        default: 20s
                        description: |-
                          How long the conversion may keep clients waiting before the cluster goes on with the old version. The
                          start of the new version takes some more seconds.
                        maxLength: 32
                        minLength: 2
                        type: string
                        x-kubernetes-validations:
                        - message: 'update.major.maxPause: write a duration from 1s to 24h, such as 20s'
                          rule: self.matches('^([0-9]{1,7}(ms|s|m|h)){1,4}$') && duration(self) >= duration('1s') && duration(self) <= duration('24h')
                      to:
                        description: The new major version. Nothing happens unless `version` is the same.
                        format: int32
                        maximum: 19.0
                        minimum: 15.0
                        type: integer
                      trustRoles:
                        description: |-
                          Roles whose functions and domains may run as the superuser in the upgrade and its check. The obstacle
                          `UntrustedCode` names the roles that need this.
                        items:
                          maxLength: 63
                          minLength: 1
                          type: string
                        maxItems: 256
                        type: array
                      withoutBackup:
                        default: false
                        description: Upgrades although the condition `BackupHealthy` is not true. There may then be no way back.
                        type: boolean
                    required:
                    - to
                    type: object
                  strategy:
                    default: automatic
                    description: |-
                      With `automatic`, the operator rolls out a new default image by itself, standbys first. With `manual`,
                      the roll-out starts only when the user changes the annotation `matriarch.dev/restarted-at`.
                    enum:
                    - automatic
                    - manual
                    type: string
                type: object
              version:
                description: |-
                  Major version of PostgreSQL, 15 to 19. When left out, the operator picks its current default version,
                  and the cluster stays on that version. Once there is data, it can only be raised, with `update.major`.
                format: int32
                maximum: 19.0
                type: integer
                x-kubernetes-validations:
                - message: 'version: write 15 or later; older versions of PostgreSQL do not work and get no more fixes. Dump the database and restore it into a new cluster'
                  rule: self >= 15
            required:
            - storage
            type: object
            x-kubernetes-validations:
            - message: 'durability.acks: must be smaller than instances, since each acknowledgement comes from another standby; write instances - 1 or less, such as acks: 2 with instances: 3; spares count as instances'
              rule: 'self.durability.mode != ''quorum'' || self.instances == 0 || self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == ''spare'' ? pool.instances : 0).sum() : 0) == 1 || self.durability.acks < self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == ''spare'' ? pool.instances : 0).sum() : 0)'
            - message: 'durability.whenShort: must be written, because commits need every standby of this cluster. Better add a member, so that instances and spares are acks + 2, which is 3 by default. Otherwise write `durability: {whenShort: block}`, and writes stop while any member is away; or `durability: {whenShort: continue}`, and writes go on with fewer copies, so that another failure can lose them'
              rule: 'has(self.durability.whenShort) || self.durability.mode != ''quorum'' || self.instances == 0 || self.instances + (has(self.pools) ? self.pools.map(pool, pool.role == ''spare'' ? pool.instances : 0).sum() : 0) != self.durability.acks + 1'
            - message: 'pools.storage.size: each member has a copy of all data; write at least storage.size, or remove the pool''s storage'
              rule: '!has(self.pools) || self.pools.all(pool, !has(pool.storage) || !isQuantity(pool.storage.size) || !isQuantity(self.storage.size) || !quantity(pool.storage.size).isLessThan(quantity(self.storage.size)))'
            - message: 'bootstrap.restore: needs a cluster, or its repository in backup.repositories, with the encryptionSecret that its backups were made with'
              rule: '!has(self.bootstrap.restore) || has(self.bootstrap.restore.cluster) || (has(self.bootstrap.restore.repository) && has(self.backup) && self.backup.repositories.exists(it, it.name == self.bootstrap.restore.repository && has(it.encryptionSecret)))'
            - message: 'bootstrap.restore.optional: needs a repository that this cluster makes backups in, or it would restore old data after the next loss; remove readOnly'
              rule: '!has(self.bootstrap.restore) || !has(self.bootstrap.restore.optional) || !self.bootstrap.restore.optional || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.readOnly) || !it.readOnly)'
            - message: 'bootstrap.restore.repositoryAsOf: needs a bucket that keeps versions, and a volume keeps none; remove it'
              rule: '!has(self.bootstrap.restore) || !has(self.bootstrap.restore.repositoryAsOf) || has(self.bootstrap.restore.cluster) || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.volume))'
            - message: 'logicalReplication: with durability.mode async, a failover takes back commits that consumers have seen; write mode: quorum'
              rule: '!has(self.logicalReplication) || !self.logicalReplication.enabled || self.durability.mode != ''async'''
          status:
            default:
              observedGeneration: -1
            description: The observed state of the cluster.
            properties:
              backup:
                description: The state of the WAL archive and of the backups. Written by the leader's agent.
                properties:
                  clusterUid:
                    description: |-
                      Name of this cluster's directory in each repository. To restore from that directory, write this value
                      in `bootstrap.restore.clusterUid`.
                    maxLength: 63
                    type: string
                  repositories:
                    default: []
                    description: The repositories that the cluster writes to.
                    items:
                      description: The state of the WAL archive and of the backups in one repository.
                      properties:
                        backups:
                          description: The repository's newest 200 backups, oldest first. Absent until the leader has read the repository.
                          items:
                            description: A backup in a repository.
                            properties:
                              abandoned:
                                description: Whether the backup ends in WAL that a failover has abandoned. Restoring it needs `target.timeline`.
                                type: boolean
                              damaged:
                                description: Whether pages of the database had wrong checksums.
                                type: boolean
                              duration:
                                description: How long the backup took.
                                maxLength: 32
                                minLength: 2
                                type: string
                              firstSegment:
                                description: The first segment of the write-ahead log that a restore needs.
                                maxLength: 24
                                type: string
                              lastSegment:
                                description: The last segment of the write-ahead log that a restore needs.
                                maxLength: 24
                                type: string
                              name:
                                description: Name of the backup in the repository.
                                maxLength: 63
                                type: string
                              request:
                                description: UID of the PostgresBackup that requested the backup.
                                maxLength: 64
                                type: string
                              restorableFrom:
                                description: 'The earliest time that can be restored from this backup: the first full second after the backup ended.'
                                format: date-time
                                type: string
                              size:
                                description: Size of the database in bytes.
                                format: int64
                                type: integer
                              standby:
                                description: The standby that the files were copied from. Absent if they were copied from the leader.
                                maxLength: 63
                                type: string
                              startedAt:
                                description: When the backup started.
                                format: date-time
                                type: string
                              storedSize:
                                description: Bytes that the backup added to the repository.
                                format: int64
                                type: integer
                              type:
                                description: The type of backup.
                                enum:
                                - full
                                - differential
                                - incremental
                                type: string
                            required:
                            - duration
                            - name
                            - restorableFrom
                            - size
                            - startedAt
                            - storedSize
                            - type
                            type: object
                          maxItems: 256
                          type: array
                        behind:
                          description: True while the repository accepts WAL, but finished WAL waits for minutes until it is archived.
                          type: boolean
                        failed:
                          description: Failed backups that were requested by a PostgresBackup.
                          items:
                            description: A requested backup that failed.
                            properties:
                              error:
                                description: Why the backup failed, and what to do.
                                maxLength: 1024
                                type: string
                              request:
                                description: UID of the PostgresBackup.
                                maxLength: 64
                                type: string
                            required:
                            - error
                            - request
                            type: object
                          maxItems: 32
                          type: array
                        gap:
                          description: WAL that was written after the last backup and is missing from the archive.
                          properties:
                            cause:
                              description: Why the segment is missing.
                              enum:
                              - Dropped
                              - Unavailable
                              - Differs
                              type: string
                            lastSegment:
                              description: File name of the last segment that is missing.
                              maxLength: 24
                              type: string
                          required:
                          - cause
                          - lastSegment
                          type: object
                        lastBackup:
                          description: The last backup.
                          properties:
                            engineVersion:
                              description: Version of pgBackRest.
                              maxLength: 63
                              type: string
                            finishedAt:
                              description: When the backup ended.
                              format: date-time
                              type: string
                            name:
                              description: Name of the backup in the repository.
                              maxLength: 63
                              type: string
                            size:
                              description: Size of the database in bytes.
                              format: int64
                              type: integer
                          required:
                          - engineVersion
                          - finishedAt
                          - name
                          - size
                          type: object
                        lastSegment:
                          description: The last archived segment of the write-ahead log. Updated at the same time as `restorableUntil`.
                          maxLength: 24
                          type: string
                        name:
                          description: Name of the repository in `spec.backup.repositories`.
                          maxLength: 63
                          type: string
                        problem:
                          description: Why archiving or backups are failing, and what to do.
                          maxLength: 1024
                          type: string
                        restorableFrom:
                          description: 'The earliest time from which every moment can be restored: the end of a backup after the last gap.'
                          format: date-time
                          type: string
                        restorableUntil:
                          description: The latest time that can be restored. It advances every five minutes, but only if clients write.
                          format: date-time
                          type: string
                        running:
                          description: The backup that is in progress.
                          properties:
                            percent:
                              description: Progress of the backup in percent.
                              format: int32
                              maximum: 100.0
                              minimum: 0.0
                              type: integer
                            request:
                              description: UID of the PostgresBackup that requested the backup.
                              maxLength: 64
                              type: string
                            type:
                              description: The type of backup.
                              enum:
                              - full
                              - differential
                              - incremental
                              type: string
                          required:
                          - type
                          type: object
                      required:
                      - name
                      type: object
                    maxItems: 4
                    type: array
                required:
                - clusterUid
                type: object
              conditions:
                description: 'Conditions: Ready, Progressing, Degraded, QuorumAvailable and others.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              correctable:
                description: |-
                  Fields of the spec that are fixed once there is data, but may be changed now, because their value may
                  not be the one that the data was made with. `storage.storageClass` can always be changed, and only
                  older operators list it.
                items:
                  description: A field of the spec that cannot be changed once there is data.
                  enum:
                  - version
                  - storage.storageClass
                  - bootstrap
                  type: string
                maxItems: 8
                type: array
              databases:
                description: The result of applying each PostgresRole and PostgresDatabase. Written by the leader's agent.
                items:
                  description: The leader's report on one role or database.
                  properties:
                    differences:
                      description: The rights that differ from the request, and that the leader does not change by itself.
                      maxLength: 512
                      type: string
                    digest:
                      description: Digest of the request that this report is about.
                      maxLength: 64
                      type: string
                    error:
                      description: Why the request could not be applied in PostgreSQL.
                      maxLength: 512
                      type: string
                    inExtensions:
                      description: The extensions in the database's schema `extensions`.
                      maxLength: 512
                      type: string
                    otherPassword:
                      description: Whether the role's password in PostgreSQL may differ from the password in its Secret.
                      type: boolean
                    roleStays:
                      description: Whether a request to drop a role has left it in place, because it is not that resource's role.
                      type: boolean
                    uid:
                      description: UID of the PostgresRole or PostgresDatabase.
                      maxLength: 64
                      type: string
                    unexpectedRole:
                      description: Which role keeps its rights in the database although the request does not name its namespace.
                      maxLength: 512
                      type: string
                  required:
                  - digest
                  - uid
                  type: object
                maxItems: 256
                type: array
                x-kubernetes-list-map-keys:
                - uid
                x-kubernetes-list-type: map
              electorates:
                description: The synchronous standbys, copied from the Lease. While they change, several sets are listed.
                items:
                  description: A set of synchronous standbys.
                  properties:
                    acks:
                      description: How many of them must have a commit on disk.
                      format: int32
                      type: integer
                    leader:
                      description: The member that was leader when this set was created.
                      maxLength: 63
                      type: string
                    members:
                      description: Names of the standbys.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 64
                      type: array
                  required:
                  - acks
                  - members
                  type: object
                maxItems: 16
                type: array
              epoch:
                description: A number that grows with each election and each start of a primary. Written by the leader's agent.
                format: int64
                minimum: 0.0
                type: integer
              faultyVolumes:
                description: The members whose volumes are faulty. An entry stays while its member is not heard.
                items:
                  description: The last fault that a member has reported.
                  properties:
                    fault:
                      description: As in `members[].volumeFault`.
                      maxLength: 64
                      type: string
                    member:
                      description: Name of the pod.
                      maxLength: 63
                      type: string
                    since:
                      description: When the operator first saw this fault.
                      format: date-time
                      type: string
                  required:
                  - fault
                  - member
                  - since
                  type: object
                maxItems: 64
                type: array
              import:
                description: The progress and the result of `bootstrap.import`. Written by the member that imports.
                properties:
                  bytes:
                    description: An estimate of how much of `totalBytes` is copied.
                    format: int64
                    type: integer
                  database:
                    description: The database that is being copied.
                    maxLength: 512
                    type: string
                  failedCopies:
                    description: How many attempts with these `inputs` have failed after the copy of data had begun.
                    format: int32
                    type: integer
                  inputs:
                    description: A digest of the settings and the annotation `restarted-at` that the attempt began with.
                    maxLength: 64
                    type: string
                  member:
                    description: The member that imports.
                    maxLength: 63
                    type: string
                  nextAttempt:
                    description: When the next attempt begins, unless the spec changes earlier.
                    format: date-time
                    type: string
                  observedGeneration:
                    description: The generation of the PostgresCluster that the member knew when it wrote this.
                    format: int64
                    type: integer
                  obstacles:
                    description: |-
                      Why the last attempt failed: each obstacle with its remedy, or one error. With `Finishing`: what must be
                      corrected before the complete copy can start.
                    items:
                      maxLength: 2048
                      type: string
                    maxItems: 50
                    type: array
                  phase:
                    description: |-
                      `Checking`, `Roles`, then `Schema`, `Rows`, `Indexes` and `Analysing` for each database, `Finishing` and
                      `Done`. After `Failed` another attempt follows, and after `GivenUp` none. Newer agents may add values.
                    maxLength: 64
                    type: string
                  report:
                    description: How the copy differs from the source. The last entry of a list that is too long says how many are missing.
                    properties:
                      changedTables:
                        description: Tables that were written to on the source between the snapshot and the end of the import.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      changesUnknown:
                        description: Why it is not known whether the source was written to, for example because it is a standby.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      databasesLeftOut:
                        description: Databases of the source that were not copied.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      disabledEventTriggers:
                        description: Event triggers that were disabled, because they would run their code as superuser.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      lostRights:
                        description: 'Roles with the rights that they have lost, such as `admin: SUPERUSER, LOGIN`.'
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      notes:
                        description: Other differences.
                        items:
                          maxLength: 1024
                          type: string
                        maxItems: 50
                        type: array
                      postgresRenamedTo:
                        description: The name that the source's role `postgres` has here.
                        maxLength: 63
                        type: string
                      rolesWithoutPassword:
                        description: Roles that may log in, but have arrived without a SCRAM password.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      skippedGrants:
                        description: Grants that were left out, because their role or function does not exist here.
                        items:
                          maxLength: 512
                          type: string
                        maxItems: 50
                        type: array
                      snapshotAt:
                        description: The moment that the copy of the first database shows.
                        format: date-time
                        type: string
                      source:
                        description: What was copied.
                        properties:
                          databases:
                            additionalProperties:
                              type: string
                            description: For each database of the copy, its name on the source.
                            type: object
                          excludeExtensions:
                            description: Extensions that were left out.
                            items:
                              type: string
                            type: array
                          excludeSchemas:
                            description: Schemas that were left out.
                            items:
                              type: string
                            type: array
                          host:
                            description: Host of the source.
                            type: string
                          port:
                            description: Port of the source.
                            format: int32
                            type: integer
                        required:
                        - databases
                        - host
                        - port
                        type: object
                    type: object
                  restartedAt:
                    description: The annotation `matriarch.dev/restarted-at` that the member knew when it wrote this.
                    type: string
                  tables:
                    description: How many tables are copied.
                    format: int64
                    type: integer
                  totalBytes:
                    description: The size of all tables on the source's disk, without indexes. Absent until it is measured.
                    format: int64
                    type: integer
                  totalTables:
                    description: How many tables there are to copy. Absent until they are counted.
                    format: int64
                    type: integer
                  updatedAt:
                    description: When the member last reported a running attempt. If it stays silent, another member takes over.
                    format: date-time
                    type: string
                required:
                - member
                - phase
                type: object
              instances:
                description: Number of members that exist.
                format: int32
                type: integer
              lastDataLoss:
                description: The last promotion that a user forced, and the known loss of data that it caused. Never cleared.
                properties:
                  epoch:
                    description: The epoch that the forced promotion started.
                    format: int64
                    type: integer
                  former:
                    description: The previous leader.
                    maxLength: 63
                    type: string
                  knownBytes:
                    description: Bytes of WAL beyond `lsn` that other members were known to have. At least this much was lost.
                    format: int64
                    type: integer
                  lsn:
                    description: Where the member's WAL ended before the promotion, such as `16/B374D848`.
                    maxLength: 17
                    type: string
                  member:
                    description: The member that was promoted.
                    maxLength: 63
                    type: string
                  timeline:
                    description: The timeline on which the member's WAL ended before the promotion.
                    format: int64
                    type: integer
                required:
                - epoch
                - lsn
                - member
                - timeline
                type: object
              lastFailover:
                description: The last change of leader. Written by the leader's agent.
                properties:
                  at:
                    description: When the new leader began to serve.
                    format: date-time
                    type: string
                  durationMs:
                    description: Time from the first sign of a failure until the new primary accepted writes, in milliseconds.
                    format: int64
                    type: integer
                  from:
                    description: The former leader.
                    maxLength: 63
                    type: string
                  lostBytes:
                    description: |-
                      Bytes of acknowledged WAL that were lost. 0 means that the election proved that nothing was lost. Any
                      other number counts only the known loss. It is absent if neither is known.
                    format: int64
                    type: integer
                  reason:
                    description: Why the leader changed.
                    maxLength: 256
                    type: string
                  reasonCode:
                    description: |-
                      The reason, for programs: `Switchover`, `PostgresEnded`, `NotHeard`, `Forced` or `Elected`. Newer
                      agents may add values.
                    maxLength: 64
                    type: string
                  to:
                    description: The new leader.
                    maxLength: 63
                    type: string
                required:
                - at
                - reason
                - to
                type: object
              lastRefusedImage:
                description: |-
                  The last image that a member has refused for its collations or extensions. Written by that member. The condition
                  `RollOutHalted` says whether it still matters.
                properties:
                  image:
                    description: Name of the image.
                    maxLength: 512
                    type: string
                  message:
                    description: The collations, their indexes, and how to accept the change.
                    maxLength: 2048
                    type: string
                  podUid:
                    description: UID of the pod that had the image.
                    maxLength: 64
                    type: string
                required:
                - image
                - message
                - podUid
                type: object
              lastRemount:
                description: The last pod that the operator deleted because of I/O errors. It deletes at most one an hour.
                properties:
                  at:
                    description: When the operator decided to delete it.
                    format: date-time
                    type: string
                  member:
                    description: Name of the pod.
                    maxLength: 63
                    type: string
                  podUid:
                    description: UID of the pod.
                    maxLength: 64
                    type: string
                required:
                - at
                - member
                - podUid
                type: object
              lastStop:
                description: 'With backups: what was archived when the primary last stopped without a successor. Written by its agent.'
                properties:
                  epoch:
                    description: The value of `status.epoch` at the stop. If that is higher now, the cluster has run again.
                    format: int64
                    minimum: 0.0
                    type: integer
                  unarchivedIn:
                    description: The repositories that lack some of that log.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 4
                    type: array
                  walEnd:
                    description: Where the commits end in the write-ahead log.
                    properties:
                      covers:
                        description: Every commit up to this time lies before `lsn`.
                        format: date-time
                        type: string
                      lsn:
                        description: The position at which the write-ahead log ended, such as `16/B374D848`.
                        maxLength: 17
                        type: string
                      segment:
                        description: File name of the segment that the switch completed.
                        maxLength: 24
                        type: string
                    required:
                    - covers
                    - lsn
                    - segment
                    type: object
                required:
                - epoch
                - walEnd
                type: object
              logicalSlots:
                description: |-
                  With `spec.logicalReplication`: the logical slots, those that need attention first. Written by the leader's
                  agent. Absent while they are not known.
                items:
                  description: A permanent logical replication slot, as the leader sees it.
                  properties:
                    active:
                      default: false
                      description: Whether a consumer uses the slot. Up to 10 seconds old.
                      type: boolean
                    database:
                      description: The database whose changes the slot delivers. Absent if the slot is gone.
                      maxLength: 63
                      type: string
                    endsWithLeader:
                      description: Whether the leader's PostgreSQL is too old to keep the slot through a change of leader.
                      type: boolean
                    lost:
                      description: 'Set if the slot is lost: `Invalidated`, `Blocked` or `Unblocked`. Newer agents may add values.'
                      maxLength: 64
                      type: string
                    name:
                      description: Name of the slot.
                      maxLength: 63
                      type: string
                    nearLimit:
                      description: Whether the slot keeps at least half of `max_slot_wal_keep_size`, beyond which it is lost.
                      type: boolean
                    readyMembers:
                      description: The standbys that could serve the slot after a failover.
                      items:
                        maxLength: 63
                        type: string
                      maxItems: 64
                      type: array
                    retainedBytes:
                      description: Bytes of WAL that the slot keeps. Up to a minute old.
                      format: int64
                      type: integer
                  required:
                  - name
                  type: object
                maxItems: 128
                type: array
              master:
                description: The pod that accepts writes. Written by the leader's agent.
                maxLength: 63
                type: string
              members:
                description: The state of each member. Written by the leader's agent whenever a value changes.
                items:
                  description: One member as the leader sees it.
                  properties:
                    certificates:
                      description: |-
                        Digest of the certificates and trusted CAs that the member uses. While the operator rotates the CA, it
                        waits until every member reports the digest of the current certificates.
                      maxLength: 64
                      type: string
                    divergedWal:
                      description: |-
                        Directories on the member's volume with diverged WAL, which is WAL that the leader's history lacks. An
                        entry stays until its directory is deleted.
                      items:
                        description: One directory of diverged WAL.
                        properties:
                          bytes:
                            description: Size of the directory in bytes.
                            format: int64
                            type: integer
                          path:
                            description: Path of the directory in the member's pod.
                            maxLength: 512
                            type: string
                        required:
                        - bytes
                        - path
                        type: object
                      maxItems: 16
                      type: array
                    lagsForSwitchover:
                      description: |-
                        Whether the member has too much WAL left to receive or to replay to take over. Reported only while a
                        switchover is requested.
                      type: boolean
                    name:
                      description: Name of the pod.
                      maxLength: 63
                      type: string
                    node:
                      description: Node of the pod.
                      maxLength: 253
                      type: string
                    observedGeneration:
                      description: The generation of the PostgresCluster whose parameters the member has applied or refused.
                      format: int64
                      type: integer
                    outgrown:
                      description: 'With `storage.autoGrow`: the size of the member''s volume in bytes, while the member needs 80 % of it.'
                      format: int64
                      type: integer
                    parametersRefused:
                      description: Why PostgreSQL refuses the requested parameters. The last valid parameters stay in effect.
                      maxLength: 1024
                      type: string
                    parametersRefusedCode:
                      description: |-
                        What is refused, for programs: `Parameters`, `Hba`, `HbaSecret`, or `Settings` if that is not known.
                        Newer agents may add values.
                      maxLength: 64
                      type: string
                    passwordsDiffer:
                      description: The Secrets whose passwords PostgreSQL rejects, with cause and remedy. Reported only by the leader.
                      maxLength: 1024
                      type: string
                    pendingRestart:
                      description: Whether changed parameters need a restart of PostgreSQL to take effect.
                      type: boolean
                    pool:
                      description: 'The pool of the member: the group of members that share its StatefulSet.'
                      maxLength: 63
                      type: string
                    problem:
                      description: Why the member is unhealthy, and what it is waiting for or needs.
                      maxLength: 1024
                      type: string
                    problemCode:
                      description: |-
                        The kind of problem, for programs: `NotHeard`, `VolumeFaulty`, `ElectionWaits`, `CommitsWait`, `OperationFails`,
                        `PostgresExits`, `NotReady`, `VolumeNearlyFull` or `CollationsDiffer`. Newer agents may add values.
                      maxLength: 64
                      type: string
                    progress:
                      description: How far the member has come with a restore or a clone. Only while no member accepts writes.
                      maxLength: 1024
                      type: string
                    recovering:
                      description: Whether a long WAL replay, rewind or clone made progress in the last minute. If so, roll-outs wait.
                      type: boolean
                    replay:
                      description: 'For a delayed standby: whether its replay is held, and where.'
                      properties:
                        held:
                          description: Whether the delayed standby has stopped following the primary, so that its data stays as it is.
                          type: boolean
                        until:
                          description: The moment that the data of a held delayed standby shows. It is absent while the delayed standby still replays towards it.
                          format: date-time
                          type: string
                      required:
                      - held
                      type: object
                    restoreBytes:
                      description: 'With `outgrown`: the size in bytes of the backup that the member restores.'
                      format: int64
                      type: integer
                    role:
                      description: The role of a member.
                      enum:
                      - master
                      - replica
                      type: string
                    sealedBelow:
                      description: The member no longer acknowledges WAL from a primary whose epoch is lower than this number.
                      format: int64
                      type: integer
                    streaming:
                      description: Whether the member receives WAL from the primary.
                      type: boolean
                    timeline:
                      description: Timeline that the member is on.
                      format: int64
                      type: integer
                    usedBytes:
                      description: 'While volumes are being replaced by smaller ones: the bytes of data and WAL on the member''s volume.'
                      format: int64
                      type: integer
                    version:
                      description: Version of PostgreSQL.
                      maxLength: 64
                      type: string
                    volumeFault:
                      description: |-
                        What is wrong with the member's volume: `Stalled`, `IoError`, `WalDamaged` or `PagesDamaged`. Newer
                        agents may add values.
                      maxLength: 64
                      type: string
                    zone:
                      description: Zone of the node.
                      maxLength: 253
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              observedGeneration:
                description: The `metadata.generation` that the operator last acted on, or -1.
                format: int64
                type: integer
              phase:
                description: The state in one word.
                enum:
                - Initialising
                - Healthy
                - Degraded
                - FailingOver
                - SwitchingOver
                - Updating
                - NoMaster
                - Stopped
                - Standby
                type: string
              pinned:
                description: |-
                  The defaults that the operator chose for omitted fields of the spec. This is only a report. The
                  operator stores its choices in a ConfigMap, because members can write to the status.
                properties:
                  agentImage:
                    description: Image of the agent. It is updated only when the pods are replaced for some other reason.
                    maxLength: 512
                    type: string
                  image:
                    description: The operator's default image of PostgreSQL, which is used if `spec.image` is left out.
                    maxLength: 512
                    type: string
                  oldestAgent:
                    default: 0
                    description: The lowest revision of the agent that a member runs, or would run again if a roll-out were taken back.
                    minimum: 0.0
                    type: integer
                  version:
                    description: Major version of PostgreSQL.
                    format: int32
                    type: integer
                required:
                - agentImage
                - version
                type: object
              podCheck:
                description: Whether the members' pods could be created again.
                properties:
                  obstacle:
                    description: Why a new pod could not start, and what to do.
                    maxLength: 1024
                    type: string
                  request:
                    default: ''
                    description: The value that the annotation `matriarch.dev/check-pods` had at this check, or empty.
                    maxLength: 1024
                    type: string
                type: object
              proxies:
                description: The revisions of the session proxies that the leader hears. Written by the leader's agent.
                properties:
                  oldest:
                    description: The lowest revision among the proxies of the operator's Deployment. Absent if the leader hears none.
                    minimum: 0.0
                    type: integer
                  oldestSidecar:
                    description: The lowest revision among the sidecars. Absent if the leader hears none.
                    minimum: 0.0
                    type: integer
                  outdatedSidecars:
                    default: []
                    description: The first five pods whose sidecar must be replaced.
                    items:
                      type: string
                    maxItems: 5
                    type: array
                type: object
              readyInstances:
                description: Number of members that are ready.
                format: int32
                type: integer
              requests:
                additionalProperties:
                  description: What has become of one request.
                  properties:
                    message:
                      description: Why, and what to do.
                      maxLength: 2048
                      type: string
                    reason:
                      description: Why, in one word for programs.
                      maxLength: 64
                      type: string
                    state:
                      description: Whether the request waits, runs, has run, or was refused.
                      enum:
                      - Waiting
                      - Running
                      - Done
                      - Refused
                      type: string
                    value:
                      description: The value of the annotation that this entry is about, cut after 512 characters.
                      maxLength: 512
                      type: string
                  required:
                  - message
                  - reason
                  - state
                  - value
                  type: object
                description: |-
                  What has become of each request that an annotation makes, by the annotation's name without
                  `matriarch.dev/`: `switchover`, `reclone`, `promote`, `replace-volumes`, `restarted-at`, `rotate-ca`,
                  `site-switchover` and `site-promote`.
                maxProperties: 16
                type: object
              restoreDrill:
                description: The state of restore drills. Written by the operator, under a separate field manager.
                properties:
                  last:
                    description: The last drill that has ended.
                    properties:
                      duration:
                        description: How long the drill took.
                        maxLength: 32
                        minLength: 2
                        type: string
                      error:
                        description: Why the drill failed.
                        maxLength: 1024
                        type: string
                      passed:
                        description: Whether the restore and all checks succeeded.
                        type: boolean
                      restoredUntil:
                        description: Commit time of the last restored transaction.
                        format: date-time
                        type: string
                      startedAt:
                        description: When the drill started.
                        format: date-time
                        type: string
                    required:
                    - duration
                    - passed
                    - startedAt
                    type: object
                  running:
                    description: The drill that is in progress.
                    properties:
                      obstacle:
                        description: Why the drill is blocked. If it stays blocked, it fails.
                        properties:
                          message:
                            description: Description of the obstacle.
                            maxLength: 1024
                            type: string
                          since:
                            description: When the drill became blocked.
                            format: date-time
                            type: string
                        required:
                        - message
                        - since
                        type: object
                      startedAt:
                        description: When the drill started.
                        format: date-time
                        type: string
                    required:
                    - startedAt
                    type: object
                type: object
              restored:
                description: |-
                  Where recovery ended, if the cluster was restored from a backup. Written once, by the member that ran
                  the restore.
                properties:
                  abandonedTimelines:
                    description: |-
                      Timelines with archived WAL that a failover abandoned. They may have commits from before the target time,
                      which the data lacks. At most ten.
                    items:
                      format: int64
                      type: integer
                    maxItems: 10
                    type: array
                  clusterUid:
                    description: The directory in the repository that was restored.
                    maxLength: 63
                    type: string
                  collationChange:
                    description: The collations that had another version in the image than in the restored data, and their indexes.
                    maxLength: 1024
                    type: string
                  deactivatedCronJobs:
                    description: The IDs of the jobs of `pg_cron` that were deactivated, because the original runs them. At most 100.
                    items:
                      format: int64
                      type: integer
                    maxItems: 100
                    type: array
                  doubtfulRepository:
                    description: |-
                      Another repository of the spec that may have later writes than the data: it did not answer, or its archive
                      reaches further.
                    maxLength: 63
                    type: string
                  end:
                    description: Why a restore ended where it did.
                    enum:
                    - Target
                    - EndOfArchive
                    - BeforeTarget
                    type: string
                  lastCommit:
                    description: When the last restored transaction committed. Absent if no commit after the backup was replayed.
                    format: date-time
                    type: string
                  laterClusterUid:
                    description: A directory in which the database went on after `clusterUid`. The data lacks its writes.
                    maxLength: 63
                    type: string
                  laterTimeline:
                    description: |-
                      A timeline on which the original went on, and of which no WAL is archived. The data has WAL that the
                      original abandoned for it.
                    format: int64
                    type: integer
                  lsn:
                    description: The position in the write-ahead log, such as `16/B374D848`.
                    maxLength: 17
                    type: string
                  missingModules:
                    description: The modules that functions in the restored data need, and that did not load in the image.
                    maxLength: 1024
                    type: string
                  missingSegment:
                    description: The WAL segment at which the restore ended, if the archive lacks it although it has a few later ones.
                    maxLength: 24
                    type: string
                  proof:
                    description: Set if the restore has reached its target without a doubt, and has itself verified the data.
                    properties:
                      backup:
                        description: The backup's name in the repository.
                        maxLength: 63
                        type: string
                      lsn:
                        description: Where the data ends in the write-ahead log.
                        maxLength: 17
                        type: string
                      request:
                        description: A digest of the source, the target and the image's collation libraries.
                        maxLength: 64
                        type: string
                      timeline:
                        description: The timeline that was followed.
                        minimum: 1.0
                        type: integer
                    required:
                    - backup
                    - lsn
                    - request
                    - timeline
                    type: object
                  secondsBeforeTarget:
                    description: 'If `end` is `BeforeTarget`: by how many seconds the data ends before the target time.'
                    format: int64
                    type: integer
                  unconfirmedBy:
                    description: Name of the original, if it has not told where its WAL ends. It may have more than its archive.
                    maxLength: 63
                    type: string
                  unusableDatabases:
                    description: Databases that accept no connections, because `DROP DATABASE` had begun at this position. At most ten.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 10
                    type: array
                  verifiedInRehearsal:
                    description: Whether the data was not verified again, because it is that of `bootstrap.restore.rehearsal`.
                    type: boolean
                required:
                - lsn
                type: object
              rolesWithoutResource:
                description: |-
                  Roles that can log in and whose PostgresRole is gone, because SQL has released them or only the other
                  site has one. The first 256 by name. Written by the leader's agent.
                items:
                  type: string
                maxItems: 256
                type: array
              selector:
                description: Selector of the members' pods, as text, for the scale subresource.
                maxLength: 512
                type: string
              site:
                description: The state of both sites. Written by an agent.
                properties:
                  abandoned:
                    description: Where the commits are that this site had when its partner was promoted.
                    properties:
                      clusterUid:
                        description: The directory in that repository.
                        maxLength: 63
                        type: string
                      repository:
                        description: The name of the repository.
                        maxLength: 63
                        type: string
                    required:
                    - clusterUid
                    - repository
                    type: object
                  clusterUid:
                    description: Identifies this site in requests.
                    maxLength: 63
                    type: string
                  conflict:
                    description: The message of the condition `SiteConflict`.
                    maxLength: 2048
                    type: string
                  directory:
                    description: The directory in the repositories that the active site writes to.
                    maxLength: 63
                    type: string
                  earlierDirectories:
                    description: |-
                      The directories in the repositories that hold backups from before the last takeovers, the newest first.
                      No retention removes them.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 32
                    type: array
                  lagBytes:
                    description: The bytes of WAL between the last reports of both sites. Absent if one of them is over a minute old.
                    format: int64
                    type: integer
                  lastReplayedCommit:
                    description: |-
                      The time of the last commit that the standby site has replayed. If it has replayed none since its start,
                      the time of its last checkpoint, up to which it has all commits.
                    format: date-time
                    type: string
                  message:
                    description: The message of that condition.
                    maxLength: 2048
                    type: string
                  partnerReportedAt:
                    description: When the partner last wrote its status into a repository.
                    format: date-time
                    type: string
                  promotion:
                    description: The progress of `site promote`, and afterwards its result.
                    properties:
                      archivedUntil:
                        description: When the last WAL was archived that a repository held at the request.
                        format: date-time
                        type: string
                      bytesLeft:
                        description: The bytes that this step has yet to restore or replay.
                        format: int64
                        type: integer
                      epoch:
                        description: The epoch that the request names.
                        format: int64
                        type: integer
                      message:
                        description: What the members are doing, or why the promotion fell short.
                        maxLength: 2048
                        type: string
                      reached:
                        description: The time that the data of this site has reached.
                        format: date-time
                        type: string
                      step:
                        description: '`Searching`, `Restoring` or `Replaying`, and at the end `Complete` or `FellShort`.'
                        maxLength: 64
                        type: string
                    required:
                    - epoch
                    - message
                    - step
                    type: object
                  repositoriesWithoutNotice:
                    description: |-
                      At the active site, the repositories that are not known to hold the notice that it is active. The partner
                      stops only when it reads that notice. Absent if that is not reported, and empty if all hold it.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 16
                    type: array
                  role:
                    description: Whether this site may accept writes.
                    enum:
                    - Joining
                    - Active
                    - Standby
                    type: string
                  roleSalts:
                    additionalProperties:
                      type: string
                    description: |-
                      At the standby site, the salt of each PostgresRole's password, by the role's name. The operator needs it
                      to compare the passwords. It is no secret: PostgreSQL sends it to every client that begins a login.
                    type: object
                  state:
                    description: The reason of the condition `StandbySiteCurrent`.
                    maxLength: 64
                    type: string
                  unreadRepositories:
                    description: The repositories in which this site cannot read what its partner reports.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 16
                    type: array
                  warnings:
                    description: What should be corrected before a takeover. A warning refuses nothing.
                    items:
                      description: Something that would surprise the users of two sites.
                      properties:
                        message:
                          description: What would happen, and how to prevent it.
                          maxLength: 2048
                          type: string
                        reason:
                          description: '`PasswordsDiffer`, `LowerLimits`, `ShortWalRetention`, `LateReports` or `PartnerLeft`.'
                          maxLength: 64
                          type: string
                      required:
                      - message
                      - reason
                      type: object
                    maxItems: 16
                    type: array
                required:
                - clusterUid
                - message
                - role
                - state
                type: object
              systemIdentifier:
                description: PostgreSQL's system identifier, as a decimal number.
                maxLength: 20
                type: string
              timeline:
                description: The timeline of PostgreSQL. Written by the leader's agent.
                format: int64
                minimum: 0.0
                type: integer
              upgrade:
                description: The present major upgrade, or the last one that was done.
                properties:
                  checkedAt:
                    description: When the last check ended.
                    format: date-time
                    type: string
                  command:
                    description: Ends the pause if no operator runs. Use it only when a member says that it waits for the new image.
                    type: string
                  digest:
                    description: |-
                      Changes with the target, the images, `update.major`, `restarted-at` and `upgrade-attempt`. Each
                      value gets one attempt.
                    type: string
                  estimatedPauseMs:
                    description: How long the check expects the pause to be, in milliseconds.
                    format: int64
                    type: integer
                  failure:
                    description: |-
                      Why the attempt was given up, if that is known. During `Finishing`, the last error of the analysis.
                      Afterwards, the tables that it could not analyse.
                    type: string
                  from:
                    description: The old major version.
                    format: int32
                    type: integer
                  indexesToRebuild:
                    description: Indexes that had to be rebuilt at the end of the upgrade.
                    items:
                      type: string
                    type: array
                  message:
                    description: What happens now, or what to do.
                    type: string
                  obstacles:
                    description: What keeps the upgrade from beginning.
                    items:
                      description: Something that keeps an upgrade from beginning.
                      properties:
                        code:
                          description: The kind of obstacle, for programs. Newer releases may add values.
                          maxLength: 64
                          type: string
                        message:
                          description: What is wrong, and what to do.
                          type: string
                      required:
                      - code
                      - message
                      type: object
                    type: array
                  outdatedExtensions:
                    description: Extensions that had a newer version at the end of the upgrade.
                    items:
                      type: string
                    type: array
                  pauseMs:
                    description: How long the cluster accepted no writes, in milliseconds, if that is known.
                    format: int64
                    type: integer
                  step:
                    description: |-
                      `Preparing`, `Checking`, `Blocked`, `Checked`, `Waiting`, `Converting`, `Starting`, `Finishing`, `Done`,
                      `Failed` or `Cancelling`. Newer operators may add values.
                    maxLength: 64
                    type: string
                  to:
                    description: The new major version.
                    format: int32
                    type: integer
                  warnings:
                    description: What the upgrade costs, although it is no obstacle.
                    items:
                      type: string
                    type: array
                required:
                - digest
                - from
                - message
                - step
                - to
                type: object
              upgradeReport:
                description: What the operator needs to know for `upgrade`. Written by the leader's agent.
                properties:
                  checkedAt:
                    description: When the last check ended.
                    format: date-time
                    type: string
                  digest:
                    description: The `upgrade.digest` that this report is about.
                    type: string
                  estimatedPauseMs:
                    description: How long the check expects the pause to be, in milliseconds.
                    format: int64
                    type: integer
                  failure:
                    description: |-
                      Why the attempt was given up, if that is known. During `Finishing`, the last error of the analysis.
                      Afterwards, the tables that it could not analyse.
                    type: string
                  finished:
                    description: The new major version, once all statistics are gathered.
                    format: int32
                    type: integer
                  indexesToRebuild:
                    description: Indexes that had to be rebuilt at the end of the upgrade.
                    items:
                      type: string
                    type: array
                  obstacles:
                    description: What keeps the upgrade from beginning.
                    items:
                      description: Something that keeps an upgrade from beginning.
                      properties:
                        code:
                          description: The kind of obstacle, for programs. Newer releases may add values.
                          maxLength: 64
                          type: string
                        message:
                          description: What is wrong, and what to do.
                          type: string
                      required:
                      - code
                      - message
                      type: object
                    type: array
                  outdatedExtensions:
                    description: Extensions that had a newer version at the end of the upgrade.
                    items:
                      type: string
                    type: array
                  pauseMs:
                    description: How long the cluster accepted no writes, in milliseconds, if that is known.
                    format: int64
                    type: integer
                  request:
                    description: A random value with which the leader asks for the operator's consent to an attempt.
                    type: string
                required:
                - digest
                type: object
              walSwitch:
                description: |-
                  The last switch to a new WAL segment that a restore from this cluster has asked for. Written by the
                  leader's agent.
                properties:
                  covers:
                    description: Every commit up to this time lies before `lsn`.
                    format: date-time
                    type: string
                  lsn:
                    description: The position at which the write-ahead log ended, such as `16/B374D848`.
                    maxLength: 17
                    type: string
                  segment:
                    description: File name of the segment that the switch completed.
                    maxLength: 24
                    type: string
                required:
                - covers
                - lsn
                - segment
                type: object
            type: object
        required:
        - spec
        title: PostgresCluster
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name: must have at most 40 characters, because names of pods and Services are made from it'
          rule: self.metadata.name.size() <= 40
        - message: 'metadata.name: must be a DNS label that begins with a letter, such as orders-db (no dots, no upper case)'
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: 'spec.services.write.name: <name>-pods is the headless Service of the members; choose another name'
          rule: '!has(self.spec.services.write.name) || self.spec.services.write.name != self.metadata.name + ''-pods'''
        - message: 'spec.services.read.name: <name>-pods is the headless Service of the members; choose another name'
          rule: '!has(self.spec.services.read.name) || self.spec.services.read.name != self.metadata.name + ''-pods'''
        - message: 'spec.services: <name>--<pool> is the Service of a reporting pool; choose another name for the Service or the pool'
          rule: '!has(self.spec.pools) || self.spec.pools.all(pool, pool.role != ''reporting'' || ((!has(self.spec.services.write.name) || self.spec.services.write.name != self.metadata.name + ''--'' + pool.name) && (!has(self.spec.services.read.name) || self.spec.services.read.name != self.metadata.name + ''--'' + pool.name)))'
        - message: 'site.name: cannot be changed once there is data; is this the manifest of the other site?'
          rule: '!has(self.status) || !has(self.status.systemIdentifier) || (!has(self.spec.site) || !has(oldSelf.spec.site) || self.spec.site.name == oldSelf.spec.site.name)'
        - message: 'spec.pools.role: cannot be changed; add a pool with another name, or remove this pool first and then add it again'
          rule: '!has(self.status) || !has(self.status.systemIdentifier) || (!has(self.spec.pools) || !has(oldSelf.spec.pools) || self.spec.pools.all(pool, oldSelf.spec.pools.all(old, old.name != pool.name || old.role == pool.role)))'
        - message: 'spec.version: to upgrade, repeat the higher version in spec.update.major.to; the only way to a lower version is a restore or a dump'
          rule: '!has(self.status) || !has(self.status.systemIdentifier) || (!has(oldSelf.spec.version) || !has(self.spec.version) || self.spec.version == oldSelf.spec.version || (has(self.status.pinned) && (self.spec.version == self.status.pinned.version || (self.spec.version > self.status.pinned.version && has(self.spec.update) && has(self.spec.update.major) && self.spec.update.major.to == self.spec.version)))) || (has(self.status.correctable) && ''version'' in self.status.correctable)'
        - message: 'spec.bootstrap.init: was used when the cluster was made and cannot be changed any more, except for sql; use SQL instead'
          rule: '!has(self.status) || !has(self.status.systemIdentifier) || (self.spec.bootstrap.init.database == oldSelf.spec.bootstrap.init.database && self.spec.bootstrap.init.owner == oldSelf.spec.bootstrap.init.owner && self.spec.bootstrap.init.encoding == oldSelf.spec.bootstrap.init.encoding && self.spec.bootstrap.init.locale == oldSelf.spec.bootstrap.init.locale && self.spec.bootstrap.init.dataChecksums == oldSelf.spec.bootstrap.init.dataChecksums && self.spec.bootstrap.init.walSegmentSize == oldSelf.spec.bootstrap.init.walSegmentSize && (has(self.spec.bootstrap.init.localeProvider) ? has(oldSelf.spec.bootstrap.init.localeProvider) && self.spec.bootstrap.init.localeProvider == oldSelf.spec.bootstrap.init.localeProvider : !has(oldSelf.spec.bootstrap.init.localeProvider)) && (has(self.spec.bootstrap.init.icuLocale) ? has(oldSelf.spec.bootstrap.init.icuLocale) && self.spec.bootstrap.init.icuLocale == oldSelf.spec.bootstrap.init.icuLocale : !has(oldSelf.spec.bootstrap.init.icuLocale)) && (has(self.spec.bootstrap.init.builtinLocale) ? has(oldSelf.spec.bootstrap.init.builtinLocale) && self.spec.bootstrap.init.builtinLocale == oldSelf.spec.bootstrap.init.builtinLocale : !has(oldSelf.spec.bootstrap.init.builtinLocale))) || (has(self.status.correctable) && ''bootstrap'' in self.status.correctable)'
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.instances
        statusReplicasPath: .status.instances
      status: {}
