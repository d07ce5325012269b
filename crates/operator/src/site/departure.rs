//! Keeps `site` and its repositories in force after they have left the spec (decision 123).
//!
//! A site that was replaced while it was down can return with a manifest from before `site`. Only the
//! repositories tell it of its successor. So the members keep what their settings had, until the record says
//! that a leader has looked there.

use api::health::{Kind, Reason, WantedCondition};
use api::site::{Site, SiteRemoval};
use api::{Backup, Repository, Store};

use crate::dereference::ObservedCluster;
use crate::validate::cluster::ValidatedCluster;

/// What the members get instead of the spec's `site` and `backup`.
pub(crate) struct PendingDeparture {
    site: Box<Site>,
    backup: Backup,
    pub(crate) removal: SiteRemoval,
}

/// Returns `None` unless `spec.site` was removed, and the cluster has yet to leave its group.
pub(crate) fn find_pending(observed: &ObservedCluster) -> Option<PendingDeparture> {
    let spec = &observed.cluster.spec;
    if spec.site.is_some() || !may_have_successor(observed) {
        return None;
    }
    let settings = observed.objects.member_settings()?;
    let site = settings.site?;
    let without_schedules = || Backup { schedules: Some(Vec::new()), ..Backup::default() };
    let mut backup = spec.backup.clone().unwrap_or_else(without_schedules);
    // A store that was added after the removal has no notice of a successor, and may be a mistake.
    let earlier = settings.site_removal.as_ref();
    let is_kept = |store: &&Repository| earlier.is_none_or(|it| it.kept_repositories.contains(&store.name));
    let kept: Vec<_> = settings.backup.iter().flat_map(Backup::site_stores).filter(is_kept).collect();
    for store in &kept {
        keep_store(&mut backup, store);
    }
    let in_spec: Vec<_> = spec.backup.iter().flat_map(Backup::site_stores).collect();
    let removal = SiteRemoval {
        remaining_repositories: names_in(&backup, &in_spec),
        kept_repositories: names_in(&backup, &kept),
    };
    Some(PendingDeparture { site, backup, removal })
}

/// The leader must still serve, because it may have gone down just after a removal was taken back.
fn may_have_successor(observed: &ObservedCluster) -> bool {
    let Some(record) = observed.objects.known_record() else { return true };
    record.site.as_ref().is_some_and(|site| !(site.has_left && observed.facts.leadership.accepts_writes()))
}

/// Makes sure that `backup` leads to the files of `store`. If the spec does so, its credentials count.
fn keep_store(backup: &mut Backup, store: &Repository) {
    let repositories = &mut backup.repositories;
    if let Some(wanted) = repositories.iter_mut().find(|it| !it.read_only && has_same_files(it, store)) {
        // A generated key could not verify the partner's notices.
        if wanted.encryption_secret.is_none() {
            wanted.encryption_secret.clone_from(&store.encryption_secret);
        }
    } else if let Some(namesake) = repositories.iter_mut().find(|it| it.name == store.name) {
        namesake.clone_from(store);
    } else {
        repositories.push(store.clone());
    }
}

/// The names under which `backup` leads to the files of these stores.
fn names_in(backup: &Backup, stores: &[&Repository]) -> Vec<String> {
    let found = backup.site_stores().filter(|it| stores.iter().any(|store| has_same_files(it, store)));
    found.map(|store| store.name.clone()).collect()
}

fn has_same_files(one: &Repository, other: &Repository) -> bool {
    one.store().map(Store::location) == other.store().map(Store::location)
}

/// Amends the accepted spec, so that the members also keep pgBackRest and their right to the stores' Secrets.
pub(crate) fn keep_in_force(observed: &ObservedCluster, mut cluster: ValidatedCluster) -> ValidatedCluster {
    if let Some(pending) = find_pending(observed) {
        cluster.spec.site = Some(pending.site);
        cluster.spec.backup = Some(pending.backup);
    }
    cluster
}

/// `StandbySiteCurrent` of an active site that is leaving its group.
pub(crate) fn condition(observed: &ObservedCluster, is_spec_accepted: bool) -> Option<WantedCondition> {
    let pending = find_pending(observed).filter(|_| !observed.facts.leadership.is_standby_site())?;
    let wait = if is_spec_accepted {
        explain_wait(observed, &pending)
    } else {
        "that needs an accepted spec; see the condition SpecValid".to_owned()
    };
    let message = format!(
        "spec.site was removed, and the members keep it and its repositories until they have checked that {} \
         has not taken over; {wait}",
        pending.site.partner
    );
    Some(WantedCondition::new(Kind::StandbySiteCurrent, false, Reason::LeavingGroup, message))
}

fn explain_wait(observed: &ObservedCluster, pending: &PendingDeparture) -> String {
    if !observed.facts.leadership.accepts_writes() {
        return "that needs a running primary".to_owned();
    }
    let is_failing = |name: &&String| {
        observed.cluster.site_status().is_some_and(|site| {
            let lacking_notice = site.repositories_without_notice.iter().flatten();
            site.unread_repositories.iter().chain(lacking_notice).any(|failing| failing == *name)
        })
    };
    match pending.removal.remaining_repositories.iter().find(is_failing) {
        Some(name) => {
            format!("the repository {name} fails; if it is gone for good, remove it from spec.backup")
        }
        None => "each repository of spec.backup must answer, a removed one gets a minute, and a promotion \
                 of the partner is awaited"
            .to_owned(),
    }
}
