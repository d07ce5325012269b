---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: postgresroles.matriarch.dev
spec:
  group: matriarch.dev
  names:
    categories:
    - matriarch
    kind: PostgresRole
    plural: postgresroles
    shortNames:
    - pgr
    singular: postgresrole
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Whether the role is in PostgreSQL as the spec says
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: What applications connect with
      jsonPath: .status.secret
      name: Secret
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A role of a PostgresCluster.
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
            description: |-
              A role in PostgreSQL. A role that may log in gets a Secret `<name>-login`, with the same keys as the
              Secret `<cluster>-app`.
            properties:
              adminOf:
                description: |-
                  Like `memberOf`, and this role may also add other roles to them (`ADMIN OPTION`). Only in the cluster's
                  namespace.
                items:
                  maxLength: 63
                  minLength: 1
                  pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                  type: string
                maxItems: 32
                type: array
              bypassrls:
                description: Whether the role bypasses row security. Only in the cluster's namespace.
                type: boolean
              cluster:
                description: The cluster that the role is in. Cannot be changed.
                properties:
                  name:
                    description: Name of the PostgresCluster.
                    maxLength: 40
                    minLength: 1
                    type: string
                  namespace:
                    description: |-
                      Namespace of the PostgresCluster. Defaults to the namespace of this object. If the namespaces differ,
                      the cluster must list this object's namespace in `spec.databaseNamespaces`.
                    maxLength: 63
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              connectionLimit:
                description: The most sessions that the role may have on each member. When left out, there is no limit.
                format: int32
                maximum: 262143.0
                minimum: 0.0
                type: integer
              createdb:
                description: Whether the role may create databases. Only for a PostgresRole in the cluster's namespace.
                type: boolean
              createrole:
                description: Whether the role may create roles, and manage those. Needs PostgreSQL 16. Only in the cluster's namespace.
                type: boolean
              database:
                description: The database that the URIs in the role's Secret connect to. Defaults to the name of the role.
                maxLength: 63
                minLength: 1
                pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                type: string
              deletionPolicy:
                default: Retain
                description: Decides whether the role is kept or dropped when this object is deleted.
                enum:
                - Retain
                - Delete
                type: string
              inherit:
                description: If false, the role has the rights of `memberOf` only after `SET ROLE`.
                type: boolean
              login:
                default: true
                description: Whether the role may log in. If false, the role gets no Secret.
                type: boolean
              memberOf:
                description: |-
                  Roles whose privileges this role inherits, such as `pg_read_all_data`. Outside the cluster's namespace, only
                  those that a PostgresRole of the same namespace has made.
                items:
                  maxLength: 63
                  minLength: 1
                  pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                  type: string
                maxItems: 32
                type: array
              name:
                description: Name of the role in PostgreSQL. Defaults to the name of this object. Cannot be changed.
                maxLength: 63
                minLength: 1
                pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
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
                description: |-
                  Parameters for the role's new sessions, such as `search_path` or `statement_timeout`. Only those that
                  an ordinary role may set. With `role`, the sessions act as that role of `memberOf`.
                maxProperties: 32
                type: object
              passwordSecret:
                description: The Secret with the role's password. When left out, a password is generated.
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
              replication:
                description: |-
                  Whether the role may use logical replication slots. It can then read all data and password hashes, so this
                  is only for a PostgresRole in the cluster's namespace. Its Secret's `host` is never the session proxy.
                type: boolean
              secretTemplate:
                description: More keys, annotations and labels of the role's Secret.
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
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: 'spec.cluster: cannot be changed; create another PostgresRole'
              rule: self.cluster == oldSelf.cluster
            - message: 'spec.name: cannot be changed; create another PostgresRole'
              rule: has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)
          status:
            default:
              observedGeneration: -1
            description: Whether the role or database exists in PostgreSQL as specified. Written by the operator.
            properties:
              conditions:
                description: |-
                  Conditions: `Ready`, `PasswordsDiffer` and `RoleOfOtherNamespace`. `PasswordsDiffer` means that the
                  role's password in PostgreSQL may differ from the password in its Secret. `RoleOfOtherNamespace` means
                  that a role has rights in the database although the spec does not name that role's namespace.
                  `PasswordSuspicious`, `SecretKeysMissing` and `DatabaseDeclared` warn that a login with a role's Secret may fail.
                  `RightsDiffer` means that a role has other rights than the spec gives.
                  `Stalled` means that the spec must be corrected.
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
              observedGeneration:
                description: The `metadata.generation` that the operator last acted on, or -1.
                format: int64
                type: integer
              reported:
                description: |-
                  Digest of the desired state that the conditions refer to. After a change of leader, the operator keeps
                  the conditions until the new leader reports, unless the desired state has changed.
                maxLength: 64
                type: string
              secret:
                description: The Secret that applications use to connect as this role. Only a PostgresRole has it.
                maxLength: 253
                type: string
            type: object
        required:
        - spec
        title: PostgresRole
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name: must have at most 63 characters, because the name of the Secret is made from it'
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
