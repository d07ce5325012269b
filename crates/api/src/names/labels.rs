//! Keys and values of labels and annotations.

use std::collections::BTreeMap;

use crate::MANAGED_BY;

/// The role of a pod, as shown by `kubectl get pods -L role`. The label is only informational, and can lag: a
/// new leader updates it after the failover is complete.
pub const ROLE: &str = "role";
/// Value of [`ROLE`] on the primary.
pub const ROLE_MASTER: &str = "master";
/// Value of [`ROLE`] on a standby.
pub const ROLE_REPLICA: &str = "replica";
/// The cluster that an object belongs to.
pub const CLUSTER: &str = "matriarch.dev/cluster";
/// The pool that a pod belongs to. A pool is a group of members that share a StatefulSet.
pub const POOL: &str = "matriarch.dev/pool";
/// On the pods that have the container `next`: the major version of the upgrade.
pub const NEXT: &str = "matriarch.dev/next";
/// On PVCs: the UID of the PostgresCluster that created the data. The cluster's name would not
/// identify the data, because a later cluster may have the same name.
pub const CLUSTER_UID: &str = "matriarch.dev/cluster-uid";
/// On the pod and PVC of a volume repository (a backup server with its own volume): the cluster's name.
/// These objects do not have the label [`CLUSTER`], because the pod is not a member.
pub const REPOSITORY: &str = "matriarch.dev/repository";
/// On the pods of the session proxy: the cluster's name. They do not have the label [`CLUSTER`], because they
/// are not members.
pub const PROXY: &str = "matriarch.dev/proxy";
/// Put this on a pod that has the session proxy as a sidecar, with the cluster's name. The members' NetworkPolicy
/// then admits it to the port for proxies.
pub const PROXY_SIDECAR: &str = "matriarch.dev/proxy-sidecar";
/// The standard label for the tool that manages an object.
pub const MANAGED_BY_KEY: &str = "app.kubernetes.io/managed-by";
/// The standard label for the application that an object belongs to.
pub const NAME_KEY: &str = "app.kubernetes.io/name";
/// The standard label for the instance of the application, here the cluster's name.
pub const INSTANCE_KEY: &str = "app.kubernetes.io/instance";

/// On the Secrets of PostgresRoles and on the Secret `<cluster>-databases`: the cluster that they belong to.
pub const DATABASES: &str = "matriarch.dev/databases";
/// On a Secret outside the cluster's namespace: the namespace of the cluster named in [`DATABASES`].
pub const DATABASES_NAMESPACE: &str = "matriarch.dev/databases-namespace";
/// On the Secret of a PostgresRole: the name of the PostgresRole.
pub const ROLE_RESOURCE: &str = "matriarch.dev/postgresrole";
/// The finalizer on PostgresRoles and PostgresDatabases with `deletionPolicy: Delete`.
pub const DROP: &str = "matriarch.dev/drop";
/// Annotation on a PostgresRole: when the value changes, the operator generates a new password. The same
/// annotation on the role's Secret holds the last value that the operator has handled.
pub const ROTATE_PASSWORD: &str = "matriarch.dev/rotate-password";
/// Annotation on the Secret of a PostgresRole: a digest of `spec.secretTemplate`. It shows that an entry was
/// removed from the template, which the Secret's other annotations and labels cannot show.
pub const SECRET_TEMPLATE: &str = "matriarch.dev/secret-template";
/// Annotation on the Secret of a login. While it is `true` and the cluster has no `hba` lines, the URIs for libpq and
/// pgjdbc require channel binding. New Secrets get it, and you may set or remove it.
pub const CHANNEL_BINDING: &str = "matriarch.dev/channel-binding";
/// Annotation on the Secret `<cluster>-app`: the accepted spec has `hba` lines. The Secrets of PostgresRoles follow it.
pub const HAS_HBA_LINES: &str = "matriarch.dev/has-hba-lines";

/// Label on EndpointSlices: the name of their Service.
pub const SLICE_SERVICE: &str = "kubernetes.io/service-name";
/// Label on EndpointSlices: the program that writes them.
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Annotation on EndpointSlices: the epoch of the leader that wrote the slice (K2).
pub const SLICE_EPOCH: &str = "matriarch.dev/epoch";
/// Annotation on the Lease: the record as JSON (K20).
pub const RECORD: &str = "matriarch.dev/record";
/// Annotation on the members' PVCs: what a later cluster of the same name must know about the data.
pub const VOLUME_NOTE: &str = "matriarch.dev/volume-note";
/// Annotation on the pod template: the hash of all settings whose change requires a new pod.
pub const TEMPLATE_HASH: &str = "matriarch.dev/template-hash";
/// Annotation on each object that got labels or annotations from `spec.commonMetadata`: their keys.
pub const COMMON_METADATA: &str = "matriarch.dev/common-metadata";
/// Annotation on the proxies' Deployment and a volume repository's StatefulSet: a digest of the pod template
/// without `spec.commonMetadata`.
pub const TEMPLATE_DIGEST: &str = "matriarch.dev/template-digest";
/// Annotation on a PostgresCluster whose `podTemplate` names the agent's image: the revision of that agent. On the
/// StatefulSet, the operator notes the lowest revision that a member may run.
pub const AGENT_REVISION: &str = "matriarch.dev/agent-revision";
/// Annotation on the StatefulSet while a pod is missing: the pod's name and the current minute. Each change
/// of the value makes the StatefulSet controller retry creating the pod.
pub const ASKED_FOR: &str = "matriarch.dev/asked-for";
/// Annotation on the pods of the session proxy: a digest of their Secrets. Each change of the value makes the
/// kubelet update the mounted files at once.
pub const CERTIFICATES: &str = "matriarch.dev/certificates";
/// Annotation on a PostgresCluster: when the value changes, all members restart in order.
pub const RESTARTED_AT: &str = "matriarch.dev/restarted-at";
/// Annotation on a PostgresCluster: a new value gives a major upgrade a new check and another attempt.
pub const UPGRADE_ATTEMPT: &str = "matriarch.dev/upgrade-attempt";
/// Annotation on a PostgresCluster: the generation in which the plugin has written `update.major`. The risks that
/// it accepts do not count for an upgrade that a later edit asks for.
pub const UPGRADE_GENERATION: &str = "matriarch.dev/upgrade-generation";
/// Annotation on a PostgresCluster: when the value changes, the operator replaces the CA (K10).
pub const ROTATE_CA: &str = "matriarch.dev/rotate-ca";
/// Annotation on a PostgresCluster: a list of members, such as `pg-1,pg-2`. A rotation of the certificate
/// CA does not wait for these members while they are unreachable.
pub const ROTATE_CA_WITHOUT: &str = "matriarch.dev/rotate-ca-without";

/// Annotation on a PostgresCluster that forces a promotion. It applies only while its `epoch` equals the
/// epoch in the cluster's status. Example: `{"member": "pg-1", "epoch": 7, "allowDataLoss": true}`.
pub const PROMOTE: &str = "matriarch.dev/promote";
/// Asks the active site to switch over: JSON with `clusterUid` of `status.site`, and `epoch` of `status`.
pub const SITE_SWITCHOVER: &str = "matriarch.dev/site-switchover";
/// Promotes the standby site: like `site-switchover`, with `allowDataLoss` and optionally `stopPartner` true.
pub const SITE_PROMOTE: &str = "matriarch.dev/site-promote";
/// Annotation on a PostgresCluster that asks for a switchover. Example: `{"epoch": 7, "to": "pg-1"}`.
pub const SWITCHOVER: &str = "matriarch.dev/switchover";
/// Annotation on a PostgresCluster that asks for a new clone. Example: `{"member": "pg-2", "claimUid": "…"}`.
pub const RECLONE: &str = "matriarch.dev/reclone";
/// Annotation on a PostgresCluster: when the value changes, the operator replaces the volumes that are larger
/// than the spec says, or of another class.
pub const REPLACE_VOLUMES: &str = "matriarch.dev/replace-volumes";
/// Annotation on a PVC that is to be replaced. The PVC does not grow, and its size does not count for
/// other volumes.
pub const RETIRED: &str = "matriarch.dev/retired";
/// Annotation on the PVC of a member that has reported diverged WAL, because a member that is down reports nothing.
pub const DIVERGED_WAL: &str = "matriarch.dev/diverged-wal";
/// Annotation on a PostgresCluster: while it is set, the operator tries a new pod of each pool as a dry run, and
/// repeats the value in `status.podCheck.request`.
pub const CHECK_PODS: &str = "matriarch.dev/check-pods";
/// Annotation on a PostgresCluster, in which `kubectl matriarch stop` keeps `spec.instances` for `start`.
pub const INSTANCES_BEFORE_STOP: &str = "matriarch.dev/instances-before-stop";
/// Marks the objects of `kubectl matriarch restore --in-place`. It is a label with the cluster's name on the ConfigMap
/// that has the progress, and an annotation with the UID of that ConfigMap on the clusters that the command creates.
/// It is also the finalizer that keeps the deleted PostgresCluster until its volumes are gone.
pub const IN_PLACE_RESTORE: &str = "matriarch.dev/in-place-restore";
/// Annotation on a PostgresCluster without data: lets it begin without the writes in its own earlier backups. The value
/// is the directory that the condition `Ready` names, or `all`, with which the cluster does not look for such backups.
pub const IGNORE_BACKUPS: &str = "matriarch.dev/ignore-backups";

/// With the name of a pool appended, an annotation on a PostgresCluster that holds the delayed standbys of that pool:
/// `hold`, or a time to replay up to, such as `2026-12-24T15:29:00Z`. Only `resume` ends the hold.
pub const REPLAY_PREFIX: &str = "matriarch.dev/replay-";

/// [`REPLAY_PREFIX`] with the name of `pool`.
pub fn replay_annotation(pool: &str) -> String {
    format!("{REPLAY_PREFIX}{pool}")
}

/// These annotations keep Argo CD from deleting an object and from reporting it as out of sync.
///
/// If an object has no owner, Argo CD can take its label `app.kubernetes.io/instance` as the name of its Argo
/// CD application. We set that label to the cluster's name, which is often the application's name too.
/// Without the annotations, Argo CD would then prune the object, because it is not in Git.
pub const FOR_ARGO_CD: [(&str, &str); 2] = [
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
];

/// Whether only the operator may set this label or annotation on the objects that it makes.
pub fn is_reserved(key: &str) -> bool {
    key == MANAGED_BY_KEY || key.starts_with("matriarch.dev/")
}

/// The common labels of a cluster's objects.
pub fn of_cluster(cluster: &str) -> BTreeMap<String, String> {
    [(NAME_KEY, "postgresql"), (INSTANCE_KEY, cluster), (MANAGED_BY_KEY, MANAGED_BY), (CLUSTER, cluster)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// The selector of the pods of one pool. It must never change, because a StatefulSet's selector is immutable.
pub fn pool_selector(cluster: &str, pool: &str) -> BTreeMap<String, String> {
    [(CLUSTER, cluster), (POOL, pool)]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// [`pool_selector`] as a string, for list requests and the scale subresource.
pub fn pool_selector_text(cluster: &str, pool: &str) -> String {
    format!("{CLUSTER}={cluster},{POOL}={pool}")
}
