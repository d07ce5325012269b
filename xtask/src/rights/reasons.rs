//! Lists why each RBAC rule is needed, and what else restricts its use. An entry is looked up by the rule's
//! resources and verbs, so whoever adds a verb to a rule must also update its entry.

#[derive(Clone, Copy, Debug)]
pub(super) struct Justification {
    /// The lookup key: the rule's resources and verbs, in the order in which the Role lists them.
    pub(super) rule: &'static str,
    pub(super) why: &'static str,
    /// Restrictions beyond RBAC, such as an admission policy.
    pub(super) limit: &'static str,
}

const fn reason(rule: &'static str, why: &'static str, limit: &'static str) -> Justification {
    Justification { rule, why, limit }
}

pub(super) const MEMBER: &[Justification] = &[
    reason(
        "leases: get, list, watch, update",
        "The Lease says who leads. Members elect a leader by changing it.",
        "Nothing: an attacker who controls a member can disturb the elections of its own cluster.",
    ),
    reason("configmaps: get, list, watch", "The settings that the operator derives from the spec.", ""),
    reason(
        "secrets: get, list, watch",
        "Passwords to apply, and the member's certificates.",
        "The key of the certificate authority is not among them.",
    ),
    reason(
        "pods: get, list, watch, patch",
        "Addresses of the other members, and the label `role`.",
        "Policy: nothing but the label `role` changes.",
    ),
    reason(
        "endpointslices: get, list, watch, update",
        "The leader sets the endpoints of the cluster's Services.",
        "Policy: a slice stays with its Service and its PostgresCluster. Its addresses are not checked.",
    ),
    reason(
        "endpointslices: create",
        "The leader recreates a deleted slice.",
        "Policy: only with the names in the line above.",
    ),
    reason(
        "postgresclusters/status: get, patch",
        "The leader reports itself and the state of each member.",
        "The operator never takes an image name from the status.",
    ),
    reason(
        "events: create, patch",
        "Events about elections and problems of a member.",
        "Policy: only about its own PostgresCluster.",
    ),
    reason(
        "secrets: get",
        "Only with `spec.backup`: the key of the backups, and the other Secrets that its repositories name.",
        "Nothing: an attacker who controls a member can read and delete what these credentials reach. Give each cluster its own.",
    ),
];

pub(super) const OPERATOR: &[Justification] = &[
    reason(
        "postgresclusters, postgresroles, postgresdatabases: get, list, watch, patch",
        "Reads the specs, and sets the finalizers that order a deletion.",
        "Policy: spec, annotations and owners do not change.",
    ),
    reason(
        "postgresclusters: create, delete",
        "The temporary clusters of restore drills.",
        "Policy: only those that belong to another PostgresCluster.",
    ),
    reason(
        "postgresbackups: get, list, watch, create, delete",
        "Shows each backup that is in a repository. Deleting such an object deletes no backup.",
        "Policy: it creates none that asks for a backup, and deletes none that people have made.",
    ),
    reason(
        "postgresclusters/status, postgresroles/status, postgresdatabases/status, postgresbackups/status: get, patch",
        "Conditions, and the results of backups.",
        "",
    ),
    reason(
        "postgresclusters/finalizers: update",
        "Owner references, where Kubernetes checks who may set them.",
        "",
    ),
    reason(
        "statefulsets: get, list, watch, create, patch, delete",
        "The members of a cluster.",
        "Policy: only of a cluster, and pods run with the ServiceAccount of its members. Pod Security of the namespace.",
    ),
    reason(
        "deployments: get, create, patch, delete",
        "The session proxy of a cluster.",
        "Policy: only that of a cluster, and pods run with its own ServiceAccount, which the operator may give no rights. Pod Security of the namespace.",
    ),
    reason(
        "pods: get, list, watch, create, patch, delete",
        "Roll-outs delete pods one by one, after a dry run of `create`. `patch` is granted to members, tells proxies of new certificates, and starts a new major version.",
        "Policy: only of a cluster, `create` only as a dry run, and no new image but that of the container `next`.",
    ),
    reason(
        "configmaps, secrets, services, serviceaccounts: get, list, watch, create, patch, delete",
        "Settings, passwords, certificates, Services, and the identity of members.",
        "Policy: writes only what belongs to a cluster, and makes no Secret that holds a token of Kubernetes. It may adopt a Secret \
         whose name ends with `-app` or `-superuser`. **Nothing limits reading Secrets but `watchNamespaces`.**",
    ),
    reason(
        "persistentvolumeclaims: get, list, watch, patch, delete",
        "Volumes grow. They are deleted with their cluster if it says so, and when a lost member is cloned again.",
        "Policy: only of a cluster.",
    ),
    reason(
        "leases: get, list, watch, create, update, patch, delete",
        "The Lease of each cluster. `update` also restores a lost one.",
        "Policy: only of a cluster, and its own.",
    ),
    reason(
        "endpointslices: get, list, watch, create, update, delete",
        "Makes the slices of a cluster's Services, and empties those that lead to a pod that is gone.",
        "Policy: writes only those of a cluster. It may delete any outside of `kube-system`, since Kubernetes or a person can make another one for a \
         Service of a cluster.",
    ),
    reason(
        "endpoints: get, delete",
        "Removes the Endpoints that Kubernetes creates when a user adds a selector to a cluster's Service.",
        "",
    ),
    reason(
        "poddisruptionbudgets: get, list, watch, create, patch, delete",
        "Evictions take one member at a time.",
        "Policy: only of a cluster.",
    ),
    reason(
        "networkpolicies: get, list, watch, create, patch, delete",
        "Keeps other pods away from the members' internal ports.",
        "Policy: only of a cluster.",
    ),
    reason(
        "roles, rolebindings: get, list, watch, create, patch, delete",
        "The rights of members, above.",
        "Kubernetes lets nobody grant rights that they do not hold. Policy: only to the members of a cluster, and only the verbs in their table.",
    ),
    reason(
        "events: create, patch, list",
        "Writes Events, and reads why Kubernetes does not start a pod.",
        "Policy: writes only those about its own resources.",
    ),
    reason(
        "namespaces: get, list, watch",
        "When a namespace is deleted, the operator ends its members and removes its finalizers, which would delay that.",
        "",
    ),
    reason(
        "nodes: get, list",
        "A member whose node is gone is cloned again elsewhere, and zones are shown.",
        "Not granted with `watchNamespaces`.",
    ),
    reason(
        "persistentvolumes: get",
        "Finds the node that a local volume is on.",
        "Not granted with `watchNamespaces`.",
    ),
    reason(
        "leases: get, list, watch, update",
        "The replicas of the operator elect one that works.",
        "Only in the namespace of the operator.",
    ),
    reason(
        "leases: create",
        "The same, when that Lease is missing.",
        "Only in the namespace of the operator. Policy: only that one.",
    ),
];
