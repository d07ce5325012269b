//! The schema of `PostgresCluster`.
//!
//! The API server refuses every invalid value that the schema can detect, with a message that says what to
//! write instead. The operator reports all other invalid values in a condition. The schema contains only
//! fields that are implemented. `tests/integration/crd.rs` checks the schema's size and its length limits (K23). The
//! end-to-end tests check the CEL rules on a real API server.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};
use strum::Display;

mod backup;
mod backup_status;
mod backup_store;
mod bootstrap;
mod codes;
mod common_metadata;
mod durability;
mod logical_replication;
mod monitoring;
mod network;
mod pools;
mod postgres;
mod proxy;
mod restore;
mod restore_drill;
mod restore_status;
mod scheduling;
mod service_account;
mod services;
pub mod status;
mod storage;
mod tls;
mod update;
mod volume_fault;

pub use backup::{Backup, BackupSource, BackupType, Repository, Retention, Schedule};
pub use backup_status::{ArchiveGap, BackupStatus, GapCause, LastBackup, RepositoryStatus};
pub use backup_store::{
    Azure, AzureIdentity, Gcs, GcsIdentity, S3, S3CredentialsKeys, S3Identity, Store, StoreAccess, Volume,
    keys as backup_keys,
};
pub use bootstrap::{Bootstrap, Init, LocaleProvider, ObjectKey, SqlFile};
pub use codes::{FailoverCode, ProblemCode, RefusalCode};
pub use common_metadata::CommonMetadata;
pub use durability::{Durability, DurabilityMode, Failover, WhenShort};
pub use logical_replication::{LogicalReplication, LogicalSlotStatus, SlotLoss};
pub use monitoring::{Monitoring, QuerySource};
pub use network::MemberNetworkPolicy;
pub use pools::{Pool, PoolRole, ReplayStatus, UnknownPoolRole};
pub use postgres::extension_image::ExtensionImage;
pub use postgres::{HbaSecret, Postgres, SuperuserLogin, TlsVersion, Tuning};
pub use proxy::{Proxy, ProxyMode};
pub use restore::{Restore, RestoreTarget};
pub use restore_drill::{LastDrill, Obstacle, RestoreDrill, RestoreDrillStatus, RunningDrill};
pub use restore_status::{LastStop, RestoreEnd, RestoreProof, Restored, WalSwitch};
pub use scheduling::{Resources, Scheduling, SecurityContext};
pub use service_account::MemberAccount;
pub use services::{
    ExternalTrafficPolicy, IpFamilyPolicy, ReadService, ServiceOptions, ServiceType, Services, WriteService,
};
pub use status::{FixedField, Pinned, PostgresClusterStatus};
pub use storage::{AutoGrow, Storage};
pub use tls::{SecretReference, Tls, keys as tls_keys};
pub use update::{RefusedImage, Update, UpdateStrategy};
pub use volume_fault::{FaultyVolume, Remount, VolumeFault};

/// The desired state of one PostgreSQL cluster: a primary, its standbys, and how they fail over.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "matriarch.dev",
    version = "v1alpha1",
    kind = "PostgresCluster",
    plural = "postgresclusters",
    shortname = "pgc",
    category = "matriarch",
    namespaced,
    status = "PostgresClusterStatus",
    derive = "PartialEq",
    doc = "A PostgreSQL cluster that elects its own leader and loses no acknowledged write.",
    scale(
        spec_replicas_path = ".spec.instances",
        status_replicas_path = ".status.instances",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Master", type_ = "string", json_path = ".status.master", description = "The member that accepts writes"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#,
        description = "Whether writes succeed"
    ),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.epoch", description = "Grows with each election and each start of a primary"),
    printcolumn(name = "Timeline", type_ = "integer", json_path = ".status.timeline", description = "The timeline of PostgreSQL"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(name = "Version", type_ = "integer", json_path = ".status.pinned.version", description = "The major version of PostgreSQL"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.size() <= 40").message(
        "metadata.name: must have at most 40 characters, because names of pods and Services are made from it"
    ),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message(
        "metadata.name: must be a DNS label that begins with a letter, such as orders-db (no dots, no upper case)"
    ),
    validation = Rule::new("!has(self.spec.services.write.name) || self.spec.services.write.name != self.metadata.name + '-pods'").message(
        "spec.services.write.name: <name>-pods is the headless Service of the members; choose another name"
    ),
    validation = Rule::new("!has(self.spec.services.read.name) || self.spec.services.read.name != self.metadata.name + '-pods'").message(
        "spec.services.read.name: <name>-pods is the headless Service of the members; choose another name"
    ),
    validation = Rule::new("!has(self.spec.pools) || self.spec.pools.all(pool, pool.role != 'reporting' || ((!has(self.spec.services.write.name) || self.spec.services.write.name != self.metadata.name + '--' + pool.name) && (!has(self.spec.services.read.name) || self.spec.services.read.name != self.metadata.name + '--' + pool.name)))").message(
        "spec.services: <name>--<pool> is the Service of a reporting pool; choose another name for the Service or the pool"
    ),
    validation = Rule::new(once_there_is_data("!has(self.spec.site) || !has(oldSelf.spec.site) || self.spec.site.name == oldSelf.spec.site.name"))
        .message("site.name: cannot be changed once there is data; is this the manifest of the other site?"),
    validation = Rule::new(once_there_is_data(
        "!has(self.spec.pools) || !has(oldSelf.spec.pools) || self.spec.pools.all(pool, oldSelf.spec.pools.all(old, old.name != pool.name || old.role == pool.role))"
    )).message("spec.pools.role: cannot be changed; add a pool with another name, or remove this pool first and then add it again"),
    validation = Rule::new(once_in_effect(
        FixedField::Version,
        "!has(oldSelf.spec.version) || !has(self.spec.version) || self.spec.version == oldSelf.spec.version || (has(self.status.pinned) && (self.spec.version == self.status.pinned.version || (self.spec.version > self.status.pinned.version && has(self.spec.update) && has(self.spec.update.major) && self.spec.update.major.to == self.spec.version)))"
    )).message("spec.version: to upgrade, repeat the higher version in spec.update.major.to; the only way to a lower version is a restore or a dump"),
    validation = Rule::new(once_in_effect(
        FixedField::Bootstrap,
        &Init::unchanged_rule()
    )).message("spec.bootstrap.init: was used when the cluster was made and cannot be changed any more, except for sql; use SQL instead")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(format!("self.durability.mode != 'quorum' || self.instances == 0 || self.instances + {SPARES} == 1 || self.durability.acks < self.instances + {SPARES}"))
        .message("durability.acks: must be smaller than instances, since each acknowledgement comes from another standby; write instances - 1 or less, such as acks: 2 with instances: 3; spares count as instances"),
    // The rule above refuses fewer members.
    validation = Rule::new(format!("has(self.durability.whenShort) || self.durability.mode != 'quorum' || self.instances == 0 || self.instances + {SPARES} != self.durability.acks + 1"))
        .message("durability.whenShort: must be written, because commits need every standby of this cluster. Better add a member, so that instances and spares are acks + 2, which is 3 by default. Otherwise write `durability: {whenShort: block}`, and writes stop while any member is away; or `durability: {whenShort: continue}`, and writes go on with fewer copies, so that another failure can lose them"),
    validation = Rule::new("!has(self.pools) || self.pools.all(pool, !has(pool.storage) || !isQuantity(pool.storage.size) || !isQuantity(self.storage.size) || !quantity(pool.storage.size).isLessThan(quantity(self.storage.size)))")
        .message("pools.storage.size: each member has a copy of all data; write at least storage.size, or remove the pool's storage"),
    validation = Rule::new("!has(self.bootstrap.restore) || has(self.bootstrap.restore.cluster) || (has(self.bootstrap.restore.repository) && has(self.backup) && self.backup.repositories.exists(it, it.name == self.bootstrap.restore.repository && has(it.encryptionSecret)))")
        .message("bootstrap.restore: needs a cluster, or its repository in backup.repositories, with the encryptionSecret that its backups were made with"),
    validation = Rule::new("!has(self.bootstrap.restore) || !has(self.bootstrap.restore.optional) || !self.bootstrap.restore.optional || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.readOnly) || !it.readOnly)")
        .message("bootstrap.restore.optional: needs a repository that this cluster makes backups in, or it would restore old data after the next loss; remove readOnly"),
    validation = Rule::new("!has(self.bootstrap.restore) || !has(self.bootstrap.restore.repositoryAsOf) || has(self.bootstrap.restore.cluster) || !has(self.bootstrap.restore.repository) || !has(self.backup) || self.backup.repositories.all(it, it.name != self.bootstrap.restore.repository || !has(it.volume))")
        .message("bootstrap.restore.repositoryAsOf: needs a bucket that keeps versions, and a volume keeps none; remove it"),
    validation = Rule::new("!has(self.logicalReplication) || !self.logicalReplication.enabled || self.durability.mode != 'async'")
        .message("logicalReplication: with durability.mode async, a failover takes back commits that consumers have seen; write mode: quorum"),
)]
pub struct PostgresClusterSpec {
    /// Major version of PostgreSQL, 15 to 19. When left out, the operator picks its current default version,
    /// and the cluster stays on that version. Once there is data, it can only be raised, with `update.major`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = ::parameters::NEWEST_MAJOR))]
    #[x_kube(validation = Rule::new(format!("self >= {}", ::parameters::OLDEST_MAJOR)).message(too_old().as_str()))]
    pub version: Option<i32>,

    /// Image of PostgreSQL. It needs nothing of Matriarch, but the official images are untested. When left
    /// out, the operator uses its default image for `version` and rolls out new minor versions according to
    /// `spec.update`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9][A-Za-z0-9._/:@-]*$')")
        .message("image: write an image reference such as registry.example/postgres:17.6"))]
    pub image: Option<String>,

    /// When the kubelet pulls the image.
    #[serde(default)]
    pub image_pull_policy: ImagePullPolicy,

    /// Number of members, the primary included. 0 stops the cluster and keeps its data.
    #[serde(default = "default_instances")]
    #[schemars(range(min = 0, max = 16))]
    pub instances: i32,

    /// Volumes of the members.
    pub storage: Storage,

    /// More members with special tasks: reporting members, spares and delayed standbys. `instances` does not count them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub pools: Vec<Pool>,

    /// How many copies of a write must exist before it is acknowledged.
    #[serde(default)]
    pub durability: Durability,

    /// When the cluster fails over, and which standby it prefers.
    #[serde(default)]
    pub failover: Failover,

    /// Settings of PostgreSQL.
    #[serde(default)]
    pub postgres: Postgres,

    /// Lets consumers read changes through logical slots, and keeps those slots through a failover.
    /// Needs the mode `quorum`.
    #[serde(default, skip_serializing_if = "LogicalReplication::is_disabled")]
    pub logical_replication: LogicalReplication,

    /// Makes this cluster one of two sites of a database. No field says which of them is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<crate::site::Site>>,

    /// Resources of the PostgreSQL container. When left out, the container has no limits. It then requests
    /// 100m of CPU and the memory that PostgreSQL's parameters need, but at least 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Where members may run. By default, members are spread over the available nodes and zones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scheduling: Option<Scheduling>,

    /// User and group of the members' processes. Write `{}` if the platform assigns the IDs itself.
    #[serde(default)]
    pub security_context: SecurityContext,

    /// The members' ServiceAccount, `<cluster>-member`. Changing an annotation that begins with
    /// `eks.amazonaws.com/` replaces all pods, because EKS reads these only when a pod is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<MemberAccount>,

    /// The Services that route to the primary and to the standbys.
    #[serde(default)]
    pub services: Services,

    /// Labels and annotations for all objects of the cluster, including pods and PVCs. A change
    /// replaces no pod.
    #[serde(default, skip_serializing_if = "CommonMetadata::is_empty")]
    pub common_metadata: CommonMetadata,

    /// Adds the Services `<cluster>-pgproxy` and `<cluster>-pgproxy-read`, whose sessions continue through switchovers and failovers. Write
    /// `{}` for the defaults. Adding or removing this field leaves direct connections alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<Proxy>,

    /// The certificate that PostgreSQL presents to clients. By default, it is issued by the cluster's own
    /// CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,

    /// The NetworkPolicy that restricts connections to members.
    #[serde(default)]
    pub network_policy: MemberNetworkPolicy,

    /// How the first primary is created. Once there is data, only `restore` and `init.sql` can be changed, which
    /// changes no data.
    #[serde(default)]
    pub bootstrap: Bootstrap,

    /// Enables WAL archiving and backups. Adding or removing this field replaces all pods once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,

    /// Other namespaces whose PostgresRoles and PostgresDatabases may refer to this cluster. The cluster's
    /// own namespace is always allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    pub database_namespaces: Vec<String>,

    /// Gives roles and databases to a namespace that cannot take them by itself: those that were made by SQL,
    /// that belong to another namespace, or whose namespace is not known. The first entry with a name counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 65))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["namespace".into()]))]
    pub database_assignments: Vec<crate::databases::Assignment>,

    /// Lets namespaces in `databaseNamespaces` have extensions that only a superuser can create.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["namespace".into()]))]
    pub database_allowances: Vec<crate::databases::Allowance>,

    /// A Secret of yours with the password of the role `bootstrap.init.owner`. The operator copies the password
    /// into `<cluster>-app`, and never writes to your Secret. When left out, the password stays, or is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_password_secret: Option<Box<crate::databases::SecretKey>>,

    /// A Secret of yours with the password of the superuser `postgres`. The operator copies the password into
    /// `<cluster>-superuser`, and never writes to your Secret. When left out, the password stays, or is generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superuser_password_secret: Option<Box<crate::databases::SecretKey>>,

    /// More keys, annotations and labels of the Secret `<cluster>-app`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_secret_template: Option<Box<crate::databases::SecretTemplate>>,

    /// Metrics of your own, beside PostgreSQL's statistics that every member exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub monitoring: Option<Monitoring>,

    /// When members are updated after the operator's default PostgreSQL image has changed, and major upgrades.
    #[serde(default)]
    pub update: Update,

    /// A pod template that is merged over the generated one. It can add or replace values, not remove them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "crate::schema::preserved")]
    pub pod_template: Option<serde_json::Value>,

    /// Stops the operator from changing the cluster. Elections and renewals of certificates continue.
    #[serde(default)]
    pub paused: bool,

    /// Selects what happens to the volumes when this object is deleted.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl PostgresClusterSpec {
    /// How many members can lead: `instances` and the spares.
    pub fn electable_members(&self) -> i32 {
        let spares = self.pools.iter().filter(|pool| pool.role == PoolRole::Spare);
        self.instances + spares.map(|pool| pool.instances).sum::<i32>()
    }
}

/// Wraps a CEL rule so that it applies only once the cluster has data, and only while `field` has the value
/// that this data was made with. Otherwise the user must be able to correct the field (K23).
fn once_in_effect(field: FixedField, rule: &str) -> String {
    let is_correctable =
        format!("has(self.status.correctable) && '{}' in self.status.correctable", field.path());
    format!("{} || ({is_correctable})", once_there_is_data(rule))
}

fn once_there_is_data(rule: &str) -> String {
    format!("!has(self.status) || !has(self.status.systemIdentifier) || ({rule})")
}

/// A CEL expression for the number of spares in a spec.
const SPARES: &str =
    "(has(self.pools) ? self.pools.map(pool, pool.role == 'spare' ? pool.instances : 0).sum() : 0)";

/// The validation message for a `version` that is too old. A plain `minimum` in the schema would only name
/// the lowest allowed version, but the user also needs to know what to do with the old database.
fn too_old() -> String {
    format!(
        "version: write {} or later; older versions of PostgreSQL do not work and get no more fixes. Dump the database and restore it into a new cluster",
        ::parameters::OLDEST_MAJOR
    )
}

/// With three members, one can fail while the other two still acknowledge commits and elect a leader.
fn default_instances() -> i32 {
    3
}

/// When the kubelet pulls an image.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema, Display,
)]
pub enum ImagePullPolicy {
    /// At every start of a container.
    Always,
    /// Only if the image is not on the node.
    #[default]
    IfNotPresent,
    /// Never: the image must already be on the node.
    Never,
}

/// Selects what happens to the volumes when the PostgresCluster is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum DeletionPolicy {
    /// Keeps the PVCs, the record, the CA, and the Secrets of the superuser and
    /// the application. A new cluster of the same name adopts them.
    #[default]
    Retain,
    /// Deletes everything, including the volumes.
    Delete,
}
