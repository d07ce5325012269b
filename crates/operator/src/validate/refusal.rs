//! The reasons for refusing a spec, with their messages.

use api::{
    cron::CronError,
    names::user_keys::KeyRefusal,
    parameters::{self, hba},
};

use super::{backup_key::KeyAdvice, maintenance_windows::WindowError, pool::PoolRefusal};
use crate::dereference::pool_objects::TakenName;

/// Users see these messages in the condition `SpecValid` and in an Event.
#[derive(Debug, thiserror::Error)]
pub enum SpecRefusal {
    /// The object lacks metadata that every API server writes.
    #[error("the object has no {0}")]
    Incomplete(&'static str),
    /// The cluster's name cannot serve as the prefix of other objects' names.
    #[error("metadata.name: {name:?} must be a DNS label of at most 40 characters that begins with a letter")]
    Name { name: String },
    #[error("{field}: {why}")]
    PasswordSecret { field: &'static str, why: crate::dereference::chosen_passwords::PasswordError },
    #[error("appSecretTemplate.keys: {0}")]
    SecretKey(crate::build::secrets::template::TemplateError),
    #[error(
        "postgres.extensionImages: needs PostgreSQL 18, and this cluster is {0}; choose or upgrade to that version first"
    )]
    ExtensionImages(i32),
    #[error(
        "version: {wanted} was asked for, but this cluster is {pinned}; write {pinned}; the only way to a lower version is a restore or a dump"
    )]
    LowerVersion { wanted: i32, pinned: i32 },
    #[error(
        "version: {wanted} was asked for, but this cluster is {pinned}; write {pinned}, or upgrade it with update.major.to: {wanted}"
    )]
    UnconfirmedUpgrade { wanted: i32, pinned: i32 },
    #[error("image: {image} is the present image, of PostgreSQL {from}; write one of PostgreSQL {to}")]
    UpgradeToSameImage { image: String, from: i32, to: i32 },
    #[error(
        "update.major.{field}: may be left over from an earlier `kubectl matriarch upgrade`; remove it, or accept the risk again by repeating that command or removing the annotation {}",
        api::names::labels::UPGRADE_GENERATION
    )]
    RiskOfEarlierUpgrade { field: &'static str },
    #[error(
        "version: the existing volumes have PostgreSQL {from}; write {from} and its image, and upgrade once the cluster runs"
    )]
    UpgradeOfUnknownImage { from: i32 },
    #[error("image: is still that of the upgrade to PostgreSQL {to}; to cancel it, also write {old} again")]
    ImageOfCancelledUpgrade { to: i32, old: String },
    #[error(
        "version: the operator has no image for PostgreSQL {major}; it has images for {known}, or write image"
    )]
    NoImage { major: i32, known: String },
    #[error(
        "durability.acks: {acks} acknowledgements need more than {instances} instances; write acks: {} or less, or instances: {} or more", .instances - 1, .acks + 1
    )]
    TooManyAcks { acks: i32, instances: i32 },
    #[error(
        "durability.acks: {acks} acknowledgements need more than {members} members that can lead; write acks: {} or less, or raise instances or the number of spares", .members - 1
    )]
    TooManyAcksWithSpares { acks: i32, members: i32 },
    #[error("pools[{index}].{why}")]
    Pool { index: usize, why: PoolRefusal },
    #[error(
        "postgres.parameters.{name}: is too low for the {members} members of all pools; write {least} or more"
    )]
    TooFewSenders { name: &'static str, members: i32, least: u64 },
    /// The cluster is named like a pool of another cluster.
    #[error("metadata.name: {0}, whose pool has the same name; create this cluster under another name")]
    NameTaken(TakenName),
    #[error(transparent)]
    Parameter(parameters::ParameterError),
    #[error("{0}")]
    Memory(String),
    #[error("{0}")]
    Site(crate::site::validation::SiteMistake),
    #[error("postgres.hba[{index}]: {why}")]
    Hba { index: usize, why: hba::Refused },
    #[error(
        "postgres.hba[{index}]: {option} takes its value from a Secret, and none is named; write its name in postgres.hbaSecret.name"
    )]
    NoHbaSecret { index: usize, option: String },
    #[error("update.maintenanceWindows[{index}]: {why}")]
    Window { index: usize, why: WindowError },
    #[error("backup.schedules[{index}].cron: {why}")]
    Cron { index: usize, why: CronError },
    #[error("backup.restoreDrill.cron: {0}")]
    DrillCron(CronError),
    #[error("backup.{field}.repository: there is no {name} in backup.repositories; write {known}")]
    UnknownRepository { field: String, name: String, known: String },
    #[error(
        "backup.{field}.repository: {name} is readOnly, so it gets no backups of this cluster; name another one"
    )]
    ReadOnlyRepository { field: String, name: String },
    #[error("backup.repositories: two are called {0}; rename one")]
    RepositoryName(String),
    #[error("backup.repositories: {0} and {1} would write the same files; give one another bucket or prefix")]
    RepositoryLocation(String, String),
    #[error(
        "backup.repositories: {repository} is in an object store, so it needs encryptionSecret; {advice}"
    )]
    UnnamedKey { repository: String, advice: KeyAdvice },
    #[error("{field}: {why}")]
    Ineffective { field: String, why: &'static str },
    #[error("bootstrap.restore.cluster: the PostgresCluster {name} {why}")]
    RestoreSource { name: String, why: &'static str },
    #[error("bootstrap.restore.backup: the PostgresBackup {name} {why}")]
    RestoreBackup { name: String, why: String },
    #[error(
        "bootstrap.import.excludeExtensions: pg_dump of PostgreSQL {major} cannot leave out extensions; write version: 17 or later, or remove the field and use an image that has them"
    )]
    ExcludedExtensions { major: i32 },
    #[error(
        "bootstrap.import: was removed before the import had ended, which could give an empty database, so the import goes on; put the field back, or delete the cluster and create it anew to begin empty, which gives up what is copied"
    )]
    ImportRemoved,
    #[error(
        "spec.storage.storageClass: the volume of {claim} was made in the class {class} already; write {class}, or delete this cluster with its claims and create it anew, which destroys all data on them"
    )]
    StorageClass { claim: String, class: String },
    #[error("services: {name} would be two Services; choose another name")]
    ServiceName { name: String },
    #[error("services.dnsNames: {0:?} is not a DNS name in lower case; write one such as db.example.com")]
    DnsName(String),
    #[error(
        "services.dnsNames: {0} matches the name of a member, so a proxy could pose as that member; remove it"
    )]
    MemberDnsName(String),
    #[error("{field}: {key:?} {why}")]
    Key { field: &'static str, key: String, why: KeyRefusal },
    #[error(
        "proxy: members listen for proxies on port {}, which the container {container} of podTemplate uses; give that container another port",
        api::names::ports::PROXY_EVENTS
    )]
    ProxyPort { container: String },
    #[error("podTemplate: is not a pod template: {why}")]
    PodTemplate { why: String },
    #[error("podTemplate: {field} belongs to the operator; remove it")]
    PodTemplateField { field: &'static str },
    /// The template gives a pod access to its node. `fields` has the path and value of each refused field.
    #[error(
        "podTemplate: a pod could reach its node with {fields}, which the pod security standard baseline forbids; remove it, or allow it to every cluster with the chart's value podTemplate.allowHostAccess: true"
    )]
    HostAccess { fields: String },
    #[error(
        "podTemplate: the agent's image has revision {0}, which this operator cannot run; remove it, or name a newer one and write its revision into the annotation {annotation}",
        annotation = api::names::labels::AGENT_REVISION
    )]
    OwnAgentTooOld(api::AgentRevision),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<SpecRefusal>),
}

/// Collects refusals, so that a user learns of all of them at once.
#[derive(Debug, Default)]
pub struct SpecRefusals(Vec<SpecRefusal>);

impl SpecRefusals {
    pub fn keep<T>(&mut self, checked: Result<T, SpecRefusal>) -> Option<T> {
        checked.map_err(|refusal| self.0.push(refusal)).ok()
    }

    pub fn finish<T>(mut self, checked: Option<T>) -> Result<T, SpecRefusal> {
        match checked {
            Some(checked) if self.0.is_empty() => Ok(checked),
            _ if self.0.len() == 1 => Err(self.0.remove(0)),
            _ => Err(SpecRefusal::Several(self.0)),
        }
    }
}

impl Extend<SpecRefusal> for SpecRefusals {
    fn extend<I: IntoIterator<Item = SpecRefusal>>(&mut self, refusals: I) {
        self.0.extend(refusals);
    }
}
