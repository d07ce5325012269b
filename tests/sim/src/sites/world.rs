//! Advances both sites by ticks. `s` is the index of a site, and `m` that of one of its members.

use anyhow::{Result, bail};
use ha::site::SiteView;
use ha::{
    Announcement, DurabilityMode, Instant, MemberName, Peer, Postgres, Record, RecordView, Rules, Settings,
    Version, Walsender,
};

use super::judge::{Counts, Judge, find_dead_end};
use super::member::SiteMember;
use super::stores::SharedStore;
use super::users::Manifest;
use crate::dice::{Dice, MS, SECOND, seconds};

const TICK: u64 = 250 * MS;
const SECONDS_TO_CONVERGE: u64 = 600;

pub(super) struct SimulatedSite {
    pub(super) members: Vec<SiteMember>,
    pub(super) record: Record,
    pub(super) version: Version,
    pub(super) manifest: Manifest,
    /// The only member whose volume gets faults.
    pub(super) faulty_volume: Option<usize>,
}

pub(super) struct Pair {
    pub(super) dice: Dice,
    pub(super) rules: Rules,
    pub(super) now: Instant,
    pub(super) sites: [SimulatedSite; 2],
    pub(super) stores: Vec<SharedStore>,
    pub(super) judge: Judge,
    pub(super) allows_loss: bool,
    /// How many backups each directory keeps while faults go on.
    pub(super) retention: Option<usize>,
    /// How many answers of a store a restore takes.
    pub(super) backup_size: u64,
    pub(super) makes_backups: bool,
    /// When the random faults end.
    pub(super) calm_at: Instant,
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
                ..SiteView::default()
            };
            let settings = Settings { mode, ..Settings::new(names.clone()) };
            let members = names
                .into_iter()
                .map(|name| {
                    let mut member =
                        SiteMember::new(name, site.clone(), settings.clone(), dice.number(), rules);
                    member.volume.has_room = dice.permille(600);
                    member
                })
                .collect();
            SimulatedSite {
                members,
                record: Record::uninitialised(name),
                version: Version(String::new()),
                manifest: Manifest::default(),
                faulty_volume: None,
            }
        });
        let stores = vec![SharedStore::default(); if dice.permille(200) { 1 } else { 2 }];
        Self {
            allows_loss: dice.permille(600),
            retention: [None, Some(1), Some(2)][dice.index(3)],
            backup_size: [1, 2, 5, 20][dice.index(4)],
            makes_backups: true,
            calm_at: Instant(0),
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
        self.now >= self.calm_at
    }

    /// Runs random faults and requests. Where those end early, a drill follows.
    pub(super) fn run(mut self) -> Result<Counts> {
        let has_drill = self.dice.permille(400);
        self.calm_at = Instant(if has_drill { self.dice.between(0, 30) } else { 90 } * SECOND);
        while !self.is_calm() {
            self.ask_by_chance();
            self.tick()?;
        }
        if self.converge()? && has_drill {
            self.run_drill()?;
            self.converge()?;
        }
        Ok(self.judge.counts)
    }

    fn tick(&mut self) -> Result<()> {
        self.now.0 += TICK;
        self.disturb();
        self.judge.observe_outages(&self.sites, &self.stores, self.now);
        self.judge.observe_requests(&self.sites, &self.stores, self.now);
        for s in 0..2 {
            for m in 0..self.sites[s].members.len() {
                self.roll_back_when_due(s, m);
                if self.sites[s].members[m].down_until <= self.now {
                    self.replicate(s, m, 850)?;
                    self.commit(s, m)?;
                    self.use_stores(s, m)?;
                    self.run_agent(s, m)?;
                }
            }
        }
        Ok(())
    }

    /// Returns whether `is_done` came true within this many seconds.
    pub(super) fn run_until(&mut self, seconds: u64, is_done: impl Fn(&mut Self) -> bool) -> Result<bool> {
        for _ in 0..seconds * SECOND / TICK {
            if is_done(self) {
                return Ok(true);
            }
            self.tick()?;
        }
        Ok(false)
    }

    pub(super) fn run_for(&mut self, seconds: u64) -> Result<()> {
        self.run_until(seconds, |_| false).map(drop)
    }

    /// Runs until all members follow one primary. Returns false if a site must be made anew for that.
    pub(super) fn converge(&mut self) -> Result<bool> {
        self.sites.iter_mut().for_each(|it| it.manifest.stores_without_site = None);
        self.judge.awaited = None;
        let is_idle = |site: &SimulatedSite| {
            site.manifest.request.is_none_or(|it| !site.record.admits_site_request(it.epoch))
        };
        let has_converged = |pair: &mut Self| {
            pair.is_calm() && pair.judge.has_converged(&pair.sites) && pair.sites.iter().all(is_idle)
        };
        for _ in 0..SECONDS_TO_CONVERGE / 30 {
            if self.run_until(30, has_converged)? {
                return Ok(true);
            }
            self.force_past_damaged_wal();
            if let Some(dead_end) = find_dead_end(&self.sites, &self.stores) {
                self.judge.count(dead_end);
                return Ok(false);
            }
        }
        bail!("not all members follow one primary, long after the last fault: {}", self.explain())
    }

    /// The reasons of all members for their present decisions.
    pub(super) fn explain(&mut self) -> String {
        let members = self.sites.iter_mut().flat_map(|site| &mut site.members);
        let reasons: Vec<_> =
            members.map(|it| ha::decide(&mut it.memory, &it.view, self.now).because).collect();
        format!("{reasons:?}")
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
            let is_connected = self.can_talk(s, m, other);
            let most = if self.dice.permille(permille) && self.sites[s].members[other].volume.works(self.now)
            {
                usize::MAX
            } else {
                0
            };
            let Ok([source, target]) = self.sites[s].members.get_disjoint_mut([m, other]) else { continue };
            let Postgres::Primary(primary) = &mut source.view.postgres else { continue };
            primary.walsenders.remove(&target.view.member.incarnation);
            // A member loses its replication slots while its site is the standby site.
            let has_slot = target.view.promise.tenure() == source.view.promise.tenure()
                || primary.prepared.contains(&target.view.member.incarnation);
            if let Postgres::Standby(standby) = &mut target.view.postgres
                && is_connected
                && has_slot
                && standby.upstream.as_ref().is_some_and(|it| it.member == source.view.member)
                && target.log.receive(&source.log, most)?
            {
                let flushed = Some(target.log.end().lsn);
                standby.streaming = true;
                primary.walsenders.insert(
                    target.view.member.incarnation,
                    Walsender { streaming: true, flushed, replayed: flushed, replay_lag_millis: None },
                );
                target.replay();
            }
        }
        Ok(())
    }

    /// Clients write to any primary whose gate is open.
    fn commit(&mut self, s: usize, m: usize) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        let serves = member.serves() && member.volume.works(self.now);
        let Postgres::Primary(primary) = &mut member.view.postgres else { return Ok(()) };
        let acknowledged =
            member.commit.take_if(|commit| primary.replicated().is_none_or(|at| at >= commit.lsn));
        if serves && member.commit.is_none() && self.dice.permille(500) {
            member.log.write(self.dice.number(), primary.timeline);
            member.commit = Some(member.log.mark());
            primary.flushed = member.log.end().lsn;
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
        let now = self.now;
        let has_api = self.sites[s].members[m].without_api_until <= self.now;
        if has_api && self.dice.permille(700) {
            self.read_record(s, m);
        }
        if has_api && self.dice.permille(500) {
            self.read_settings(s, m);
        }
        let member = &mut self.sites[s].members[m];
        member.view.volume = member.volume.observe(now);
        let view = &mut member.view;
        if let RecordView::Known { record, .. } = &view.record
            && record.phase.has_data()
            && member.volume.works(now)
            && view.promise.last_record.as_ref().is_none_or(|kept| kept.is_older_than(record))
            && self.dice.permille(700)
        {
            view.promise.keep(record, &view.member, view.boot);
        }
        let hidden = view.site.take_if(|_| member.lacks_site);
        let decision = ha::decide(&mut member.memory, view, now);
        let said = Announcement::compose(view, &decision, "", now);
        view.site = view.site.take().or(hidden);
        if let Postgres::Standby(standby) = &mut view.postgres {
            standby.streaming = false;
        }
        let before = std::mem::replace(&mut member.orders, decision.site);
        if (before.state, before.catch_up) != (decision.site.state, decision.site.catch_up) {
            let step = decision.site.catch_up.map(|it| it.step);
            let offers = self.sites[s].members[m]
                .view
                .site
                .as_ref()
                .and_then(|it| Some(&it.catch_up.as_ref()?.stores));
            self.trace(
                s,
                m,
                format_args!("copy {:?}, step {step:?}, offers {offers:?}", decision.site.state),
            );
        }
        for other in 0..self.sites[s].members.len() {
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
