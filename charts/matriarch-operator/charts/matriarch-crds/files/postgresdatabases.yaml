---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: postgresdatabases.matriarch.dev
spec:
  group: matriarch.dev
  names:
    categories:
    - matriarch
    kind: PostgresDatabase
    plural: postgresdatabases
    shortNames:
    - pgd
    singular: postgresdatabase
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - jsonPath: .spec.owner
      name: Owner
      type: string
    - description: Whether the database is in PostgreSQL as the spec says
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A database of a PostgresCluster.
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
            description: A database of PostgreSQL.
            properties:
              cluster:
                description: The cluster that the database is in. Cannot be changed.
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
              connect:
                description: |-
                  Who may connect: `granted` (the owner, the roles in `grants`, and those granted it by SQL) or `public`.
                  When left out, PostgreSQL's privileges stay as they are, and other teams get in only where they are granted something.
                enum:
                - granted
                - public
                type: string
              deletionPolicy:
                default: Retain
                description: Decides whether the database is kept or dropped when this object is deleted.
                enum:
                - Retain
                - Delete
                type: string
              encoding:
                description: Encoding of the database. Defaults to the cluster's. PostgreSQL cannot change it later.
                maxLength: 32
                minLength: 1
                pattern: ^[A-Za-z0-9_-]+$
                type: string
              extensionSchema:
                description: |-
                  The default `schema` of `extensions`, and of those that they require. Whoever can create objects in it can
                  become superuser through their scripts. Only in the cluster's namespace.
                maxLength: 63
                minLength: 1
                type: string
              extensions:
                description: Extensions in the database. Those that they require are created too. Extensions are never dropped.
                items:
                  description: A PostgreSQL extension.
                  properties:
                    name:
                      description: Name of the extension, such as `pg_trgm`. The image must contain it.
                      maxLength: 63
                      minLength: 1
                      type: string
                    schema:
                      description: |-
                        An existing schema for the extension's functions and types. Defaults to `extensions` if only a
                        superuser can create the extension, and to `public` otherwise.
                      maxLength: 63
                      minLength: 1
                      type: string
                    version:
                      description: |-
                        The version to create, or to update to. When left out, the image's default version is created and never
                        updated.
                      maxLength: 64
                      minLength: 1
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 64
                type: array
              grants:
                description: Privileges of roles other than the owner. They include the tables that the owner creates later.
                items:
                  description: The rights of one role on the tables of a database.
                  properties:
                    access:
                      description: The role's level of access to the tables.
                      enum:
                      - read
                      - write
                      type: string
                    namespace:
                      description: |-
                        The namespace that the role belongs to. Defaults to the namespace of this object. A role that was made
                        by SQL belongs to the cluster's namespace.
                      maxLength: 63
                      minLength: 1
                      type: string
                    role:
                      description: Name of the role in PostgreSQL.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                      type: string
                    schemas:
                      description: 'The schemas of these tables: `public`, the default, and those in `spec.schemas`.'
                      items:
                        maxLength: 63
                        minLength: 1
                        type: string
                      maxItems: 32
                      minItems: 1
                      type: array
                  required:
                  - access
                  - role
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - role
                x-kubernetes-list-type: map
              locale:
                description: |-
                  Locale of the database, such as `C`, or `de-DE` with the provider `icu`. Defaults to the cluster's.
                  PostgreSQL cannot change it later.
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
              name:
                description: Name of the database in PostgreSQL. Defaults to the name of this object. Cannot be changed.
                maxLength: 63
                minLength: 1
                pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                type: string
              owner:
                description: |-
                  The role that owns the database, by its name in PostgreSQL. After an edit, the new owner also gets the former
                  owner's objects in this database.
                maxLength: 63
                minLength: 1
                pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                type: string
              ownerNamespace:
                description: |-
                  The namespace that the role `owner` belongs to. Defaults to the namespace of this object. Only a
                  PostgresDatabase in the cluster's namespace may name another one.
                maxLength: 63
                minLength: 1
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
                description: Parameters for new sessions in the database. Only those that an ordinary role may set.
                maxProperties: 32
                type: object
              schemas:
                description: Schemas that the owner creates. None is ever dropped, or taken from another role.
                items:
                  description: A schema that belongs to the database's owner.
                  properties:
                    name:
                      description: Name of the schema. `extensions`, `information_schema` and `pg_…` are refused.
                      maxLength: 63
                      minLength: 1
                      pattern: ^[A-Za-z0-9_][A-Za-z0-9_.@-]*$
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
            required:
            - cluster
            - owner
            type: object
            x-kubernetes-validations:
            - message: 'spec.cluster: cannot be changed; create another PostgresDatabase'
              rule: self.cluster == oldSelf.cluster
            - message: 'spec.name: cannot be changed; create another PostgresDatabase'
              rule: has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)
            - message: 'spec.localeProvider: needs spec.locale; write for example locale: en-US'
              rule: '!has(self.localeProvider) || has(self.locale)'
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
        title: PostgresDatabase
        type: object
        x-kubernetes-validations:
        - message: 'metadata.name: must have at most 63 characters, as the names of databases in PostgreSQL'
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
