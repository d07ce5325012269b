//! The interface between the operator and members: `settings.json` in the ConfigMap `<cluster>-settings`.
//!
//! The operator renders the file. Each agent watches the ConfigMap by name, so it needs no permission to read
//! PostgresClusters. The agent saves the latest file beside PGDATA (K10).
//!
//! The file describes a *desired state*, so applying it again changes nothing. No value in it can make a
//! member break the protocol. The format is versioned. Unknown fields are ignored; most fields have defaults.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    AgentRevision, Backup, DurabilityMode, Duration, Import, Init, QuerySource, Restore, Size,
    SuperuserLogin, WalSwitch, WhenShort, major_upgrade::UpgradeSettings,
};

mod pools;

pub use pools::{PoolSettings, Replay};

/// The version of `settings.json` that this code writes. An agent refuses a file with a higher version, and
/// keeps its previous settings.
pub const FORMAT: u32 = 1;

/// The value of [`MemberSettings::ignore_backups`] that stands for every directory.
pub const ALL_BACKUPS: &str = "all";

/// The settings of all members of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a stored format")]
pub struct MemberSettings {
    /// The version of this format, [`FORMAT`].
    pub format: u32,
    /// `metadata.generation` of the PostgresCluster that these settings were rendered from.
    pub generation: i64,
    /// The cluster that these settings belong to.
    pub cluster: ClusterIdentity,
    /// The PostgreSQL major version that the image must contain.
    pub version: i32,
    /// The lowest revision of the agent that a member runs, or would run again if a roll-out were taken back.
    /// A member writes nothing that this revision cannot read. Older operators omit it.
    #[serde(default)]
    pub oldest_agent: AgentRevision,
    /// The members that should exist, by pod name.
    #[serde(default)]
    pub members: BTreeMap<String, MemberPlan>,
    /// Members that will stop soon, temporarily or permanently. A listed member leaves the electorate and
    /// cannot become the leader. A listed leader starts a switchover. A listed member that is missing from
    /// `members` is being removed permanently, so its replication slot may be dropped.
    #[serde(default)]
    pub handover_away: BTreeSet<String>,
    /// Members that should restart PostgreSQL now *if* a changed parameter requires a restart. The operator
    /// lists one member at a time, until that member's `status.members[].pendingRestart` is false.
    #[serde(default)]
    pub restart: BTreeSet<String>,
    /// Settings of PostgreSQL, already checked by [`crate::parameters::check_all`].
    #[serde(default)]
    pub postgres: PostgresSettings,
    /// Whether PostgreSQL refuses TLS 1.2. It is no part of `postgres`, so that it holds while parameters are refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub requires_tls_13: bool,
    /// Whether the spec stops the cluster. No client then waits for the leader's last look at its archive.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops: bool,
    /// The size of a new volume in bytes. Members use it as an upper bound on the measured size of theirs,
    /// because a volume backed by a plain directory reports the whole disk's size. Older operators omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_bytes: Option<u64>,
    /// Whether members report `usedBytes`. They do so only on demand, because they must add up all files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub report_usage: bool,
    /// When a write is acknowledged.
    #[serde(default)]
    pub durability: DurabilitySettings,
    /// When the leader is replaced.
    #[serde(default)]
    pub failover: FailoverSettings,
    /// The Services whose EndpointSlices the leader writes.
    pub services: ServiceSettings,
    /// How to initialize the first primary. Also names the role and database in the Secret `<cluster>-app`.
    #[serde(default)]
    pub init: Init,
    /// Where the WAL archive and the backups are stored. `encryptionSecret` is set for every repository, even
    /// if the user omitted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// If set, the first primary is restored from these backups instead of being initialized empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// The annotation `ignore-backups`: the newest directory whose writes the first primary may lack, or
    /// [`ALL_BACKUPS`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignore_backups: Option<String>,
    /// The cluster that `restore` reads the backups of. Set only during the restore, and only if that cluster
    /// runs in the same namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub original: Option<Original>,
    /// Only agents of revision 5 read this. Without it, they leave doubts about backups, restores and sites out of
    /// the status.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub report_backup_doubts: bool,
    /// If set, the first primary copies this server, unless `restore` finds backups. It stays when the cluster
    /// has data, but members may then no longer read its Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Import>,
    /// With `import`: the cluster's annotation `restarted-at`. A new value retries an import that was given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted_at: Option<String>,
    /// `spec.paused`. While it is true, elections continue, but members ignore `handover_away`, `restart`
    /// and `switchover`.
    #[serde(default)]
    pub paused: bool,
    /// A promotion that a user forces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promote: Option<ForcedPromotion>,
    /// A switchover that a user asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<RequestedSwitchover>,
    /// If set, members listen for session proxies, and the leader routes the proxies' Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxySettings>,
    /// The pools of `spec.pools`, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pools: BTreeMap<String, PoolSettings>,
    /// `spec.monitoring.queries`. Members have permission to read these ConfigMaps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queries: Vec<QuerySource>,
    /// `spec.update.acceptCollationChangeOf`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_collation_change_of: Option<String>,
    /// `spec.logicalReplication.enabled`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub logical_replication: bool,
    /// `spec.site`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<Box<crate::site::Site>>,
    /// Set while `site` has left the spec, but the cluster has not left its group yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_removal: Option<crate::site::SiteRemoval>,
    /// The request that changes which site is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site_order: Option<crate::site::SiteOrder>,
    /// Whether a member that can lead may lack the current `spec.postgres.extensionImages`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub extension_images_pending: bool,
    /// The major upgrade that is under way. `version` changes only after the record has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeSettings>,
}

/// What members need to know about the session proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProxySettings {
    /// The Service that routes to the proxies. Its EndpointSlices have the same owner, labels, port and IP
    /// families as those of [`ServiceSettings::write`].
    pub service: String,
    /// Like `service`, but its EndpointSlices have the port [`crate::names::ports::PROXY_READ`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_service: Option<String>,
    /// Only agents of revision 5 read this. Without it, they do not write `status.proxies`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub report_revisions: bool,
}

/// Asks the leader of `epoch` to hand over. That ends the epoch, so the request takes effect at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RequestedSwitchover {
    /// The only epoch in which the switchover begins.
    pub epoch: u64,
    /// The only member that may take over, by pod name. If `None`, the leader chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// What the operator knows about the cluster whose backups are restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Original {
    /// Name of the PostgresCluster.
    pub name: String,
    /// A position at or after the target of the restore. `None` until the original's leader has answered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<WalSwitch>,
    /// Why the original's archiving fails, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Whether the original is stopped, so that it neither answers nor archives.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

/// Forces the election of a member, although acknowledged commits may be lost. The request is valid only in
/// `epoch`, and the election starts a new epoch. So the request takes effect at most once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ForcedPromotion {
    /// The member, by pod name.
    pub member: String,
    /// The only epoch in which this promotion takes effect. The user copies it from the cluster's status.
    pub epoch: u64,
}

/// Identifies a cluster and its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterIdentity {
    /// Name of the PostgresCluster.
    pub name: String,
    /// Namespace of the PostgresCluster.
    pub namespace: String,
    /// UID of the current PostgresCluster object. It is used in owner references and status updates.
    pub uid: String,
    /// Identifies the data: the UID of the *first* PostgresCluster that had this data. Unlike `uid`, it stays
    /// the same when a cluster is deleted with `deletionPolicy: Retain` and created again. The members'
    /// promises and the record also store this value.
    pub identity: String,
}

/// The settings of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberPlan {
    /// The pool of the member: the group of members that share its StatefulSet.
    #[serde(default = "default_pool")]
    pub pool: String,
    /// Whether the member may be in electorates and become the leader.
    #[serde(default = "crate::yes")]
    pub electable: bool,
    /// Whether the read Service (`<cluster>-pgread`) may route to the member.
    #[serde(default = "crate::yes")]
    pub serves_reads: bool,
    /// Among equally good candidates, the one with the highest priority wins.
    #[serde(default)]
    pub priority: i32,
    /// The host name that TLS clients expect in the member's certificate. It is never looked up in DNS (K5).
    pub host: String,
    /// The zone of the member's node, or its last known one. `None` if the operator cannot find it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Set only if the member's volume grows by itself: the size that it has now, in bytes. Replaces
    /// [`MemberSettings::storage_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_bytes: Option<u64>,
}

/// Settings of PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PostgresSettings {
    /// Parameters by name. The values are not quoted.
    pub parameters: BTreeMap<String, String>,
    /// Libraries that are loaded at the start of the server.
    pub shared_preload_libraries: Vec<String>,
    /// The user's lines for `pg_hba.conf`. They come after the agent's own lines and before the default rule.
    pub hba: Vec<String>,
    /// The Secret whose values replace `$(key)` placeholders in the options of the `hba` lines. Members have
    /// permission to read this Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hba_secret: Option<String>,
    /// Where the superuser may log in from. If an older operator omits this field, any address is allowed.
    pub superuser_login: SuperuserLogin,
}

/// When a write is acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DurabilitySettings {
    /// Whether commits wait for standbys.
    pub mode: DurabilityMode,
    /// How many standbys a commit waits for.
    pub acks: u32,
    /// Whether writes continue or wait while fewer than `acks` standbys are available.
    pub when_short: WhenShort,
    /// Whether a commit must also reach a standby outside the leader's zone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub across_zones: bool,
    /// Whether the spec has more members that can lead than the only one that the settings list. Spares get
    /// their pods only once the cluster has data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_spares: bool,
    /// In mode `async`: how many bytes of WAL a standby may lag behind and still become the leader.
    pub max_lag_bytes: u64,
}

impl Default for DurabilitySettings {
    fn default() -> Self {
        Self {
            mode: DurabilityMode::Quorum,
            acks: 1,
            // The operator always writes this field, so the default concerns only stored settings.
            when_short: WhenShort::Continue,
            across_zones: false,
            awaits_spares: false,
            max_lag_bytes: Size::from_mebibytes(16).as_bytes(),
        }
    }
}

/// The timeouts that decide when the leader is replaced, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailoverSettings {
    /// How long the leader must be silent before the standbys elect a new one.
    pub detection_ms: u64,
    /// How long a leader may serve with neither enough confirmations nor a fresh read of the record.
    /// In mode `async`, the leader's lease sets this limit instead.
    pub fence_ms: u64,
    /// With `WhenShort::Continue`: how long commits wait for missing standbys before going on without them.
    pub shrink_after_ms: u64,
    /// How long a volume may complete no write before it counts as stalled. 0 means never.
    pub volume_timeout_ms: u64,
}

impl Default for FailoverSettings {
    fn default() -> Self {
        Self {
            detection_ms: Duration::from_secs(2).as_millis(),
            fence_ms: Duration::from_secs(3).as_millis(),
            shrink_after_ms: Duration::from_secs(5).as_millis(),
            volume_timeout_ms: crate::Failover::DEFAULT_VOLUME_TIMEOUT.as_millis(),
        }
    }
}

/// The Services whose EndpointSlices the leader writes, and the rules for which members they route to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceSettings {
    /// The Service that routes to the primary.
    pub write: String,
    /// The Service that routes to the standbys.
    pub read: String,
    /// How many bytes of WAL a standby may lag behind and still get connections from the `read` Service.
    pub read_max_lag_bytes: u64,
    /// Whether the `read` Service also routes to the primary.
    #[serde(default)]
    pub read_includes_master: bool,
    /// The IP families of both Services: `IPv4`, `IPv6` or both. Each family has its own EndpointSlice (K2).
    #[serde(default = "default_families")]
    pub families: Vec<String>,
}

fn default_pool() -> String {
    crate::names::DEFAULT_POOL.to_owned()
}

fn default_families() -> Vec<String> {
    vec!["IPv4".to_owned()]
}

/// Why settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The text is not JSON, or a field is missing or has the wrong type.
    #[error("settings are not readable")]
    Read(#[source] serde_json::Error),
    /// A newer operator has written the settings in an unknown format.
    #[error("settings have format {found}, this agent knows up to {FORMAT}")]
    Format {
        /// The format found.
        found: u32,
    },
}

impl MemberSettings {
    /// Sets `paused`. Also takes a forced promotion back, because the user could not withdraw it during the pause.
    #[must_use]
    pub fn paused(self) -> Self {
        Self {
            paused: true,
            promote: None,
            site_order: None,
            upgrade: self.upgrade.map(UpgradeSettings::without_consent),
            ..self
        }
    }

    /// Reads `settings.json`.
    pub fn from_json(text: &str) -> Result<Self, SettingsError> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let head: Head = serde_json::from_str(text).map_err(SettingsError::Read)?;
        if head.format > FORMAT {
            return Err(SettingsError::Format { found: head.format });
        }
        serde_json::from_str(text).map_err(SettingsError::Read)
    }

    /// Writes `settings.json`.
    pub fn to_json(&self) -> Result<String, SettingsError> {
        serde_json::to_string_pretty(self).map_err(SettingsError::Read)
    }

    /// Returns the settings of the member with this pod name, or `None` if `members` does not list it.
    pub fn member(&self, pod: &str) -> Option<&MemberPlan> {
        self.members.get(pod)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: &str = r#"{"format": 1, "generation": 1, "version": 17, "unknown": true,
        "cluster": {"name": "pg", "namespace": "default", "uid": "u", "identity": "i"},
        "services": {"write": "pg-pgwrite", "read": "pg-pgread", "readMaxLagBytes": 0}}"#;

    #[test]
    fn unknown_and_missing_fields_are_no_error() {
        let settings = MemberSettings::from_json(LEAST).unwrap();
        assert_eq!(settings.failover.detection_ms, 2000);
        assert_eq!(settings.durability.acks, 1);
        assert_eq!(settings.storage_bytes, None);
        assert_eq!(settings.services.families, ["IPv4"]);
        assert_eq!(settings.postgres.superuser_login, SuperuserLogin::Network);
        assert_eq!(MemberSettings::from_json(&settings.to_json().unwrap()).unwrap(), settings);
    }

    #[test]
    fn a_newer_format_is_refused_whatever_it_holds() {
        let error = MemberSettings::from_json(r#"{"format": 2, "cluster": 7}"#).unwrap_err();
        assert!(matches!(error, SettingsError::Format { found: 2 }));
    }
}
