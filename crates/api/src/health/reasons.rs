//! The reasons of conditions and Events.
//!
//! Reasons are a bounded set because metrics and alerts use them as labels. To add one, write a variant with a
//! comment, which becomes its entry in the reference. If it is harmless, also name it in [`Reason::level`].
//! For a member's warning, also see [`Reason::is_of_leader`] and [`Reason::escalation`].

use serde::{Deserialize, Serialize};

use super::{Escalation, Kind, Level, Repetition};
use crate::ProblemCode;

/// The reason of a condition or an Event. Users see the name of the variant.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
)]
pub enum Reason {
    /// The primary accepts writes in the current epoch.
    Writable,
    /// No member leads.
    NoMaster,
    /// The first primary is being created, or waits for its first standby.
    Initialising,
    /// The first primary cannot be created until a user corrects a problem.
    CannotInitialise,
    /// The record is unusable, or is missing although volumes exist. The operator rebuilds a missing record
    /// from the reports of all members. If it cannot, an administrator must restore the record (K15).
    RecordLost,
    /// A member knows a newer record than the Lease holds, as after a restore of etcd.
    RecordOutdated,
    /// A lost record was restored from the reports of all members (§2).
    RecordRebuilt,
    /// The write Service (`<cluster>-pgwrite`) does not route to the primary of the current epoch yet.
    RoutePending,
    /// Commits wait, because too few standbys acknowledge WAL.
    CommitsWait,
    /// A member's volume hangs, fails or holds damaged data.
    VolumeFaulty,
    /// A pod is deleted after two minutes of I/O errors, so that its volume is mounted again.
    Remounting,
    /// Everything is as the spec says.
    Settled,
    /// Members are being replaced one at a time.
    Rolling,
    /// Members are being added or removed.
    Scaling,
    /// A member is being cloned again on another node (K14).
    Replacing,
    /// PostgreSQL is being restarted to apply changed parameters.
    Restarting,
    /// A major upgrade is under way.
    Upgrading,
    /// A major upgrade waits for the user, for the end of an obstacle, or for a maintenance window.
    UpgradeWaits,
    /// The check has found no obstacle to a major upgrade.
    NoObstacle,
    /// A member keeps WAL that the leader's history lacks.
    DivergedWalKept,
    /// No member keeps diverged WAL.
    NothingKept,
    /// No member reports that its volume is 80 % full.
    EnoughSpace,
    /// Volumes are being expanded.
    Expanding,
    /// A volume is 80 % full and has reached `storage.autoGrow.limit`.
    LimitReached,
    /// A volume is 80 % full, and its expansion has failed, makes no progress, or cannot be asked for.
    NotExpanding,
    /// Someone changed a role, its password or its expiry with SQL. The operator does not revert the change.
    ChangedBySql,
    /// The standby site has other passwords than the active site, and would set them when it takes over.
    ChangedByTakeover,
    /// An access that the spec does not ask for stays, because existing clients may depend on it: the
    /// superuser's login over the network, the rights of another namespace's role, or rights that differ from a spec.
    KeptFromBefore,
    /// Nothing says where the superuser could log in from before, so it logs in only inside the pods.
    SuperuserKeptLocal,
    /// The data is not what `bootstrap.restore` asks for, because it existed before.
    RestoreSkipped,
    /// `bootstrap.restore` or `bootstrap.import` was added or changed when the cluster already had data, which stays as it is.
    ChangedLater,
    /// The data existed before, and the same `bootstrap.restore` had made it.
    RestoredBefore,
    /// The data existed before, and nothing says which restore made it.
    OriginUnknown,
    /// Members or session proxies wait for a running import.
    Importing,
    /// An import has ended, and `status.import.report` says how the copy differs from its source.
    Imported,
    /// Nothing was imported, because the cluster had data already, or found that of an earlier cluster of its name.
    DataExisted,
    /// The data is from an import with `acceptMissingWrites`, such as a rehearsal, and `bootstrap.import` lacks that field.
    ImportIncomplete,
    /// Nothing was imported, because an optional restore found backups.
    RestoredInstead,
    /// The source counted changed rows during the import.
    SourceWritten,
    /// The source counted no changed rows during the import.
    SourceUnchanged,
    /// The source could not tell whether it was written to, for example because it is a standby.
    ChangesUnknown,
    /// The members' agent is older than the last release, so the operator holds the cluster until it is stopped.
    AgentTooOld,
    /// An agent or a session proxy has an earlier revision, and should be replaced.
    OlderRevision,
    /// The leader has not reported the revision of every session proxy.
    RevisionUnknown,
    /// No session proxy needs to be replaced.
    ProxiesUpToDate,
    /// The role or database in PostgreSQL matches its PostgresRole or PostgresDatabase.
    Applied,
    /// PostgreSQL refuses to create a role or database, the name is already taken, or it is not usable as declared.
    RefusedByPostgreSQL,
    /// The leader has not yet created the requested role or database.
    Waiting,
    /// The PostgresRole or PostgresDatabase is in a namespace that the cluster does not allow.
    NamespaceNotAllowed,
    /// The operator lacks permission to read a namespace that is listed in `spec.databaseNamespaces`.
    NamespaceNotReadable,
    /// A PostgresRole or PostgresDatabase refers to a cluster that does not exist.
    ClusterNotFound,
    /// The Secret that should hold a role's password does not exist, or lacks the password's key.
    PasswordMissing,
    /// A password has characters that nobody types, or that drivers treat differently.
    StrayCharacters,
    /// A password has the form of a SCRAM or MD5 hash. That text logs in, and the password behind it does not.
    LooksLikeHash,
    /// Neither a PostgresDatabase nor `bootstrap.init` has the database that a role's Secret names.
    NoSuchResource,
    /// `update.strategy` is `manual`, so the user must start the roll-out of a new default image.
    Manual,
    /// No maintenance window is open.
    OutsideWindow,
    /// Other clusters get the new image first.
    Queued,
    /// A newer minor version of PostgreSQL has fixes that a member lacks.
    OldMinorVersion,
    /// All members run the newest minor version of PostgreSQL that is known to the operator.
    NewestMinorVersion,
    /// `spec.instances` is 0.
    Stopped,
    /// The certificate that `spec.tls` names cannot be used.
    CertificateRefused,
    /// A certificate was not renewed in time, and expires soon.
    RenewalOverdue,
    /// The Secret of a password or of the certificate authority was missing, and has new values.
    SecretReplaced,
    /// The Secret with the key of the backups is gone.
    BackupKeyLost,
    /// `spec.paused` is set.
    Paused,
    /// All members are healthy.
    AllHealthy,
    /// Some members are missing or not ready.
    MembersMissing,
    /// All members are ready, but one of them reports a problem that needs attention.
    MemberProblem,
    /// All members serve, but a sidecar keeps a pod from being ready.
    SideCarNotReady,
    /// The members' ServiceAccount was deleted, so the API server refuses the tokens of the older pods.
    TokenRefused,
    /// A new pod could not start, so the operator replaces no ready one.
    ReplacementBlocked,
    /// Enough standbys are streaming WAL.
    Quorum,
    /// Too few standbys are streaming WAL.
    NoQuorum,
    /// Several members that can lead are on the same node.
    MembersTogether,
    /// All session proxies are on the same node.
    ProxiesTogether,
    /// Every commit reaches a standby outside the leader's zone.
    AcrossZones,
    /// A commit can be acknowledged before it has left the leader's zone.
    WithinOneZone,
    /// The zone of a member is not known.
    ZoneUnknown,
    /// No synchronous standby lacks a logical slot.
    SlotsReady,
    /// A synchronous standby lacks a logical slot, which a failover to that standby would lose.
    SlotNotReady,
    /// A logical slot keeps at least half of `max_slot_wal_keep_size`.
    SlotNearLimit,
    /// A logical slot is lost, so its consumer must copy its tables again.
    LogicalSlotLost,
    /// This version of PostgreSQL loses its logical slots at each change of leader.
    VersionTooOld,
    /// `logicalReplication` was switched off, but stays in effect until all logical slots are dropped.
    SlotsRemain,
    /// `spec.site` was removed, and the members have yet to check that the partner has not taken over.
    LeavingGroup,
    /// This is the standby site.
    StandbySite,
    /// The site's group has files of another database or key.
    ForeignFiles,
    /// The spec is accepted.
    Accepted,
    /// The spec is accepted, but it has risks or parts without effect. Each has an Event of its own.
    AcceptedWithWarnings,
    /// The spec is refused; the running cluster stays as it was.
    Refused,
    /// PostgreSQL refuses parameters; the last valid ones stay in effect.
    ParametersRefused,
    /// The API server refuses the pod template; the running members stay as they are (K22).
    PodTemplateRefused,
    /// The mode stays `quorum`, because a changed liveness probe is too slow for `async`.
    ProbeTooSlow,
    /// An object that the operator needs to create already exists and has another owner.
    NameTaken,
    /// An annotation `matriarch.dev/replay-<pool>` cannot be read, names a future time, or names no delayed standbys.
    ReplayRefused,
    /// A delayed standby gets a change of the spec only when its replay is no longer held.
    ShadowHeld,
    /// The first updated member did not become healthy in time.
    FirstMemberUnhealthy,
    /// The operator removed a selector from the Service `<cluster>-pgwrite` or `pgread`. These Services must have no
    /// selector, because the leader writes their EndpointSlices (K1).
    SelectorTakenAway,
    /// Kubernetes refused an object.
    ObjectRefused,
    /// The cluster is being deleted.
    Deleting,
    /// There is a backup, and the write-ahead log is archived.
    BackedUp,
    /// The backup of a PostgresBackup has not started.
    Pending,
    /// The backup of a PostgresBackup is being made.
    Running,
    /// The backup of a PostgresBackup is in the repository.
    Completed,
    /// The backup of a PostgresBackup has failed, and is not retried.
    Failed,
    /// The first backup is being made.
    FirstBackup,
    /// Archiving the write-ahead log or making a backup fails.
    BackupFails,
    /// The write-ahead log is archived, but more slowly than it is written.
    ArchiveBehind,
    /// The last backup has pages with wrong checksums.
    BackupDamaged,
    /// A repository's archive lacks some of the WAL that was written after its last backup.
    WalMissing,
    /// The restored data is that of the target.
    TargetReached,
    /// A restore without a target has replayed everything that was archived.
    EndOfArchive,
    /// The database went on in a later directory than the one that was restored.
    LaterWritesMissing,
    /// The archive ends before the target time, and nothing shows whether the original wrote more.
    EndsBeforeTarget,
    /// The original was lost while it archived several segments, and the data ends at the first that is missing.
    EndsAtMissingSegment,
    /// A failover abandoned WAL near the end of the restore, so the data may differ from what the original had.
    WalAbandoned,
    /// The whole archive is restored, but the original or another repository may have more.
    EndUnconfirmed,
    /// The restored data ends after `DROP DATABASE` has begun, and before it has committed.
    DatabaseUnusable,
    /// The restored data uses an extension whose module did not load.
    ModulesMissing,
    /// A member serves, or the data was restored, with an image in which a collation has another version.
    CollationsDiffer,
    /// The restore into a temporary cluster and all checks succeeded.
    RestoreDrillPassed,
    /// The backups could not be restored, or a check failed.
    RestoreDrillFailed,
    /// No restore drill has run yet.
    NoRestoreDrill,
    /// The CA is being replaced; certificates stay valid meanwhile.
    Rotating,
    /// All session proxies get connections.
    Serving,
    /// Session proxies are being started.
    Starting,
    /// Something keeps a session proxy from starting, or from reaching the members.
    ProxiesMissing,
    /// `spec.proxy` was removed, and the proxies still end their sessions.
    Draining,
    /// `spec.proxy` was removed while the ordinary keys of the Secrets named the proxy.
    DefaultProxyRemoved,
    /// Certificates are valid.
    Valid,
    /// Certificates are valid, but that of `spec.tls` does not name every host that clients may use.
    HostsNotCovered,

    // Events of the operator.
    /// The operator has deleted a member's pod, so that a new one replaces it.
    MemberReplaced,
    /// The application's Secret was a copy that led to another namespace, and is corrected now.
    SecretCopied,
    /// The operator has undone someone else's edit of a StatefulSet or of the session proxies' Deployment.
    EditUndone,
    /// A request waits until it can begin.
    RequestWaiting,
    /// A request is being carried out.
    RequestRunning,
    /// A request has been carried out.
    RequestDone,
    /// A request is refused.
    RequestRefused,
    /// The annotation of a request was removed before the request had ended.
    RequestWithdrawn,
    /// A promoted site lacks archived commits, or cannot tell its partner.
    PromotionIncomplete,
    /// A role or database stays despite `deletionPolicy: Delete`, because something else claims it.
    NotDropped,

    // Events of the agent.
    /// A member has created the first data directory.
    Initialised,
    /// A member was promoted to primary.
    Promoted,
    /// A member has started as primary.
    Started,
    /// A member has copied the leader's data, or has restored a backup of the active site.
    Cloned,
    /// A member has rewound its data, and follows the leader again.
    Rewound,
    /// A member has copied the leader's data again, and keeps its diverged WAL aside.
    Rebuilt,
    /// A member has taken its files over to the new major version.
    Converted,
    /// A member has restarted PostgreSQL for parameters that need it.
    Restarted,
    /// A delayed standby has already replayed the time at which it should stop.
    ReplayTimePassed,
    /// A setting lets commits be acknowledged before a standby has them.
    DurabilityLowered,
    /// Somebody has changed settings of PostgreSQL outside the spec.
    SettingsChanged,
    /// The password in one of the cluster's Secrets fails, or a takeover would change the password of a managed role.
    PasswordsDiffer,
    /// A member's volume is nearly full.
    VolumeNearlyFull,
    /// A member cannot listen on its port for session proxies.
    ProxyPortUnavailable,
    /// A query of `spec.monitoring.queries` fails.
    MonitoringQueryFailed,
    /// PostgreSQL accepted no new connections, so the agent has killed its processes.
    NotAccepting,
    /// The WAL receiver of a standby was stuck, and was told to end.
    WalReceiverStuck,
    /// A standby rejects connections until a transaction with more than 64 savepoints ends on the primary.
    ManySavepoints,
    /// A subscription into the cluster keeps failing, or an error has disabled it. Its publisher keeps WAL meanwhile.
    SubscriptionFails,

    // The values of `ObstacleCode` that are not listed above.
    /// Of `UpgradeBlocked`: the new version does not accept the roles, schemas or settings.
    TrialFailed,
    /// Of `UpgradeBlocked`: the conversion would take longer than `maxPause`.
    PauseTooLong,
    /// Of `UpgradeBlocked`: there is a tablespace.
    Tablespace,
    /// Of `UpgradeBlocked`: a volume lacks locks, hard links or room.
    Volume,
    /// Of `UpgradeBlocked`: a member is not prepared.
    Member,
    /// Of `UpgradeBlocked`: the container `next` does not run the new version.
    WrongImage,
    /// Of `UpgradeBlocked`: the old version cannot pass on its logical slots or subscriptions.
    LogicalReplication,
    /// Of `UpgradeBlocked`: the consumer of a slot is behind.
    SlotBehind,
    /// Of `UpgradeBlocked`: a collation in use has another version in the new image.
    Collation,
    /// Of `UpgradeBlocked`: code of a role that is not trusted could run as the superuser.
    UntrustedCode,
    /// Of `UpgradeBlocked`: a backup is missing, is running or would not fit.
    Backup,
    /// Of `UpgradeBlocked`: Kubernetes would refuse to change the images.
    WritesRefused,
    /// Of `UpgradeBlocked`: the spec is refused, or its pods could not change their image quickly.
    PodSettings,
    /// Of `UpgradeBlocked`: an attempt was given up.
    AttemptFailed,

    // The values of `VolumeFault` that are not listed above.
    /// Of `VolumeFaulty`: no write has ended for `failover.volumeTimeout`.
    Stalled,
    /// Of `VolumeFaulty`: writes fail with an I/O error, or the file system has become read-only.
    IoError,
    /// Of `VolumeFaulty`: WAL that the member had flushed is unreadable or missing.
    WalDamaged,
    /// Of `VolumeFaulty`: PostgreSQL has read a page with a wrong checksum.
    PagesDamaged,

    // The values of `SiteState` that are not listed above.
    /// Of `StandbySiteCurrent`: a repository cannot be read or written.
    StoreFails,
    /// Of `StandbySiteCurrent`: this cluster has not joined its group.
    NotJoined,
    /// Of `StandbySiteCurrent`: a repository has no recent status of the partner.
    PartnerSilent,
    /// Of `StandbySiteCurrent`: both sites are active, or neither is.
    RolesDiffer,
    /// Of `StandbySiteCurrent`: the sites have other versions, libraries or names for the application.
    ProfilesDiffer,
    /// Of `StandbySiteCurrent`: the former active site has commits that are in no repository yet.
    RescuePending,
    /// Of `StandbySiteCurrent`: the standby site has no ready member, or lags.
    Behind,
    /// Of `StandbySiteCurrent`: nothing keeps the standby site from taking over without loss.
    Current,

    // The values of `SiteWarningReason` that are not listed above.
    /// Of `SiteWarning`: a takeover would lower a limit such as `max_connections`.
    LowerLimits,
    /// Of `SiteWarning`: `archiveTimeout` uses up the room for retained WAL within a few hours.
    ShortWalRetention,
    /// Of `SiteWarning`: the partner's reports are old when they arrive: a bucket is a replica, or a clock is wrong.
    LateReports,
    /// Of `SiteWarning`: the partner has removed `spec.site`, so it would not stop after a promotion.
    PartnerLeft,

    // serde also reads a reason of a newer release as this one, which must be the last.
    #[serde(other)]
    /// The state of the members is not known.
    Unknown,
}

impl Reason {
    /// How much a finding with this reason matters.
    pub fn level(self) -> Level {
        match self {
            Self::FirstBackup
            | Self::NoRestoreDrill
            | Self::ChangedLater
            | Self::OriginUnknown
            | Self::RevisionUnknown
            | Self::DurabilityLowered
            | Self::MonitoringQueryFailed
            | Self::ReplayTimePassed
            | Self::VersionTooOld => Level::Note,
            _ => Level::Attention,
        }
    }

    /// Whether a condition with this reason has a warning in its message, although its status is the good one.
    pub fn warns_while_good(self) -> bool {
        matches!(self, Self::AcceptedWithWarnings | Self::HostsNotCovered)
    }

    /// When the Event is repeated, because a user who has corrected one mistake must learn of the next.
    pub fn repetition(self) -> Repetition {
        match self {
            Self::ReplayRefused | Self::HostsNotCovered => Repetition::NewMessage,
            // These may quote the API server or the cluster's state, which change without an edit.
            Self::Refused | Self::PodTemplateRefused | Self::NameTaken => Repetition::NewMessageAfterEdit,
            Self::ParametersRefused => Repetition::NewRefusalOfMember,
            _ => Repetition::Never,
        }
    }

    /// Whether only the leader can have a warning with this reason. It ends when the member stops leading.
    pub fn is_of_leader(self) -> bool {
        matches!(
            self,
            Self::DurabilityLowered | Self::PasswordsDiffer | Self::ManySavepoints | Self::SubscriptionFails
        )
    }

    /// How a member's warning with this reason gets into the cluster's conditions.
    pub fn escalation(self) -> Escalation {
        match self {
            Self::VolumeNearlyFull => Escalation::Problem(ProblemCode::VolumeNearlyFull),
            Self::CollationsDiffer => Escalation::Problem(ProblemCode::CollationsDiffer),
            Self::PasswordsDiffer => Escalation::Condition(Kind::PasswordsDiffer),
            Self::DivergedWalKept => Escalation::Condition(Kind::DivergedMember),
            Self::ProxyPortUnavailable | Self::ManySavepoints => Escalation::Condition(Kind::Degraded),
            _ => Escalation::None,
        }
    }

    /// The name in conditions and Events.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Compares with the `reason` of a condition that Kubernetes has stored.
impl PartialEq<Reason> for String {
    fn eq(&self, other: &Reason) -> bool {
        self == other.as_str()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Reason;

    #[test]
    fn a_map_with_a_reason_of_a_newer_release_can_be_read() {
        let read: BTreeMap<Reason, u8> = serde_json::from_str(r#"{"NoMaster": 1, "Newer": 2}"#).unwrap();
        assert_eq!(read, BTreeMap::from([(Reason::NoMaster, 1), (Reason::Unknown, 2)]));
    }
}
