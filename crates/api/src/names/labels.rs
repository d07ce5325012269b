//! Keys and values of labels and annotations.

use std::collections::BTreeMap;

use crate::MANAGED_BY;

/// The role of a pod, for people: `kubectl get pods -L role`. A new leader changes it after the failover.
pub const ROLE: &str = "role";
/// Value of [`ROLE`] on the primary.
pub const ROLE_MASTER: &str = "master";
/// Value of [`ROLE`] on a standby.
pub const ROLE_REPLICA: &str = "replica";
/// The cluster that an object belongs to.
pub const CLUSTER: &str = "matriarch.dev/cluster";
/// The pool that a pod belongs to.
pub const POOL: &str = "matriarch.dev/pool";
/// The UID of the resource whose data a claim or a kept object has, because a later resource may have the same name.
pub const CLUSTER_UID: &str = "matriarch.dev/cluster-uid";
/// On the pod and the claim of a volume repository: its cluster. They lack [`CLUSTER`], since they are no members.
pub const REPOSITORY: &str = "matriarch.dev/repository";
/// Who manages an object.
pub const MANAGED_BY_KEY: &str = "app.kubernetes.io/managed-by";
/// What an object is part of.
pub const NAME_KEY: &str = "app.kubernetes.io/name";
/// The instance of that.
pub const INSTANCE_KEY: &str = "app.kubernetes.io/instance";

/// On the Secrets of PostgresRoles and on `<cluster>-databases`: the cluster of these roles and databases.
pub const DATABASES: &str = "matriarch.dev/databases";
/// Together with [`DATABASES`], on a Secret in another namespace: the namespace of the cluster.
pub const DATABASES_NAMESPACE: &str = "matriarch.dev/databases-namespace";
/// On the Secret of a PostgresRole: its name.
pub const ROLE_RESOURCE: &str = "matriarch.dev/postgresrole";
/// On PostgresRoles and PostgresDatabases with `deletionPolicy: Delete`, a finalizer.
pub const DROP: &str = "matriarch.dev/drop";
/// On a PostgresRole, an annotation: any new value causes a new password. On its Secret: the last value that was
/// applied.
pub const ROTATE_PASSWORD: &str = "matriarch.dev/rotate-password";

/// On EndpointSlices: the Service.
pub const SLICE_SERVICE: &str = "kubernetes.io/service-name";
/// On EndpointSlices: the writer.
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// On EndpointSlices, an annotation: the epoch of the leader that wrote it (K2).
pub const SLICE_EPOCH: &str = "matriarch.dev/epoch";
/// On the Lease, an annotation: the record as JSON (K20).
pub const RECORD: &str = "matriarch.dev/record";
/// On the pod template, an annotation: the hash of everything that needs a new pod.
pub const TEMPLATE_HASH: &str = "matriarch.dev/template-hash";
/// On the StatefulSet, an annotation: a missing pod, and the minute in which the operator last asked Kubernetes for it.
pub const ASKED_FOR: &str = "matriarch.dev/asked-for";
/// On a PostgresCluster, an annotation: any new value starts an ordered restart of all members.
pub const RESTARTED_AT: &str = "matriarch.dev/restarted-at";
/// On a PostgresCluster, an annotation: any new value replaces the certificate authority (K10).
pub const ROTATE_CA: &str = "matriarch.dev/rotate-ca";
/// On a PostgresCluster, an annotation: members for which a rotation does not wait while they do not answer, such as
/// `pg-1,pg-2`.
pub const ROTATE_CA_WITHOUT: &str = "matriarch.dev/rotate-ca-without";

/// On a PostgresCluster, an annotation: a promotion that a human forces, such as `{"member": "pg-1", "epoch": 7,
/// "allowDataLoss": true}`. It applies only in this epoch, which must be that of the status.
pub const PROMOTE: &str = "matriarch.dev/promote";

/// The labels of every object of a cluster.
pub fn of_cluster(cluster: &str) -> BTreeMap<String, String> {
    [(NAME_KEY, "postgresql"), (INSTANCE_KEY, cluster), (MANAGED_BY_KEY, MANAGED_BY), (CLUSTER, cluster)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The selector of the pods of one pool. It must never change, because that of a StatefulSet cannot.
pub fn pool_selector(cluster: &str, pool: &str) -> BTreeMap<String, String> {
    [(CLUSTER, cluster), (POOL, pool)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The selector of [`pool_selector`] as text, for the scale subresource.
pub fn pool_selector_text(cluster: &str, pool: &str) -> String {
    format!("{CLUSTER}={cluster},{POOL}={pool}")
}
