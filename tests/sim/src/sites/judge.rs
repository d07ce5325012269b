//! Checks D1 to D4 and S6 from what clients were told, and from what the logs and the stores hold.

mod promotion;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use ha::site::{CopyState, Tenure};
use ha::{DurabilityMode, Instant, Record};

use super::log::{Mark, SiteLog};
use super::member::SiteMember;
use super::stores::SharedStore;
use super::world::SimulatedSite;
use promotion::PendingPromotion;

/// How often each kind of event has happened, by its name in the plural.
pub(super) type Counts = BTreeMap<&'static str, usize>;

#[derive(Default)]
pub(super) struct Judge {
    origin: Option<String>,
    tenures: BTreeMap<Tenure, TenureFacts>,
    pub(super) counts: Counts,
    /// The promotion that each site is asked for.
    pub(super) promotions: [Option<PendingPromotion>; 2],
    /// A record that was written after the last fault.
    pub(super) awaited: Option<Mark>,
}

#[derive(Default)]
struct TenureFacts {
    /// The highest tenure that its site knew before, and whether it began with a promotion.
    began: Option<(Tenure, bool)>,
    last_commit: Option<Mark>,
    /// The asynchronous mode, a member's forced promotion or a volume that has lost WAL may lose its commits.
    may_lose: bool,
    /// The leader's log at the switchover.
    last_log: Option<SiteLog>,
    /// Its whole site was down when it was outranked in the stores, and has reached all of them since.
    must_know_its_end: bool,
}

impl Judge {
    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(super) fn last_log(&self, tenure: &Tenure) -> Option<&SiteLog> {
        self.tenures.get(tenure)?.last_log.as_ref()
    }

    pub(super) fn acknowledge(&mut self, member: &SiteMember, commit: Mark) -> Result<()> {
        let start = member.view.promise.site.copy.as_ref().context("a primary has no tenure")?;
        ensure!(
            *self.origin.get_or_insert_with(|| start.origin.clone()) == start.origin,
            "D1: there are two databases"
        );
        ensure!(
            start.fork().is_none_or(|fork| member.log.passes(fork)),
            "the published fork is not in the primary's log"
        );
        let facts = self.tenures.entry(start.tenure.clone()).or_default();
        facts.may_lose |= member.view.settings.mode == DurabilityMode::Async;
        ensure!(facts.last_log.is_none() || facts.may_lose, "D1: a site writes after its switchover");
        ensure!(
            !facts.must_know_its_end,
            "D2: a site that has returned writes, although the stores say that it was replaced"
        );
        ensure!(
            facts.may_lose || facts.last_commit.is_none_or(|last| member.log.has(last)),
            "D1: a commit is lost"
        );
        facts.last_commit = Some(commit);
        Ok(())
    }

    /// Call this before member `m` of site `s` replaces its site's record by `after`.
    pub(super) fn observe_swap(
        &mut self,
        sites: &[SimulatedSite],
        stores: &[SharedStore],
        s: usize,
        m: usize,
        after: &Record,
        now: Instant,
    ) -> Result<()> {
        let site = &sites[s];
        let Some((old, new)) = site.record.site.as_ref().zip(after.site.as_ref()) else { return Ok(()) };
        if new.progress.rescued().is_some() && old.progress != new.progress {
            self.count("rescues");
        }
        if new.has_left && !old.has_left && !site.members[m].lacks_site {
            self.count("departures");
            let is_replaced = site.members[m].notices_at_removal.iter().any(|it| it.outranks(&old.notices));
            ensure!(!is_replaced, "D2: a site leaves its group, although its stores name a successor");
        }
        if after.carried_promotion() == Some(site.record.epoch) {
            self.count("promotions that were repeated");
        }
        let only_raises_epoch = after.epoch > site.record.epoch && old == new;
        ensure!(
            !(only_raises_epoch && site.members[m].knows_of_promotion()),
            "a promotion is dropped without an answer"
        );
        if let Some(answer) = new.answer.filter(|it| site.record.admits_site_request(it.request.epoch))
            && (answer.refusal.is_some() || after.data_loss != site.record.data_loss)
            && let Some(promotion) = self.promotions[s].take()
        {
            promotion.check_partner(&answer, now)?;
            if answer.refusal.is_none() {
                promotion.check_reach(site, m, stores, &answer)?;
            }
            if answer.has_unread_store {
                self.count("refusals for an unread store");
            }
            if answer.promotion.is_some_and(|it| it.shortfall.is_some()) {
                self.count("promotions that fell short");
            }
        }
        self.observe_tenure(&site.record, after, &site.members[m].log)
    }

    /// The simulator of a single cluster judges what a faulty volume may lose within one tenure.
    pub(super) fn observe_lost_wal(&mut self, s: usize, member: &SiteMember) {
        self.count("volumes that lost WAL");
        self.promotions[s].iter_mut().for_each(|it| it.has_lost_wal = true);
        let promise = &member.view.promise;
        if let Some(own) = promise.tenure().filter(|it| it.cluster_uid == promise.cluster_uid) {
            self.tenures.entry(own.clone()).or_default().may_lose = true;
        }
    }

    fn observe_tenure(&mut self, before: &Record, after: &Record, log: &SiteLog) -> Result<()> {
        let Some((old, new)) = before.site.as_ref().zip(after.site.as_ref()) else { return Ok(()) };
        let known = &old.notices.start.tenure;
        let tenure = &new.notices.start.tenure;
        let is_forced = before.data_loss != after.data_loss;
        let facts = self.tenures.entry(known.clone()).or_default();
        facts.may_lose |= is_forced && !before.is_standby_site();
        if known == tenure && after.is_standby_site() && !before.is_standby_site() {
            ensure!(
                facts.may_lose || facts.last_commit.is_none_or(|last| log.has(last)),
                "D1: a site hands over without a commit"
            );
            facts.last_log = Some(log.clone());
        } else if known != tenure && !after.is_standby_site() {
            ensure!(
                is_forced || facts.last_log.as_ref().is_some_and(|last| log.has(last.mark())),
                "D1: a site takes over without all WAL"
            );
            let rival = self.tenures.iter().find(|(_, it)| it.began == Some((known.clone(), !is_forced)));
            ensure!(
                rival.is_none_or(|(rival, _)| (tenure > rival) == is_forced),
                "D2: a late switchover undoes a promotion"
            );
            self.count(if is_forced { "promotions" } else { "switchovers" });
            self.tenures.insert(
                tenure.clone(),
                TenureFacts { began: Some((known.clone(), is_forced)), ..TenureFacts::default() },
            );
        }
        Ok(())
    }

    pub(super) fn observe_restore(
        &self,
        sites: &[SimulatedSite],
        stores: &[SharedStore],
        s: usize,
        m: usize,
    ) -> Result<()> {
        let former =
            sites[s].record.site.as_ref().and_then(|site| self.tenures.get(&site.progress.former()?.tenure));
        let Some(last) = former
            .filter(|it| !it.may_lose)
            .and_then(|it| it.last_commit)
            .filter(|it| sites[s].members[m].log.has(*it))
        else {
            return Ok(());
        };
        let is_archived = stores.iter().flat_map(|it| it.directories.values()).any(|it| it.holds(last));
        ensure!(
            is_archived || sites[1 - s].members.iter().any(|it| it.log.has(last)),
            "D2, S6: a copy is replaced although its commits cannot be restored"
        );
        Ok(())
    }

    /// Call this before member `m` of site `s` restores over its copy.
    pub(super) fn observe_discard(
        &mut self,
        site: &SimulatedSite,
        s: usize,
        m: usize,
        now: Instant,
    ) -> Result<()> {
        if let Some(promotion) = self.promotions[s].as_mut().filter(|_| !site.members[m].knows_of_promotion())
        {
            promotion.excuse_copy(m);
        }
        promotion::check_copy_is_spare(site, m, now)
    }

    pub(super) fn observe_requests(&mut self, sites: &[SimulatedSite], stores: &[SharedStore], now: Instant) {
        for (s, site) in sites.iter().enumerate() {
            let pending = &mut self.promotions[s];
            pending.take_if(|it| !site.record.admits_site_request(it.epoch));
            let is_asked = site.manifest.request.is_some_and(|it| site.record.admits_site_request(it.epoch));
            if pending.is_some() || (is_asked && site.record.is_standby_site()) {
                pending
                    .get_or_insert_with(|| PendingPromotion::new(site, stores))
                    .observe(site, stores, s, now);
            }
        }
    }

    pub(super) fn observe_outages(&mut self, sites: &[SimulatedSite], stores: &[SharedStore], now: Instant) {
        for (s, site) in sites.iter().enumerate().filter(|(_, it)| !it.record.is_standby_site()) {
            let Some(own) = site.record.site.as_ref().map(|it| &it.notices) else { continue };
            let Some(facts) = self.tenures.get_mut(&own.start.tenure) else { continue };
            facts.must_know_its_end |= site.members.iter().all(|it| it.down_until > now)
                && stores.iter().flat_map(|it| &it.notices).any(|it| it.outranks(own));
            facts.must_know_its_end &=
                stores.iter().all(|it| it.links[s].is_up()) && !site.members.iter().any(|it| it.lacks_site);
        }
    }

    /// Whether all members have a commit that the only primary made after the last fault.
    pub(super) fn has_converged(&mut self, sites: &[SimulatedSite; 2]) -> bool {
        let members = || sites.iter().flat_map(|site| &site.members);
        let serving: Vec<_> = members().filter(|it| it.serves()).collect();
        let [primary] = serving[..] else { return false };
        if !sites.iter().any(|it| it.record.is_standby_site()) {
            return false;
        }
        self.awaited = self.awaited.filter(|it| primary.log.has(*it)).or(primary.commit);
        self.awaited.is_some_and(|awaited| members().all(|it| it.log.has(awaited)))
    }
}

/// Names a state that the sites keep on purpose until a user makes one of them anew.
pub(super) fn find_dead_end(sites: &[SimulatedSite; 2], stores: &[SharedStore]) -> Option<&'static str> {
    if let [Some(one), Some(other)] = sites.each_ref().map(|it| it.record.start_notice())
        && one.origin != other.origin
    {
        return Some("worlds that end with two databases");
    }
    let lacks_backup = |member: &SiteMember| {
        let mut own = stores.iter().filter_map(|it| it.directories.get(member.view.promise.tenure()?));
        !own.any(|it| it.has_backup_for(&member.log))
    };
    let members = sites.iter().flat_map(|site| &site.members);
    let longest =
        members.filter(|it| it.orders.state == Some(CopyState::AwaitsRescue)).max_by_key(|it| it.log.end());
    longest.is_some_and(lacks_backup).then_some("worlds that end without a backup for a rescue")
}
