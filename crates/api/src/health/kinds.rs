//! Types and reasons of conditions.
//!
//! Reasons are a bounded set of constants because metrics and alerts use them as labels.

/// The types of the conditions in `status.conditions`.
pub mod types {
    /// True when the leader is ready and the Service `<cluster>-pgwrite` routes to it in the current epoch, unless
    /// a restore was skipped. At a standby site, true when a member serves reads, unless neither site is active.
    pub const READY: &str = "Ready";
    /// True while objects or members are being changed.
    pub const PROGRESSING: &str = "Progressing";
    /// For Helm and Flux: true while a cluster is not yet as its spec says. It repeats another condition.
    pub const RECONCILING: &str = "Reconciling";
    /// For Helm and Flux: true if an object cannot become as its spec says until a user acts. It repeats another condition.
    pub const STALLED: &str = "Stalled";
    /// True while a member is missing, is not ready, or reports a problem. Waiting for a running import does not count.
    pub const DEGRADED: &str = "Degraded";
    /// True while enough standbys are ready to acknowledge commits. A failover may need more standbys.
    /// In a cluster with several instances, it is false without a ready standby, even if commits need none.
    pub const QUORUM_AVAILABLE: &str = "QuorumAvailable";
    /// True while members that can lead share a node, or all of several session proxies do.
    pub const NODE_SHARED: &str = "NodeShared";
    /// True when the members outside the leader's zone have every acknowledged commit and can elect a leader.
    /// Absent while all members are in one zone.
    pub const SURVIVES_ZONE_LOSS: &str = "SurvivesZoneLoss";
    /// With `logicalReplication`: true when every synchronous standby has every logical slot, and none is lost or about to be.
    pub const LOGICAL_SLOTS_PROTECTED: &str = "LogicalSlotsProtected";
    /// False if the operator refuses a spec that the API server has admitted.
    pub const SPEC_VALID: &str = "SpecValid";
    /// True if a roll-out was reverted because the first updated member did not become healthy (K12).
    pub const ROLL_OUT_HALTED: &str = "RollOutHalted";
    /// True while the roll-out of the operator's new default PostgreSQL image is postponed.
    pub const UPDATE_WAITING: &str = "UpdateWaiting";
    /// True while a major upgrade cannot begin, or has failed. The reason is the code of the first obstacle.
    pub const UPGRADE_BLOCKED: &str = "UpgradeBlocked";
    /// True when the operator knows of a newer minor version of PostgreSQL than a member runs.
    pub const IMAGE_OUTDATED: &str = "ImageOutdated";
    /// True while a member may run an agent of an earlier revision, which can do less than the operator's. The message says how to update it.
    pub const AGENT_OUTDATED: &str = "AgentOutdated";
    /// True when a member needs a restart to apply changed parameters.
    pub const PENDING_RESTART: &str = "PendingRestart";
    /// True while a member keeps diverged WAL, which is WAL that the leader's history lacks (§4 step 10).
    pub const DIVERGED_MEMBER: &str = "DivergedMember";
    /// True while a member's volume hangs, fails or holds damaged data, and until that member reports otherwise. The reason is the fault. Absent without one.
    pub const VOLUME_FAULTY: &str = "VolumeFaulty";
    /// With `storage.autoGrow`: true while a volume is 80 % full and does not grow.
    pub const STORAGE_LOW: &str = "StorageLow";
    /// True while the password in one of the cluster's Secrets fails, because the role was changed with SQL.
    /// With two sites, also while a takeover would change a password.
    pub const PASSWORDS_DIFFER: &str = "PasswordsDiffer";
    /// True while a password in a Secret looks like a hash, or has characters that its user has probably not meant.
    pub const PASSWORD_SUSPICIOUS: &str = "PasswordSuspicious";
    /// True while a key of a Secret's template cannot be built, so that it is missing or keeps its last value.
    pub const SECRET_KEYS_MISSING: &str = "SecretKeysMissing";
    /// True while this cluster's stuck roll-out keeps the operator's new default image from other clusters.
    pub const UPDATE_BLOCKING: &str = "UpdateBlocking";
    /// True while the standby site could take over. Otherwise its message names the first obstacle.
    pub const STANDBY_SITE_CURRENT: &str = "StandbySiteCurrent";
    /// Exists while the site's group has files of another database or key.
    pub const SITE_CONFLICT: &str = "SiteConflict";
    /// Exists while `status.site.warnings` has entries, and has the reason of the first. It refuses nothing.
    pub const SITE_WARNING: &str = "SiteWarning";
    /// On a PostgresRole: false while nothing declares the database that the role's Secret names.
    pub const DATABASE_DECLARED: &str = "DatabaseDeclared";
    /// On a PostgresDatabase: true while a role keeps its rights although the spec does not name its namespace.
    pub const ROLE_OF_OTHER_NAMESPACE: &str = "RoleOfOtherNamespace";
    /// On a PostgresRole or PostgresDatabase: true while a role has other rights than the spec gives, which the primary does not change by itself.
    pub const RIGHTS_DIFFER: &str = "RightsDiffer";
    /// True while the superuser can log in over the network although the spec does not ask for that.
    pub const SUPERUSER_OVER_NETWORK: &str = "SuperuserOverNetwork";
    /// True if `bootstrap.restore` was not carried out, because the cluster already had data.
    pub const RESTORE_SKIPPED: &str = "RestoreSkipped";
    /// True if `bootstrap.import` was not carried out, because the cluster already had data or restored some.
    pub const IMPORT_SKIPPED: &str = "ImportSkipped";
    /// True if the source was written to during the import, so that the copy lacks those writes; Unknown if the source could not tell.
    pub const IMPORT_SOURCE_CHANGED: &str = "ImportSourceChanged";
    /// True when there is a backup and the write-ahead log is archived.
    pub const BACKUP_HEALTHY: &str = "BackupHealthy";
    /// True while a repository's archive lacks some of the WAL that was written after its last backup.
    pub const ARCHIVE_GAP: &str = "ArchiveGap";
    /// True when a restored cluster has the data that was asked for; Unknown if it may lack some.
    pub const RESTORED: &str = "Restored";
    /// True when the last restore drill has passed.
    pub const RESTORE_DRILL_PASSED: &str = "RestoreDrillPassed";
    /// True when the Services `<cluster>-pgproxy` and `<cluster>-pgproxy-read` route to as many session proxies as the spec asks for.
    pub const PROXY_READY: &str = "ProxyReady";
    /// True while a session proxy or a sidecar is older than the last release; Unknown while the leader has not reported their revisions.
    pub const PROXY_OUTDATED: &str = "ProxyOutdated";
    /// True unless a certificate is missing, expired or overdue for renewal, or the certificate from `spec.tls` cannot be used.
    pub const CERTIFICATES_VALID: &str = "CertificatesValid";
}

/// The reasons of conditions and Events.
pub mod reasons {
    /// The primary accepts writes in the current epoch.
    pub const WRITABLE: &str = "Writable";
    /// No member leads.
    pub const NO_MASTER: &str = "NoMaster";
    /// The first primary is being created, or waits for its first standby.
    pub const INITIALISING: &str = "Initialising";
    /// The first primary cannot be created until a user corrects a problem.
    pub const CANNOT_INITIALISE: &str = "CannotInitialise";
    /// The record is unusable, or is missing although volumes exist. The operator rebuilds a missing record
    /// from the reports of all members. If it cannot, an administrator must restore the record (K15).
    pub const RECORD_LOST: &str = "RecordLost";
    /// A member knows a newer record than the Lease holds, as after a restore of etcd.
    pub const RECORD_OUTDATED: &str = "RecordOutdated";
    /// A lost record was restored from the reports of all members (§2).
    pub const RECORD_REBUILT: &str = "RecordRebuilt";
    /// The write Service (`<cluster>-pgwrite`) does not route to the primary of the current epoch yet.
    pub const ROUTE_PENDING: &str = "RoutePending";
    /// Commits wait, because too few standbys acknowledge WAL.
    pub const COMMITS_WAIT: &str = "CommitsWait";
    /// A member's volume hangs, fails or holds damaged data.
    pub const VOLUME_FAULTY: &str = "VolumeFaulty";
    /// A pod is deleted after two minutes of I/O errors, so that its volume is mounted again.
    pub const REMOUNTING: &str = "Remounting";
    /// Everything is as the spec says.
    pub const SETTLED: &str = "Settled";
    /// Members are being replaced one at a time.
    pub const ROLLING: &str = "Rolling";
    /// Members are being added or removed.
    pub const SCALING: &str = "Scaling";
    /// A member is being cloned again on another node (K14).
    pub const REPLACING: &str = "Replacing";
    /// PostgreSQL is being restarted to apply changed parameters.
    pub const RESTARTING: &str = "Restarting";
    /// A major upgrade is under way.
    pub const UPGRADING: &str = "Upgrading";
    /// A major upgrade waits for the user, for the end of an obstacle, or for a maintenance window.
    pub const UPGRADE_WAITS: &str = "UpgradeWaits";
    /// The check has found no obstacle to a major upgrade.
    pub const NO_OBSTACLE: &str = "NoObstacle";
    /// A member keeps WAL that the leader's history lacks.
    pub const DIVERGED_WAL_KEPT: &str = "DivergedWalKept";
    /// No member keeps diverged WAL.
    pub const NOTHING_KEPT: &str = "NothingKept";
    /// No member reports that its volume is 80 % full.
    pub const ENOUGH_SPACE: &str = "EnoughSpace";
    /// Volumes are being expanded.
    pub const EXPANDING: &str = "Expanding";
    /// A volume is 80 % full and has reached `storage.autoGrow.limit`.
    pub const LIMIT_REACHED: &str = "LimitReached";
    /// A volume is 80 % full, and its expansion has failed, makes no progress, or cannot be asked for.
    pub const NOT_EXPANDING: &str = "NotExpanding";
    /// Someone changed a role, its password or its expiry with SQL. The operator does not revert the change.
    pub const CHANGED_BY_SQL: &str = "ChangedBySql";
    /// The standby site has other passwords than the active site, and would set them when it takes over.
    pub const CHANGED_BY_TAKEOVER: &str = "ChangedByTakeover";
    /// An access that the spec does not ask for stays, because existing clients may depend on it: the
    /// superuser's login over the network, the rights of another namespace's role, or rights that differ from a spec.
    pub const KEPT_FROM_BEFORE: &str = "KeptFromBefore";
    /// Nothing says where the superuser could log in from before, so it logs in only inside the pods.
    pub const SUPERUSER_KEPT_LOCAL: &str = "SuperuserKeptLocal";
    /// The data is not what `bootstrap.restore` asks for, because it existed before.
    pub const RESTORE_SKIPPED: &str = "RestoreSkipped";
    /// `bootstrap.restore` or `bootstrap.import` was added or changed when the cluster already had data, which stays as it is.
    pub const CHANGED_LATER: &str = "ChangedLater";
    /// The data existed before, and the same `bootstrap.restore` had made it.
    pub const RESTORED_BEFORE: &str = "RestoredBefore";
    /// The data existed before, and nothing says which restore made it.
    pub const ORIGIN_UNKNOWN: &str = "OriginUnknown";
    /// Members or session proxies wait for a running import.
    pub const IMPORTING: &str = "Importing";
    /// An import has ended, and `status.import.report` says how the copy differs from its source.
    pub const IMPORTED: &str = "Imported";
    /// Nothing was imported, because the cluster had data already, or found that of an earlier cluster of its name.
    pub const DATA_EXISTED: &str = "DataExisted";
    /// The data is from an import with `acceptMissingWrites`, such as a rehearsal, and `bootstrap.import` lacks that field.
    pub const IMPORT_INCOMPLETE: &str = "ImportIncomplete";
    /// Nothing was imported, because an optional restore found backups.
    pub const RESTORED_INSTEAD: &str = "RestoredInstead";
    /// The source counted changed rows during the import.
    pub const SOURCE_WRITTEN: &str = "SourceWritten";
    /// The source counted no changed rows during the import.
    pub const SOURCE_UNCHANGED: &str = "SourceUnchanged";
    /// The source could not tell whether it was written to, for example because it is a standby.
    pub const CHANGES_UNKNOWN: &str = "ChangesUnknown";
    /// The members' agent is older than the last release, so the operator holds the cluster until it is stopped.
    pub const AGENT_TOO_OLD: &str = "AgentTooOld";
    /// An agent or a session proxy has an earlier revision, and should be replaced.
    pub const OLDER_REVISION: &str = "OlderRevision";
    /// The leader has not reported the revision of every session proxy.
    pub const REVISION_UNKNOWN: &str = "RevisionUnknown";
    /// No session proxy needs to be replaced.
    pub const PROXIES_UP_TO_DATE: &str = "ProxiesUpToDate";
    /// The role or database in PostgreSQL matches its PostgresRole or PostgresDatabase.
    pub const APPLIED: &str = "Applied";
    /// PostgreSQL refuses to create a role or database, the name is already taken, or it is not usable as declared.
    pub const REFUSED_BY_POSTGRESQL: &str = "RefusedByPostgreSQL";
    /// The leader has not yet created the requested role or database.
    pub const WAITING: &str = "Waiting";
    /// The PostgresRole or PostgresDatabase is in a namespace that the cluster does not allow.
    pub const NAMESPACE_NOT_ALLOWED: &str = "NamespaceNotAllowed";
    /// The operator lacks permission to read a namespace that is listed in `spec.databaseNamespaces`.
    pub const NAMESPACE_NOT_READABLE: &str = "NamespaceNotReadable";
    /// A PostgresRole or PostgresDatabase refers to a cluster that does not exist.
    pub const CLUSTER_NOT_FOUND: &str = "ClusterNotFound";
    /// The Secret that should hold a role's password does not exist, or lacks the password's key.
    pub const PASSWORD_MISSING: &str = "PasswordMissing";
    /// A password has characters that nobody types, or that drivers treat differently.
    pub const STRAY_CHARACTERS: &str = "StrayCharacters";
    /// A password has the form of a SCRAM or MD5 hash. That text logs in, and the password behind it does not.
    pub const LOOKS_LIKE_HASH: &str = "LooksLikeHash";
    /// Neither a PostgresDatabase nor `bootstrap.init` has the database that a role's Secret names.
    pub const NO_SUCH_RESOURCE: &str = "NoSuchResource";
    /// `update.strategy` is `manual`, so the user must start the roll-out of a new default image.
    pub const MANUAL: &str = "Manual";
    /// No maintenance window is open.
    pub const OUTSIDE_WINDOW: &str = "OutsideWindow";
    /// Other clusters get the new image first.
    pub const QUEUED: &str = "Queued";
    /// A newer minor version of PostgreSQL has fixes that a member lacks.
    pub const OLD_MINOR_VERSION: &str = "OldMinorVersion";
    /// All members run the newest minor version of PostgreSQL that is known to the operator.
    pub const NEWEST_MINOR_VERSION: &str = "NewestMinorVersion";
    /// `spec.instances` is 0.
    pub const STOPPED: &str = "Stopped";
    /// The certificate that `spec.tls` names cannot be used.
    pub const CERTIFICATE_REFUSED: &str = "CertificateRefused";
    /// A certificate was not renewed in time, and expires soon.
    pub const RENEWAL_OVERDUE: &str = "RenewalOverdue";
    /// The Secret of a password or of the certificate authority was missing, and has new values.
    pub const SECRET_REPLACED: &str = "SecretReplaced";
    /// The Secret with the key of the backups is gone.
    pub const BACKUP_KEY_LOST: &str = "BackupKeyLost";
    /// `spec.paused` is set.
    pub const PAUSED: &str = "Paused";
    /// All members are healthy.
    pub const ALL_HEALTHY: &str = "AllHealthy";
    /// Some members are missing or not ready.
    pub const MEMBERS_MISSING: &str = "MembersMissing";
    /// All members are ready, but one of them reports a problem that needs attention.
    pub const MEMBER_PROBLEM: &str = "MemberProblem";
    /// All members serve, but a sidecar keeps a pod from being ready.
    pub const SIDE_CAR_NOT_READY: &str = "SideCarNotReady";
    /// The members' ServiceAccount was deleted, so the API server refuses the tokens of the older pods.
    pub const TOKEN_REFUSED: &str = "TokenRefused";
    /// A new pod could not start, so the operator replaces no ready one.
    pub const REPLACEMENT_BLOCKED: &str = "ReplacementBlocked";
    /// Enough standbys are streaming WAL.
    pub const QUORUM: &str = "Quorum";
    /// Too few standbys are streaming WAL.
    pub const NO_QUORUM: &str = "NoQuorum";
    /// Several members that can lead are on the same node.
    pub const MEMBERS_TOGETHER: &str = "MembersTogether";
    /// All session proxies are on the same node.
    pub const PROXIES_TOGETHER: &str = "ProxiesTogether";
    /// Every commit reaches a standby outside the leader's zone.
    pub const ACROSS_ZONES: &str = "AcrossZones";
    /// A commit can be acknowledged before it has left the leader's zone.
    pub const WITHIN_ONE_ZONE: &str = "WithinOneZone";
    /// The zone of a member is not known.
    pub const ZONE_UNKNOWN: &str = "ZoneUnknown";
    /// No synchronous standby lacks a logical slot.
    pub const SLOTS_READY: &str = "SlotsReady";
    /// A synchronous standby lacks a logical slot, which a failover to that standby would lose.
    pub const SLOT_NOT_READY: &str = "SlotNotReady";
    /// A logical slot keeps at least half of `max_slot_wal_keep_size`.
    pub const SLOT_NEAR_LIMIT: &str = "SlotNearLimit";
    /// A logical slot is lost, so its consumer must copy its tables again.
    pub const LOGICAL_SLOT_LOST: &str = "LogicalSlotLost";
    /// This version of PostgreSQL loses its logical slots at each change of leader.
    pub const VERSION_TOO_OLD: &str = "VersionTooOld";
    /// `logicalReplication` was switched off, but stays in effect until all logical slots are dropped.
    pub const SLOTS_REMAIN: &str = "SlotsRemain";
    /// `spec.site` was removed, and the members have yet to check that the partner has not taken over.
    pub const LEAVING_GROUP: &str = "LeavingGroup";
    /// This is the standby site.
    pub const STANDBY_SITE: &str = "StandbySite";
    /// The site's group has files of another database or key.
    pub const FOREIGN_FILES: &str = "ForeignFiles";
    /// The state of the members is not known.
    pub const UNKNOWN: &str = "Unknown";
    /// The spec is accepted.
    pub const ACCEPTED: &str = "Accepted";
    /// The spec is refused; the running cluster stays as it was.
    pub const REFUSED: &str = "Refused";
    /// PostgreSQL refuses parameters; the last valid ones stay in effect.
    pub const PARAMETERS_REFUSED: &str = "ParametersRefused";
    /// The API server refuses the pod template; the running members stay as they are (K22).
    pub const POD_TEMPLATE_REFUSED: &str = "PodTemplateRefused";
    /// The mode stays `quorum`, because a changed liveness probe is too slow for `async`.
    pub const PROBE_TOO_SLOW: &str = "ProbeTooSlow";
    /// An object that the operator needs to create already exists and has another owner.
    pub const NAME_TAKEN: &str = "NameTaken";
    /// An annotation `matriarch.dev/replay-<pool>` cannot be read, names a future time, or names no delayed standbys.
    pub const REPLAY_REFUSED: &str = "ReplayRefused";
    /// A delayed standby gets a change of the spec only when its replay is no longer held.
    pub const SHADOW_HELD: &str = "ShadowHeld";
    /// The first updated member did not become healthy in time.
    pub const FIRST_MEMBER_UNHEALTHY: &str = "FirstMemberUnhealthy";
    /// The operator removed a selector from the Service `<cluster>-pgwrite` or `pgread`. These Services must have no
    /// selector, because the leader writes their EndpointSlices (K1).
    pub const SELECTOR: &str = "SelectorTakenAway";
    /// Kubernetes refused an object.
    pub const OBJECT_REFUSED: &str = "ObjectRefused";
    /// The cluster is being deleted.
    pub const DELETING: &str = "Deleting";
    /// There is a backup, and the write-ahead log is archived.
    pub const BACKED_UP: &str = "BackedUp";
    /// The backup of a PostgresBackup has not started.
    pub const PENDING: &str = "Pending";
    /// The backup of a PostgresBackup is being made.
    pub const RUNNING: &str = "Running";
    /// The backup of a PostgresBackup is in the repository.
    pub const COMPLETED: &str = "Completed";
    /// The backup of a PostgresBackup has failed, and is not retried.
    pub const FAILED: &str = "Failed";
    /// The first backup is being made.
    pub const FIRST_BACKUP: &str = "FirstBackup";
    /// Archiving the write-ahead log or making a backup fails.
    pub const BACKUP_FAILS: &str = "BackupFails";
    /// The write-ahead log is archived, but more slowly than it is written.
    pub const ARCHIVE_BEHIND: &str = "ArchiveBehind";
    /// The last backup has pages with wrong checksums.
    pub const BACKUP_DAMAGED: &str = "BackupDamaged";
    /// A repository's archive lacks some of the WAL that was written after its last backup.
    pub const WAL_MISSING: &str = "WalMissing";
    /// The restored data is that of the target.
    pub const TARGET_REACHED: &str = "TargetReached";
    /// A restore without a target has replayed everything that was archived.
    pub const END_OF_ARCHIVE: &str = "EndOfArchive";
    /// The database went on in a later directory than the one that was restored.
    pub const LATER_WRITES_MISSING: &str = "LaterWritesMissing";
    /// The archive ends before the target time, and nothing shows whether the original wrote more.
    pub const ENDS_BEFORE_TARGET: &str = "EndsBeforeTarget";
    /// The original was lost while it archived several segments, and the data ends at the first that is missing.
    pub const ENDS_AT_MISSING_SEGMENT: &str = "EndsAtMissingSegment";
    /// A failover abandoned WAL near the end of the restore, so the data may differ from what the original had.
    pub const WAL_ABANDONED: &str = "WalAbandoned";
    /// The whole archive is restored, but the original or another repository may have more.
    pub const END_UNCONFIRMED: &str = "EndUnconfirmed";
    /// The restored data ends after `DROP DATABASE` has begun, and before it has committed.
    pub const DATABASE_UNUSABLE: &str = "DatabaseUnusable";
    /// The restored data uses an extension whose module did not load.
    pub const MODULES_MISSING: &str = "ModulesMissing";
    /// The data was restored into an image in which a collation has another version.
    pub const COLLATIONS_DIFFER: &str = "CollationsDiffer";
    /// The restore into a temporary cluster and all checks succeeded.
    pub const RESTORE_DRILL_PASSED: &str = "RestoreDrillPassed";
    /// The backups could not be restored, or a check failed.
    pub const RESTORE_DRILL_FAILED: &str = "RestoreDrillFailed";
    /// No restore drill has run yet.
    pub const NO_RESTORE_DRILL: &str = "NoRestoreDrill";
    /// The CA is being replaced; certificates stay valid meanwhile.
    pub const ROTATING: &str = "Rotating";
    /// All session proxies get connections.
    pub const SERVING: &str = "Serving";
    /// Session proxies are being started.
    pub const STARTING: &str = "Starting";
    /// Something keeps a session proxy from starting, or from reaching the members.
    pub const PROXIES_MISSING: &str = "ProxiesMissing";
    /// `spec.proxy` was removed, and the proxies still end their sessions.
    pub const DRAINING: &str = "Draining";
    /// `spec.proxy` was removed while the ordinary keys of the Secrets named the proxy.
    pub const DEFAULT_PROXY_REMOVED: &str = "DefaultProxyRemoved";
    /// Certificates are valid.
    pub const VALID: &str = "Valid";
}
