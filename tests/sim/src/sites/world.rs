//! Advances both sites by ticks. `s` is the index of a site, and `m` that of one of its members.

use anyhow::{Result, bail};
use ha::site::{SiteRequest, SiteView};
use ha::{
    Announcement, DurabilityMode, Forced, Instant, MemberName, Peer, Postgres, Record, RecordView, Rules,
    Settings, Version, Walsender,
};

use super::judge::Judge;
use super::member::SiteMember;
use super::stores::SharedStore;
use crate::dice::{Dice, MS, SECOND, seconds};

const TICK: u64 = 250 * MS;
const CALM_AT: Instant = Instant(90 * SECOND);
const LIMIT: Instant = Instant(400 * SECOND);

pub(super) struct SimulatedSite {
    pub(super) members: Vec<SiteMember>,
    pub(super) record: Record,
    pub(super) version: Version,
    pub(super) request: Option<SiteRequest>,
    pub(super) forced: Option<Forced>,
}

pub(super) struct Pair {
    pub(super) dice: Dice,
    pub(super) rules: Rules,
    pub(super) now: Instant,
    pub(super) sites: [SimulatedSite; 2],
    pub(super) stores: Vec<SharedStore>,
    pub(super) judge: Judge,
    pub(super) allows_loss: bool,
    is_traced: bool,
}

impl Pair {
    pub(super) fn new(seed: u64, rules: Rules, is_traced: bool) -> Self {
        let mut dice = Dice::new(seed);
        let mode = if dice.permille(150) { DurabilityMode::Async } else { DurabilityMode::Quorum };
        let sites = ["east", "west"].map(|name| {
            let names: Vec<_> =
                (0..dice.between(1, 3)).map(|ordinal| MemberName(format!("pg-{ordinal}"))).collect();
            let site = SiteView {
                name: name.to_owned(),
                major: 17,
                creates_data: name == "east" || dice.permille(100),
                is_supported: true,
                ..SiteView::default()
            };
            let settings = Settings { mode, ..Settings::new(names.clone()) };
            let members = names
                .into_iter()
                .map(|it| SiteMember::new(it, site.clone(), settings.clone(), dice.number(), rules))
                .collect();
            SimulatedSite {
                members,
                record: Record::uninitialised(name),
                version: Version(String::new()),
                request: None,
                forced: None,
            }
        });
        let stores = (0..dice.between(1, 2)).map(|_| SharedStore::default()).collect();
        Self {
            allows_loss: dice.permille(600),
            dice,
            rules,
            now: Instant(0),
            sites,
            stores,
            judge: Judge::default(),
            is_traced,
        }
    }

    pub(super) fn trace(&self, s: usize, m: usize, what: std::fmt::Arguments<'_>) {
        if self.is_traced {
            println!(
                "{:6.2} {} pg-{m} {}: {what}",
                seconds(self.now.0),
                self.sites[s].record.cluster_uid,
                self.sites[s].members[m].log.end()
            );
        }
    }

    pub(super) fn is_calm(&self) -> bool {
        self.now >= CALM_AT
    }

    /// Returns the numbers of switchovers, promotions and rescues.
    pub(super) fn run(mut self) -> Result<[usize; 3]> {
        while self.now < LIMIT {
            self.now.0 += TICK;
            self.disturb();
            for s in 0..2 {
                for m in 0..self.sites[s].members.len() {
                    if self.sites[s].members[m].down_until <= self.now {
                        self.replicate(s, m, 850)?;
                        self.commit(s, m)?;
                        self.use_stores(s, m)?;
                        self.run_agent(s, m)?;
                    }
                }
            }
            if self.is_calm() && self.judge.has_converged(&self.sites) {
                return Ok(self.judge.counts());
            }
        }
        let members = self.sites.iter_mut().flat_map(|site| &mut site.members);
        let reasons: Vec<_> =
            members.map(|it| ha::decide(&mut it.memory, &it.view, self.now).because).collect();
        bail!("not all members follow one primary, long after the last fault: {reasons:?}")
    }

    pub(super) fn can_talk(&self, s: usize, one: usize, other: usize) -> bool {
        one != other
            && [one, other]
                .iter()
                .map(|m| &self.sites[s].members[*m])
                .all(|it| it.down_until.max(it.cut_until) <= self.now)
    }

    /// Lets the standbys of member `m` receive its WAL, each with this probability in thousandths.
    pub(super) fn replicate(&mut self, s: usize, m: usize, permille: u64) -> Result<()> {
        for other in 0..self.sites[s].members.len() {
            let (is_connected, most) =
                (self.can_talk(s, m, other), if self.dice.permille(permille) { usize::MAX } else { 0 });
            let Ok([source, target]) = self.sites[s].members.get_disjoint_mut([m, other]) else { continue };
            let Postgres::Primary(primary) = &mut source.view.postgres else { continue };
            primary.walsenders.remove(&target.view.member.incarnation);
            if let Postgres::Standby(standby) = &mut target.view.postgres
                && is_connected
                && standby.upstream.as_ref().is_some_and(|it| it.member == source.view.member)
                && target.log.receive(&source.log, most)?
            {
                let flushed = Some(target.log.end().lsn);
                standby.streaming = true;
                primary.walsenders.insert(
                    target.view.member.incarnation,
                    Walsender { streaming: true, flushed, replayed: flushed },
                );
                target.replay();
            }
        }
        Ok(())
    }

    /// Clients write to any primary whose gate is open.
    fn commit(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        let serves = member.serves();
        let Postgres::Primary(primary) = &mut member.view.postgres else { return Ok(()) };
        let acknowledged =
            member.commit.take_if(|commit| primary.replicated().is_none_or(|at| at >= commit.lsn));
        if serves && member.commit.is_none() && self.dice.permille(500) {
            member.log.write(self.dice.number(), primary.timeline);
            (member.commit, primary.flushed) = (Some(member.log.mark()), member.log.end().lsn);
        }
        acknowledged.map_or(Ok(()), |commit| self.judge.acknowledge(member, commit))
    }

    pub(super) fn read_record(&mut self, s: usize, m: usize) {
        let SimulatedSite { members, record, version, .. } = &mut self.sites[s];
        members[m].view.swapping = false;
        match &mut members[m].view.record {
            RecordView::Known { version: known, confirmed_at, .. } if known == version => {
                *confirmed_at = self.now;
            }
            other => {
                *other = RecordView::Known {
                    record: Box::new(record.clone()),
                    version: version.clone(),
                    lease_uid: String::new(),
                    confirmed_at: self.now,
                    changed_at: self.now,
                }
            }
        }
    }

    fn run_agent(&mut self, s: usize, m: usize) -> Result<()> {
        let (now, has_api) = (self.now, self.sites[s].members[m].without_api_until <= self.now);
        if has_api && self.dice.permille(700) {
            self.read_record(s, m);
        }
        let SimulatedSite { members, request, forced, .. } = &mut self.sites[s];
        let member = &mut members[m];
        if has_api && self.dice.permille(500) {
            (member.site().request, member.view.settings.forced) = (*request, forced.clone());
        }
        let view = &mut member.view;
        if let RecordView::Known { record, .. } = &view.record
            && record.phase.has_data()
            && view.promise.last_record.as_ref().is_none_or(|kept| kept.is_older_than(record))
            && self.dice.permille(700)
        {
            view.promise.keep(record, &view.member, view.boot);
        }
        let decision = ha::decide(&mut member.memory, view, now);
        let said = Announcement::compose(view, &decision, "", now);
        if let Postgres::Standby(standby) = &mut view.postgres {
            standby.streaming = false;
        }
        member.orders = decision.site;
        for other in 0..members.len() {
            if self.can_talk(s, m, other) {
                let peer = &mut self.sites[s].members[other].view;
                let confirmed_at = said
                    .echoes
                    .get(&peer.member.name)
                    .filter(|echo| echo.boot == peer.boot)
                    .map(|echo| echo.sent_at);
                peer.peers.insert(
                    said.member.name.clone(),
                    Peer { announcement: said.clone(), heard_at: now, confirmed_at, refused: false },
                );
            }
        }
        for action in decision.actions {
            if self.sites[s].members[m].down_until <= now {
                self.act(s, m, action)?;
            }
        }
        Ok(())
    }
}
