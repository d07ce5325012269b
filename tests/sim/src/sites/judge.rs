//! Checks D1, D2 and S6 from what clients were told and what the logs hold.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use ha::site::Tenure;
use ha::{DurabilityMode, Instant, Record};

use super::log::{Mark, SiteLog};
use super::member::SiteMember;
use super::stores::SharedStore;
use super::world::SimulatedSite;

#[derive(Default)]
pub(super) struct Judge {
    origin: Option<String>,
    tenures: BTreeMap<Tenure, TenureFacts>,
    rescues: usize,
    /// A record that was written after the last fault.
    awaited: Option<Mark>,
}

#[derive(Default)]
struct TenureFacts {
    /// The highest tenure that its site knew before, and whether it began with a promotion.
    began: Option<(Tenure, bool)>,
    last_commit: Option<Mark>,
    /// The asynchronous mode or a member's forced promotion may lose its commits.
    may_lose: bool,
    /// The leader's log at the switchover.
    last_log: Option<SiteLog>,
    /// Its whole site was down when it was outranked in the stores, and has reached all of them since.
    must_know_its_end: bool,
}

impl Judge {
    pub(super) fn counts(&self) -> [usize; 3] {
        let count = |forced| {
            self.tenures
                .values()
                .filter(|it| it.began.as_ref().is_some_and(|(_, how)| *how == forced))
                .count()
        };
        [count(false), count(true), self.rescues]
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

    pub(super) fn observe_swap(&mut self, before: &Record, after: &Record, log: &SiteLog) -> Result<()> {
        let Some((old, new)) = before.site.as_ref().zip(after.site.as_ref()) else { return Ok(()) };
        self.rescues += usize::from(new.progress.rescued().is_some() && old.progress != new.progress);
        let (known, tenure, is_forced) =
            (&old.notices.start.tenure, &new.notices.start.tenure, before.data_loss != after.data_loss);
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
        let mut others = stores
            .iter()
            .flat_map(|it| it.archives.values())
            .chain(sites[1 - s].members.iter().map(|it| &it.log));
        ensure!(
            others.any(|log| log.has(last)),
            "D2, S6: a copy is replaced although its commits cannot be restored"
        );
        Ok(())
    }

    pub(super) fn observe_outages(&mut self, sites: &[SimulatedSite], stores: &[SharedStore], now: Instant) {
        for (s, site) in sites.iter().enumerate().filter(|(_, it)| !it.record.is_standby_site()) {
            let Some(own) = site.record.site.as_ref().map(|it| &it.notices) else { continue };
            let Some(facts) = self.tenures.get_mut(&own.start.tenure) else { continue };
            facts.must_know_its_end |= site.members.iter().all(|it| it.down_until > now)
                && stores.iter().flat_map(|it| &it.notices).any(|it| it.outranks(own));
            facts.must_know_its_end &= stores.iter().all(|it| it.away_until[s] <= now);
        }
    }

    /// Two sites that have both created a database need a user.
    pub(super) fn has_converged(&mut self, sites: &[SimulatedSite; 2]) -> bool {
        if let [Some(one), Some(other)] = sites.each_ref().map(|it| it.record.start_notice())
            && one.origin != other.origin
        {
            return true;
        }
        let members = || sites.iter().flat_map(|site| &site.members);
        let serving: Vec<_> = members().filter(|it| it.serves()).collect();
        let [primary] = serving[..] else { return false };
        self.awaited = self.awaited.filter(|it| primary.log.has(*it)).or(primary.commit);
        self.awaited.is_some_and(|awaited| members().all(|it| it.log.has(awaited)))
    }
}
