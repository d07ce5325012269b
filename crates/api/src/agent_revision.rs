//! The table of what each revision of the agent can do, and what happens while members have an older one.
//!
//! An upgrade of the operator keeps the members' agents (K12), and an agent ignores the settings that it does
//! not know. So whatever needs a newer agent gets a row in this table. `tests/agent_revision.rs` fails if a
//! new field of the spec has no row, or if the manual shows another table.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::PostgresClusterSpec;

/// The revision of an agent. It increases with each release whose agent can do more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct AgentRevision(pub u32);

impl AgentRevision {
    /// The revision of the first release. It is assumed for an agent whose revision is not known.
    pub const FIRST: Self = Self(0);
    /// The revision of the agent that is built from this source.
    pub const CURRENT: Self = Self(6);
    /// The session proxy in the image of an earlier revision can report a lost transaction as committed.
    pub const OLDEST_SAFE_PROXY: Self = Self(4);

    /// Whether an agent of this revision has the capability.
    pub fn supports(self, capability: Capability) -> bool {
        self >= capability.row().since
    }

    /// What an agent of this revision cannot do.
    pub fn lacking(self) -> impl Iterator<Item = CapabilityRow> {
        Capability::ALL.iter().map(|capability| capability.row()).filter(move |row| row.since > self)
    }

    /// The fields of `spec` that an agent of this revision would ignore, each with its policy.
    pub fn ignored_fields(self, spec: &PostgresClusterSpec) -> Vec<(&'static str, OlderMembers)> {
        if self >= Self::CURRENT {
            return Vec::new();
        }
        let spec = serde_json::to_value(spec).unwrap_or_default();
        let rows = self.lacking().filter(|row| row.older_members != OlderMembers::Unaffected);
        let fields = rows.flat_map(|row| row.fields.iter().map(move |field| (*field, row.older_members)));
        fields.filter(|(field, _)| is_set(&spec, field)).collect()
    }
}

impl std::fmt::Display for AgentRevision {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(formatter)
    }
}

/// What happens while members have an agent that lacks a capability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OlderMembers {
    /// As soon as the spec sets one of the fields, the operator replaces the members.
    Replaced,
    /// While the spec sets one of the fields, `SpecValid` is false and asks the user to replace the members.
    /// This is for fields whose change otherwise restarts nothing.
    Reported,
    /// The cluster behaves as before until its members are next replaced. Code that must not run earlier asks
    /// [`AgentRevision::supports`]: in the agent of [`crate::MemberSettings::oldest_agent`], in the operator
    /// of [`crate::Pinned::oldest_agent`].
    Awaited,
    /// The capability is used only to create the data, and a cluster without data gets the newest agent.
    Unaffected,
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CapabilityRow {
    /// The first revision that has the capability.
    pub since: AgentRevision,
    /// What happens while members have an earlier revision.
    pub older_members: OlderMembers,
    /// What the agent can do, in the words of the manual and of conditions.
    pub description: &'static str,
    /// The fields of the cluster's spec that need the capability, such as `backup.schedules.cron`. A field
    /// with a value, such as `backup.from: standby`, needs it only with that value.
    pub fields: &'static [&'static str],
}

macro_rules! capabilities {
    ($($name:ident: $since:literal, $older_members:ident, $description:literal, $fields:expr;)*) => {
        /// Something that the agent of the first release could not do.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Capability {
            $(#[doc = $description] $name,)*
        }

        impl Capability {
            /// All capabilities, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The capability's row of the table.
            pub const fn row(self) -> CapabilityRow {
                match self {
                    $(Self::$name => CapabilityRow {
                        since: AgentRevision($since),
                        older_members: OlderMembers::$older_members,
                        description: $description,
                        fields: &$fields,
                    },)*
                }
            }
        }
    };
}

// Name: first revision, policy for older members, description, fields of the spec.
capabilities! {
    Backups: 1, Replaced, "archive WAL and make backups", ["backup"];
    OwnCertificate: 1, Replaced, "use a certificate of your own", ["tls"];
    DualStack: 1, Replaced, "route both IP families", ["services.ipFamilyPolicy"];
    LocalSuperuser: 1, Reported, "keep the superuser off the network", ["postgres.superuserLogin: local"];
    HbaSecret: 1, Reported, "take passwords for LDAP and RADIUS from a Secret", ["postgres.hbaSecret"];
    Databases: 1, Awaited, "apply PostgresRoles and PostgresDatabases", ["databaseNamespaces"];
    PasswordsBySql: 1, Awaited, "keep a password that was set by SQL", [];
    Restore: 1, Unaffected, "restore a backup", ["bootstrap.restore"];
    InitSql: 1, Unaffected, "run SQL files in a new database", ["bootstrap.init.sql"];
    LocaleProviders: 1, Unaffected, "choose the provider of collations",
        ["bootstrap.init.localeProvider", "bootstrap.init.icuLocale", "bootstrap.init.builtinLocale"];
    ArchiveChecks: 2, Awaited, "find gaps, foreign files and a backlog in the WAL archive", [];
    ParallelWal: 2, Awaited, "push and fetch several WAL segments at once", [];
    VolumePrefix: 2, Reported, "use a directory on a backup volume", ["backup.repositories.volume.prefix"];
    StoreIdentity: 2, Replaced, "log in to a store without keys",
        ["backup.repositories.s3.identity", "backup.repositories.s3.stsEndpoint", "backup.repositories.azure.identity", "backup.repositories.gcs.identity"];
    PlainHttp: 2, Reported, "reach a store without TLS",
        ["backup.repositories.s3.plainHttp", "backup.repositories.azure.plainHttp", "backup.repositories.gcs.plainHttp"];
    DirectoryNames: 2, Reported, "name its directory in a repository", ["bootstrap.restore.optional"];
    WalSwitch: 2, Awaited, "tell a restore how far the cluster has written", [];
    ObjectNamespaces: 2, Awaited, "store which namespace a role or database belongs to", [];
    Assignments: 2, Reported, "assign a role or database to a namespace", ["databaseAssignments"];
    ObjectOptions: 2, Awaited,
        "apply the attributes, locales and parameters of roles and databases, update extensions, and check that extensions and grants are usable", [];
    Switchover: 2, Awaited, "switch over on request", [];
    Proxy: 2, Replaced, "serve session proxies", ["proxy"];
    Pools: 2, Replaced, "work with reporting members, spares and shadows", ["pools"];
    AutoGrow: 2, Reported, "ask for a larger volume", ["storage.autoGrow"];
    MonitoringQueries: 2, Reported, "run your queries for metrics", ["monitoring"];
    DivergedWal: 3, Awaited, "remove harmless diverged WAL, and show and discard the rest", [];
    Collations: 3, Awaited, "compare the versions of collations", ["update.acceptCollationChangeOf"];
    ReplicationTimeouts: 3, Awaited, "give subscriptions and consumers longer timeouts than members", [];
    NewestRecord: 3, Awaited, "confirm the record before a volume is replaced", [];
    VolumeUsage: 3, Awaited, "report whether its data fits into a smaller volume", [];
    ProxyLimits: 3, Reported, "allow pinned connections beyond a pool, and let clients leave a terminating proxy",
        ["proxy.maxPinned", "proxy.gracePeriod"];
    AcrossZones: 3, Reported, "wait for a standby in another zone", ["durability.acrossZones"];
    LogicalReplication: 3, Replaced, "keep logical slots through a failover", ["logicalReplication"];
    ReplicationRoles: 3, Awaited, "apply `replication` of a PostgresRole", [];
    MajorUpgrade: 3, Reported, "upgrade to another major version", ["update.major"];
    Import: 3, Unaffected, "import from a running server", ["bootstrap.import"];
    FaultyVolumes: 4, Awaited, "detect a faulty volume, and keep commits through it and through a restore of etcd",
        ["failover.volumeTimeout"];
    UntrustedCode: 4, Reported, "look for code of teams that a major upgrade would run as superuser", ["update.major.trustRoles"];
    Schemas: 4, Awaited, "apply `createrole`, `bypassrls`, `inherit`, `schemas`, `connect` and `extensionSchema`", [];
    Allowances: 4, Reported, "create untrusted extensions for a team", ["databaseAllowances"];
    ExtensionImages: 4, Replaced, "use extensions from images", ["postgres.extensionImages"];
    BackupProcesses: 4, Reported, "back up with a chosen number of processes", ["backup.processes"];
    Sites: 4, Replaced, "be part of a database with two sites", ["site"];
    OwnSessions: 5, Awaited, "keep its own sessions independent of your settings, rights and triggers", [];
    AnyHistory: 5, Awaited, "archive WAL after a restore to a time before a failover", [];
    WithdrawnDrops: 5, Awaited, "check a drop again at the last moment, and keep secrets out of debug logs", [];
    SiteCatchUp: 5, Awaited, "reach all that is archived before its site is promoted", [];
    SiteDeparture: 5, Awaited, "leave its group when `site` is removed", [];
    StopReport: 5, Awaited, "report whether a stop has archived all WAL", [];
    SiteWarnings: 5, Awaited, "warn of passwords and limits that a takeover would change, and name the sites' directories", [];
    VanishedSecrets: 5, Awaited, "keep former backup keys, archive without Secrets, and change parameters while `hbaSecret` is missing", [];
    LargeDatabases: 5, Awaited, "pace the checkpoints of backups and clones, catch up from the WAL archive, and keep no spare WAL files as a standby", [];
    EditedRights: 5, Awaited, "move objects to a new `owner`, revoke rights beside an error, and apply `adminOf`, `parameters.role` and the groups of a team", [];
    DisposableTables: 5, Reported, "carry sessions that have used the unlogged tables that you name", ["proxy.disposableTables"];
    InlineSql: 5, Unaffected, "run SQL from the manifest in a new database", ["bootstrap.init.sql.text"];
    CredentialsKeys: 5, Reported, "read the credentials for S3 from keys that you name", ["backup.repositories.s3.credentialsKeys"];
    Tuning: 5, Replaced, "derive settings from its memory", ["postgres.tuning: auto"];
    MinTlsVersion: 5, Reported, "require TLS 1.3", ["postgres.minTlsVersion: 1.3"];
    OldTimeZones: 5, Awaited, "accept the old names of time zones, such as `US/Eastern`, if the image lacks them", [];
    RepositoryAsOf: 5, Unaffected, "restore from earlier versions of a bucket", ["bootstrap.restore.repositoryAsOf"];
    SafeDefaults: 6, Awaited, "keep a cancelled commit waiting for standbys, wait for a standby on another node, and protect all subscriptions", [];
}

/// Whether `spec` sets a field of [`CapabilityRow::fields`].
fn is_set(spec: &Value, field: &str) -> bool {
    let (path, wanted) = field.split_once(": ").map_or((field, None), |(path, value)| (path, Some(value)));
    has_value(spec, &path.split('.').collect::<Vec<_>>(), wanted)
}

fn has_value(value: &Value, path: &[&str], wanted: Option<&str>) -> bool {
    match (value, path) {
        (Value::Array(items), _) => items.iter().any(|item| has_value(item, path, wanted)),
        (_, [name, rest @ ..]) => value.get(name).is_some_and(|inner| has_value(inner, rest, wanted)),
        (Value::String(text), []) => wanted.is_none_or(|wanted| wanted == text),
        (other, []) => wanted.is_none_or(|wanted| wanted.parse::<Value>().is_ok_and(|it| it == *other)),
    }
}
