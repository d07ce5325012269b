//! The parts of the cluster's status that come from the leader alone.

use std::sync::Arc;

/// What this member writes to the status while it leads. Its peers never get this.
#[derive(Debug, Default)]
pub(crate) struct LeaderReport {
    /// The state of archive and backups.
    pub(crate) backup: Option<Arc<api::BackupStatus>>,
    /// The answer to a restore that asked for the leader's position.
    pub(crate) wal_switch: Option<api::WalSwitch>,
    /// How far a major upgrade has come.
    pub(crate) upgrade: Option<api::major_upgrade::UpgradeReport>,
    /// The revisions of the session proxies that the member hears.
    pub(crate) proxies: Option<api::ProxyRevisions>,
    /// The logical slots, if they are known.
    pub(crate) logical_slots: Option<Arc<[api::LogicalSlotStatus]>>,
    /// The result of applying each PostgresRole and PostgresDatabase.
    pub(crate) databases: Arc<Vec<api::databases::Applied>>,
    /// The roles that can log in and whose PostgresRole is gone.
    pub(crate) roles_without_resource: Arc<Vec<String>>,
}
