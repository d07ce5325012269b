//! The custom resources, and all names and formats that the operator and the agents share.
//!
//! This crate defines the schema of the resources: limits, defaults, CEL rules and their messages. It also
//! defines the shared [`names`], and the [`MemberSettings`] that the operator sends to members. It contains
//! no Kubernetes client. `tests/integration/crd.rs` checks that the CRDs in `crds/` match this code and stay small.

#![warn(missing_docs)]
#![expect(
    unreachable_pub,
    reason = "kube's derive repeats every struct, with its visibility, inside a function"
)]

pub mod agent_revision;
pub mod agent_status;
pub mod backups;
pub mod cluster;
mod crd;
pub mod cron;
pub mod databases;
pub mod diverged_wal;
mod duration;
pub mod health;
mod import;
pub mod major_upgrade;
pub mod member_pod;
pub mod names;
mod origin;
pub mod parameters;
pub mod requests;
mod scalar;
mod schema;
pub mod settings;
pub mod site;
mod size;
pub mod trial_restore;
pub mod volume_deletion;

pub use agent_revision::AgentRevision;
pub use backups::PostgresBackup;
pub use cluster::status::{LeaderStatus, OperatorStatus, PodCheck};
pub use cluster::{
    ArchiveGap, Azure, Backup, BackupSource, BackupStatus, BackupType, Bootstrap, DeletionPolicy, Durability,
    DurabilityMode, Failover, GapCause, Gcs, HbaSecret, ImagePullPolicy, Init, IpFamilyPolicy, LastBackup,
    LastDrill, LocaleProvider, ObjectKey, Obstacle, Pinned, Postgres, PostgresCluster, PostgresClusterSpec,
    PostgresClusterStatus, Proxy, ProxyMode, ReadService, RefusedImage, Repository, RepositoryStatus,
    Resources, Restore, RestoreDrill, RestoreDrillStatus, RestoreTarget, Retention, RunningDrill, S3,
    Schedule, Scheduling, SecretReference, SecurityContext, ServiceType, Services, SqlFile, Storage, Store,
    StoreAccess, SuperuserLogin, Tls, Update, UpdateStrategy, Volume, WhenShort, WriteService, backup_keys,
    status::{
        ElectorateStatus, FixedField, KeptWal, LastDataLoss, LastFailover, MemberRole, MemberStatus, Phase,
        ProxyRevisions,
    },
    tls_keys,
};
pub use cluster::{AutoGrow, ExtensionImage, Monitoring, QuerySource};
pub use cluster::{AzureIdentity, GcsIdentity, MemberAccount, S3Identity};
pub use cluster::{CommonMetadata, ExternalTrafficPolicy, ServiceOptions};
pub use cluster::{FailoverCode, ProblemCode, RefusalCode};
pub use cluster::{FaultyVolume, Remount, VolumeFault};
pub use cluster::{LastStop, RestoreEnd, RestoreProof, Restored, WalSwitch};
pub use cluster::{LogicalReplication, LogicalSlotStatus, SlotLoss};
pub use cluster::{Pool, PoolRole, ReplayStatus};
pub use crd::{UNOBSERVED, crds};
pub use databases::{PostgresDatabase, PostgresRole};
pub use duration::{Duration, DurationError};
pub use import::{
    Import, ImportDatabase, ImportPhase, ImportSource, ImportSslMode, ImportStatus, ImportSummary, ShortList,
};
pub use origin::Origin;
pub use scalar::Scalar;
pub use settings::MemberSettings;
pub use size::{Size, SizeError, parse_quantity};

/// The API group of every resource of this project.
pub const GROUP: &str = "matriarch.dev";
/// The version of the resources, as in `matriarch.dev/v1alpha1`.
pub const VERSION: &str = "v1alpha1";
/// The value of the `managed-by` labels on our objects, including EndpointSlices (K2).
pub const MANAGED_BY: &str = "matriarch.dev";

/// The default of a field that is true unless it is written.
fn yes() -> bool {
    true
}
