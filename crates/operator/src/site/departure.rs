//! Keeps `site` and its repositories in force after they have left the spec (decision 123).
//!
//! A site that was replaced while it was down can return with a manifest from before `site`. Only the
//! repositories tell it of its successor. So the members keep what their settings had, until the record says
//! that a leader has looked there.

use api::conditions::{reasons, types};
use api::site::{Site, SiteRemoval};
use api::{Backup, Capability, Repository, Store};
use kubernetes::conditions::WantedCondition;

use crate::dereference::ObservedCluster;
use crate::validate::cluster::ValidatedCluster;

/// What the members get instead of the spec's `site` and `backup`.
pub(crate) struct PendingDeparture {
    site: Box<Site>,
    backup: Backup,
    pub(crate) removal: SiteRemoval,
    can_agents_leave: bool,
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
    for store in settings.backup.iter().flat_map(Backup::site_stores) {
        keep_store(&mut backup, store);
    }
    let is_in_spec = |store: &&Repository| {
        spec.backup.iter().flat_map(Backup::site_stores).any(|wanted| has_same_files(wanted, store))
    };
    let remaining_repositories =
        backup.site_stores().filter(is_in_spec).map(|store| store.name.clone()).collect();
    Some(PendingDeparture {
        site,
        backup,
        removal: SiteRemoval { remaining_repositories },
        can_agents_leave: settings.oldest_agent.supports(Capability::SiteDeparture),
    })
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
pub(crate) fn condition(observed: &ObservedCluster) -> Option<WantedCondition> {
    let pending = find_pending(observed).filter(|_| !observed.facts.leadership.is_standby_site())?;
    let message = format!(
        "spec.site was removed, and the members keep it and its repositories until they have checked that {} \
         has not taken over; {}",
        pending.site.partner,
        explain_wait(observed, &pending)
    );
    Some(WantedCondition::new(types::STANDBY_SITE_CURRENT, false, reasons::LEAVING_GROUP, message))
}

fn explain_wait(observed: &ObservedCluster, pending: &PendingDeparture) -> String {
    if !observed.facts.leadership.accepts_writes() {
        return "that needs a running primary".to_owned();
    }
    if !pending.can_agents_leave {
        return "that needs newer agents, so run `kubectl matriarch restart`".to_owned();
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
        None => "each repository of spec.backup must answer, and a removed one gets a minute".to_owned(),
    }
}
