//! Types and reasons of conditions.
//!
//! Reasons are a bounded set of constants because metrics and alerts use them as labels.

/// The types of the conditions in `status.conditions`.
pub mod types {
    /// True only when a write succeeded in the current epoch.
    pub const READY: &str = "Ready";
    /// True while objects or members are being changed.
    pub const PROGRESSING: &str = "Progressing";
    /// True while fewer members than wanted are healthy.
    pub const DEGRADED: &str = "Degraded";
    /// True while enough members stream for commits and for the next failover.
    pub const QUORUM_AVAILABLE: &str = "QuorumAvailable";
    /// False if the operator refuses the spec. The API server refuses other errors at admission.
    pub const SPEC_VALID: &str = "SpecValid";
    /// True if a roll-out was stopped after its first member and reverted (K12).
    pub const ROLL_OUT_HALTED: &str = "RollOutHalted";
    /// True while a new default image of the operator waits to be rolled out.
    pub const UPDATE_WAITING: &str = "UpdateWaiting";
    /// True when a member runs an older minor version of PostgreSQL than the operator knows.
    pub const IMAGE_OUTDATED: &str = "ImageOutdated";
    /// True when a member runs with parameters that need a restart.
    pub const PENDING_RESTART: &str = "PendingRestart";
    /// True while a member keeps diverged WAL that nobody has deleted yet (§4 step 10).
    pub const DIVERGED_MEMBER: &str = "DivergedMember";
    /// True while the password in a Secret of the cluster does not log in, because it was changed by SQL.
    pub const PASSWORDS_DIFFER: &str = "PasswordsDiffer";
    /// True while the superuser logs in over the network although nobody asked for that.
    pub const SUPERUSER_OVER_NETWORK: &str = "SuperuserOverNetwork";
    /// True when there is a backup and the write-ahead log is archived.
    pub const BACKUP_HEALTHY: &str = "BackupHealthy";
    /// True while an archive lacks WAL that was written after its last backup.
    pub const ARCHIVE_GAP: &str = "ArchiveGap";
    /// True when the last restore drill has passed.
    pub const RESTORE_DRILL_PASSED: &str = "RestoreDrillPassed";
    /// True when every certificate is valid for longer than its renewal window.
    pub const CERTIFICATES_VALID: &str = "CertificatesValid";
}

/// The reasons of conditions and Events.
pub mod reasons {
    /// The primary accepts writes in the current epoch.
    pub const WRITABLE: &str = "Writable";
    /// No member leads.
    pub const NO_MASTER: &str = "NoMaster";
    /// The first primary is being created.
    pub const INITIALISING: &str = "Initialising";
    /// The first primary cannot be created before a user corrects something.
    pub const CANNOT_INITIALISE: &str = "CannotInitialise";
    /// The record is missing although volumes exist (K15). It is restored once all members have reported what they
    /// remember of it, otherwise by people.
    pub const RECORD_LOST: &str = "RecordLost";
    /// A lost record was restored from the reports of all members (§2).
    pub const RECORD_REBUILT: &str = "RecordRebuilt";
    /// `pgwrite` does not lead to the primary of the current epoch yet.
    pub const ROUTE_PENDING: &str = "RoutePending";
    /// Everything is as the spec says.
    pub const SETTLED: &str = "Settled";
    /// Members are being replaced one at a time.
    pub const ROLLING: &str = "Rolling";
    /// Members are being added or removed.
    pub const SCALING: &str = "Scaling";
    /// A member is cloned anew on another node (K14).
    pub const REPLACING: &str = "Replacing";
    /// PostgreSQL restarts for changed parameters.
    pub const RESTARTING: &str = "Restarting";
    /// A member keeps WAL that the leader's history lacks.
    pub const DIVERGED_WAL_KEPT: &str = "DivergedWalKept";
    /// No member keeps diverged WAL.
    pub const NOTHING_KEPT: &str = "NothingKept";
    /// Somebody has changed the role, its password or its expiry by SQL, and the change stays.
    pub const CHANGED_BY_SQL: &str = "ChangedBySql";
    /// The cluster is older than this option, and keeps the former behaviour, on which its clients may rely.
    pub const KEPT_FROM_BEFORE: &str = "KeptFromBefore";
    /// The members' agent does not know yet what the spec asks for.
    pub const AGENT_TOO_OLD: &str = "AgentTooOld";
    /// PostgreSQL has the role or database as its resource says.
    pub const APPLIED: &str = "Applied";
    /// PostgreSQL refuses a role or database, or has another one of that name.
    pub const REFUSED_BY_POSTGRESQL: &str = "RefusedByPostgreSQL";
    /// The leader has not made a role or database yet.
    pub const WAITING: &str = "Waiting";
    /// A role or database is in a namespace that its cluster does not allow.
    pub const NAMESPACE_NOT_ALLOWED: &str = "NamespaceNotAllowed";
    /// The operator may not read a namespace that a cluster allows.
    pub const NAMESPACE_NOT_READABLE: &str = "NamespaceNotReadable";
    /// A role or database names a cluster that does not exist.
    pub const CLUSTER_NOT_FOUND: &str = "ClusterNotFound";
    /// The Secret with the password of a role does not exist or lacks the key.
    pub const PASSWORD_MISSING: &str = "PasswordMissing";
    /// Only the user begins roll-outs of new default images.
    pub const MANUAL: &str = "Manual";
    /// No maintenance window is open.
    pub const OUTSIDE_WINDOW: &str = "OutsideWindow";
    /// A newer minor version of PostgreSQL has fixes that a member lacks.
    pub const OLD_MINOR_VERSION: &str = "OldMinorVersion";
    /// All members run the newest minor version that the operator knows.
    pub const NEWEST_MINOR_VERSION: &str = "NewestMinorVersion";
    /// `spec.instances` is 0.
    pub const STOPPED: &str = "Stopped";
    /// The certificate that `spec.tls` names cannot be used.
    pub const CERTIFICATE_REFUSED: &str = "CertificateRefused";
    /// `spec.paused` is set.
    pub const PAUSED: &str = "Paused";
    /// All members are healthy.
    pub const ALL_HEALTHY: &str = "AllHealthy";
    /// Some members are not ready or do not stream.
    pub const MEMBERS_MISSING: &str = "MembersMissing";
    /// All members are ready, and one of them has a problem that needs a look.
    pub const MEMBER_PROBLEM: &str = "MemberProblem";
    /// Enough members stream.
    pub const QUORUM: &str = "Quorum";
    /// Too few members stream.
    pub const NO_QUORUM: &str = "NoQuorum";
    /// The state of the members is not known.
    pub const UNKNOWN: &str = "Unknown";
    /// The spec is accepted.
    pub const ACCEPTED: &str = "Accepted";
    /// The spec is refused; the running cluster stays as it was.
    pub const REFUSED: &str = "Refused";
    /// PostgreSQL refuses parameters; the last good ones stay in force.
    pub const PARAMETERS_REFUSED: &str = "ParametersRefused";
    /// The API server refuses the pod template; the running members stay as they are (K22).
    pub const POD_TEMPLATE_REFUSED: &str = "PodTemplateRefused";
    /// Another owner has an object of the name that is needed.
    pub const NAME_TAKEN: &str = "NameTaken";
    /// The first updated member did not become healthy in time.
    pub const FIRST_MEMBER_UNHEALTHY: &str = "FirstMemberUnhealthy";
    /// A Service of a route had a selector (K1).
    pub const SELECTOR: &str = "SelectorTakenAway";
    /// Kubernetes refused an object.
    pub const OBJECT_REFUSED: &str = "ObjectRefused";
    /// The cluster is being deleted.
    pub const DELETING: &str = "Deleting";
    /// There is a backup, and the write-ahead log is archived.
    pub const BACKED_UP: &str = "BackedUp";
    /// The first backup is being made.
    pub const FIRST_BACKUP: &str = "FirstBackup";
    /// The write-ahead log is not archived, or there is no backup.
    pub const BACKUP_FAILS: &str = "BackupFails";
    /// The last backup has pages with wrong checksums.
    pub const BACKUP_DAMAGED: &str = "BackupDamaged";
    /// An archive lacks WAL that was written after its last backup.
    pub const WAL_MISSING: &str = "WalMissing";
    /// Everything was restored into a temporary cluster, and every check held.
    pub const RESTORE_DRILL_PASSED: &str = "RestoreDrillPassed";
    /// The backups could not be restored, or a check did not hold.
    pub const RESTORE_DRILL_FAILED: &str = "RestoreDrillFailed";
    /// There was no restore drill yet.
    pub const NO_RESTORE_DRILL: &str = "NoRestoreDrill";
    /// The certificate authority is being replaced; certificates stay valid meanwhile.
    pub const ROTATING: &str = "Rotating";
    /// Certificates are valid.
    pub const VALID: &str = "Valid";
}
