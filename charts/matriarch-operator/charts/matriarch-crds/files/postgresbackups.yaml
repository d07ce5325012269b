---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: postgresbackups.matriarch.dev
spec:
  group: matriarch.dev
  names:
    categories:
    - matriarch
    kind: PostgresBackup
    plural: postgresbackups
    shortNames:
    - pgbackup
    singular: postgresbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - jsonPath: .status.repository
      name: Repository
      type: string
    - jsonPath: .status.backup.type
      name: Type
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - description: How much is copied
      jsonPath: .status.percent
      name: Percent
      priority: 1
      type: integer
    - description: Bytes of the database
      jsonPath: .status.backup.size
      name: Size
      type: integer
    - jsonPath: .status.backup.duration
      name: Duration
      type: string
    - description: The earliest time that can be restored from it
      jsonPath: .status.backup.restorableFrom
      name: Restorable From
      type: string
    - jsonPath: .status.message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A backup of a PostgresCluster. Deleting this object deletes no backup.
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
            description: A backup. Create an object without `existing` to request a new one.
            properties:
              cluster:
                description: The cluster, in the namespace of this object.
                properties:
                  name:
                    description: Name of the PostgresCluster.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              existing:
                description: Name of the backup in the repository, if this object represents an existing one. Set by the operator.
                maxLength: 63
                minLength: 1
                type: string
              repository:
                description: Name of the repository. Defaults to the first repository that the cluster writes to.
                maxLength: 63
                minLength: 1
                type: string
              type:
                default: incremental
                description: The type of backup. If the repository has no full backup yet, a full one is made instead.
                enum:
                - full
                - differential
                - incremental
                type: string
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec: cannot be changed; create another PostgresBackup'
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: The observed state of a backup.
            properties:
              backup:
                description: Details of the backup. Set once the backup is complete.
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
              clusterUid:
                description: |-
                  The directory in the repository that holds the backup. A restore, a major upgrade and a site's takeover
                  each begin another one.
                maxLength: 63
                type: string
              conditions:
                description: The phase as the conditions `Ready` and `Stalled`, for Helm and Flux. An expired backup has neither.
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
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              message:
                description: Explains why the backup is waiting, or why it was not made and how to fix that.
                maxLength: 1024
                type: string
              observedGeneration:
                description: The `metadata.generation` that the operator last acted on, or -1.
                format: int64
                type: integer
              percent:
                description: Progress of the backup in percent.
                format: int32
                maximum: 100.0
                minimum: 0.0
                type: integer
              phase:
                description: The state of a backup in one word.
                enum:
                - Pending
                - Running
                - Completed
                - Failed
                - Expired
                type: string
              repository:
                description: The repository that holds the backup. Set once the backup is complete.
                maxLength: 63
                type: string
            type: object
        required:
        - spec
        title: PostgresBackup
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name: must have at most 63 characters'
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
