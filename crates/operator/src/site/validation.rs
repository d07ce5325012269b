//! Refuses the specs with which two sites could not follow each other.

use api::PostgresClusterSpec;
use api::health::{Kind, Reason};
use api::site::Site;
use ha::site::SiteRecord;
use kube::ResourceExt as _;

use crate::dereference::ObservedCluster;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SiteMistake {
    #[error(
        "site: can only be removed while this site accepts writes; write it again, and switch over to this \
         site first"
    )]
    RemovedAtStandby,
    #[error(
        "site: the data belongs to the site {0}, whose partner may have taken over; write site and its \
         repositories again, so that the members can check that, and remove them once the cluster is Ready"
    )]
    RemovedWithSettings(String),
    #[error(
        "site.group: this site has met its partner in the group {0}, and cannot change it; if the partner \
         has begun a new group, as after going back in time, delete this site with its PVCs and its Lease \
         and create it anew, which destroys its copy of the data; otherwise write {0} again"
    )]
    OtherGroup(String),
    #[error(
        "update.major: a standby site cannot be upgraded; remove the field, upgrade the active site, and \
         then create this site anew with that version, which destroys its copy of the data"
    )]
    UpgradeAtStandby,
    #[error(
        "{0} was refused while this was the standby site, and a takeover does not put it into effect; take \
         that edit back, and repeat it if you still want it"
    )]
    RefusedBeforeTakeover(&'static str),
    #[error(
        "site: sites exchange WAL through object storage; add the same s3, azure or gcs repository to \
         spec.backup at both"
    )]
    NoStore,
    #[error(
        "site: the repository {0} must name its encryptionSecret, or each site would generate a key of its \
         own; in a running cluster name the generated Secret, and copy it to the partner"
    )]
    UnnamedKey(String),
}

/// `data_version` is the major version of this site's data, if it has any. A finished upgrade leaves
/// `update.major` in the spec, which asks for nothing and must not be refused.
pub(crate) fn check(observed: &ObservedCluster, data_version: Option<i32>) -> Result<(), SiteMistake> {
    let spec = &observed.cluster.spec;
    let Some(site) = &spec.site else { return check_removal(observed) };
    check_group(observed, site)?;
    if is_standby(observed) && data_version.is_some_and(|version| spec.upgrade_from(version).is_some()) {
        return Err(SiteMistake::UpgradeAtStandby);
    }
    check_stores(spec)
}

/// Upholds the refusals of a standby site until the spec is edited again. Otherwise a promotion would begin a
/// major upgrade, or make the site leave its group. Call this last, so that it hides no other refusal.
pub(crate) fn check_after_takeover(observed: &ObservedCluster, data_version: i32) -> Result<(), SiteMistake> {
    let cluster = &observed.cluster;
    let was_refused = cluster.condition(Kind::SpecValid).is_some_and(|it| {
        it.reason == Reason::Refused && it.observed_generation == cluster.metadata.generation
    });
    let is_site = observed.objects.member_settings().is_some_and(|settings| settings.site.is_some());
    let may_have_taken_over = observed.objects.known_record().is_none()
        || recorded_site(observed).is_some_and(|site| site.progress.takeover().is_some());
    if !(was_refused && is_site && may_have_taken_over) || observed.facts.upgrade.is_some() {
        Ok(())
    } else if cluster.spec.site.is_none() {
        Err(SiteMistake::RefusedBeforeTakeover("site: its removal"))
    } else if cluster.spec.upgrade_from(data_version).is_some() {
        Err(SiteMistake::RefusedBeforeTakeover("update.major: the upgrade"))
    } else {
        Ok(())
    }
}

fn recorded_site(observed: &ObservedCluster) -> Option<&SiteRecord> {
    observed.objects.known_record()?.site.as_deref()
}

/// The members' last report stands in for a record that cannot be read.
fn is_standby(observed: &ObservedCluster) -> bool {
    let record = observed.objects.known_record();
    record.map_or_else(|| observed.cluster.is_standby_site(), ha::Record::is_standby_site)
}

/// Accepts a spec without `site` only if [`super::departure`] can look for a successor, or need not.
fn check_removal(observed: &ObservedCluster) -> Result<(), SiteMistake> {
    let recorded = recorded_site(observed);
    if is_standby(observed) || recorded.is_some_and(|site| site.progress.is_unconfirmed()) {
        return Err(SiteMistake::RemovedAtStandby);
    }
    let Some(site) = recorded.filter(|site| !site.has_left) else { return Ok(()) };
    // Agents before revision 5 left their group without a note in the record.
    let runs_without_site =
        observed.objects.stateful_set.is_some() && observed.cluster.site_status().is_none();
    if runs_without_site || observed.objects.member_settings().is_some() {
        Ok(())
    } else {
        Err(SiteMistake::RemovedWithSettings(site.notices.start.site.clone()))
    }
}

/// In another group, a site would not hear of its partner's promotion.
fn check_group(observed: &ObservedCluster, site: &Site) -> Result<(), SiteMistake> {
    let cluster = &observed.cluster;
    let wanted = site.group_of(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
    match recorded_site(observed).and_then(|recorded| recorded.group.as_ref()) {
        Some(group) if *group != wanted => Err(SiteMistake::OtherGroup(group.clone())),
        _ => Ok(()),
    }
}

fn check_stores(spec: &PostgresClusterSpec) -> Result<(), SiteMistake> {
    let stores: Vec<_> = spec.backup.iter().flat_map(api::Backup::site_stores).collect();
    if stores.is_empty() {
        return Err(SiteMistake::NoStore);
    }
    let unnamed = stores.iter().find(|store| store.encryption_secret.is_none());
    unnamed.map_or(Ok(()), |store| Err(SiteMistake::UnnamedKey(store.name.clone())))
}
