//! Carries out what the members decide.

use anyhow::{Result, bail};
use ha::site::{Feed, SiteStep};
use ha::{
    Action, Bootstrap, FenceToken, Gate, Names, Postgres, Purpose, Route, RouteAction, ServerAction,
    StopMode, Swap, Timeline, Upstream, Version,
};

use super::faults::Fault;
use super::log::SiteLog;
use super::world::{Pair, SimulatedSite};

impl Pair {
    pub(super) fn act(&mut self, s: usize, m: usize, action: Action) -> Result<()> {
        match action {
            Action::Swap(swap) => return self.swap(s, m, swap),
            Action::Route(RouteAction::Publish { epoch }) => {
                self.sites[s].members[m].view.route = Route::Here { epoch }
            }
            Action::Route(RouteAction::Retract) => self.sites[s].members[m].view.route = Route::Elsewhere,
            // Only a kill needs no write to the volume.
            Action::Server(action)
                if !self.sites[s].members[m].volume.works(self.now)
                    && !matches!(action, ServerAction::Stop { mode: StopMode::Immediate }) => {}
            Action::Server(action) => {
                self.trace(s, m, format_args!("{}", action.kind().name()));
                self.act_on_server(s, m, action)?;
            }
        }
        Ok(())
    }

    fn swap(&mut self, s: usize, m: usize, swap: Swap) -> Result<()> {
        let site = &mut self.sites[s];
        site.members[m].view.swapping = true;
        if site.members[m].without_api_until > self.now || swap.expect != site.version {
            return Ok(());
        }
        self.judge.observe_swap(&self.sites, &self.stores, s, m, &swap.record, self.now)?;
        let site = &mut self.sites[s];
        site.record = *swap.record.clone();
        site.version = Version(self.dice.number().to_string());
        let purpose = swap.purpose;
        // Otherwise the response is lost.
        if self.dice.permille(950) {
            site.members[m].memory.wrote(&swap.record);
            site.members[m].memory.won(swap.won(site.version.clone()));
            self.read_record(s, m);
        }
        let record = &self.sites[s].record;
        let tenure = record.site.as_ref().map(|it| {
            (
                it.notices.start.tenure.directory().to_string(),
                it.notices.start.fork(),
                it.notices.end.is_some(),
            )
        });
        self.trace(
            s,
            m,
            format_args!("{purpose:?}: {:?} in epoch {}, {tenure:?}", record.phase, record.epoch),
        );
        if matches!(purpose, Purpose::Site | Purpose::Handover | Purpose::Force)
            && !self.is_calm()
            && self.dice.permille(120)
        {
            self.break_something(s, m);
        } else if purpose == Purpose::Force && !self.is_calm() && self.dice.permille(300) {
            // Its standbys may still lack the fork.
            let until = ha::Instant(self.now.0 + self.dice.millis(300, 40_000));
            self.inject(Fault::MemberDown, s, m, until);
        }
        Ok(())
    }

    fn act_on_server(&mut self, s: usize, m: usize, action: ServerAction) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        let id = self.dice.number();
        let promise = &mut member.view.promise;
        match (action, &mut member.view.postgres) {
            (ServerAction::Initialise, _) => {
                promise.bootstrap = Bootstrap::Unrecorded;
                promise.system_identifier = Some(id);
                member.log = SiteLog::default();
                member.log.write(id, Timeline(1));
                member.set_stopped(false, true);
            }
            (ServerAction::WipeUnrecorded, server) => {
                promise.bootstrap = Bootstrap::Empty;
                promise.system_identifier = None;
                *server = Postgres::Absent;
            }
            (
                ServerAction::Clone { from }
                | ServerAction::Reclone { from, .. }
                | ServerAction::ReplaceDamaged { from }
                | ServerAction::Rewind { from },
                _,
            ) => self.copy_leader(s, m, &from),
            (ServerAction::StartStandby, _) => {
                promise.bootstrap = Bootstrap::Member;
                member.run_as_standby();
            }
            (ServerAction::StartPrimary { fence, names } | ServerAction::Promote { fence, names, .. }, _) => {
                self.become_primary(s, m, &fence, names);
            }
            (ServerAction::Follow { upstream }, Postgres::Standby(standby)) => {
                promise.last_epoch = upstream.epoch;
                promise.wrote = None;
                standby.upstream = Some(upstream);
                standby.end = None;
            }
            (ServerAction::Stop { mode: StopMode::Fast }, Postgres::Primary(primary)) => {
                member.log.write(id, primary.timeline);
                self.replicate(s, m, 900)?;
                self.sites[s].members[m].stop(true);
            }
            (ServerAction::Stop { mode }, _) => member.stop(mode == StopMode::Fast),
            (ServerAction::Seal { below }, server) => {
                promise.sealed_below = promise.sealed_below.max(below);
                if matches!(server, Postgres::Standby(_)) {
                    member.run_as_standby();
                }
            }
            (ServerAction::SetNames { names }, Postgres::Primary(primary)) => primary.names = names,
            (ServerAction::Prepare { members }, Postgres::Primary(primary)) => {
                primary.prepared.extend(members.iter().map(|it| it.incarnation));
            }
            (ServerAction::OpenGate, Postgres::Primary(primary)) => primary.gate = Gate::Open,
            (ServerAction::Site { step }, _) => self.take_site_step(s, m, step)?,
            // A fault has come between the decision and this action.
            (_, Postgres::Stopped(_)) => {}
            (other, _) => bail!("{other:?} is not expected here"),
        }
        Ok(())
    }

    fn become_primary(&mut self, s: usize, m: usize, fence: &FenceToken, names: Names) {
        let SimulatedSite { members, record, .. } = &mut self.sites[s];
        if record.epoch == fence.epoch() && members[m].without_api_until <= self.now {
            let view = &mut members[m].view;
            view.promise.bootstrap = Bootstrap::Member;
            view.promise.last_epoch = record.epoch;
            view.promise.wrote = Some(record.timeline);
            view.promise.keep(record, &view.member, view.boot);
            view.promise.damaged_wal_end = None;
            members[m].run_as_primary(fence.timeline(), names, self.dice.number());
        }
    }

    fn copy_leader(&mut self, s: usize, m: usize, from: &Upstream) {
        let source = self.sites[s].members.iter().position(|it| it.view.member == from.member);
        let Some(source) =
            source.filter(|it| self.can_talk(s, m, *it) && self.sites[s].record.epoch == from.epoch)
        else {
            return;
        };
        let SimulatedSite { members, record, .. } = &mut self.sites[s];
        members[m].log = members[source].log.clone();
        members[m].set_stopped(true, true);
        let view = &mut members[m].view;
        view.promise.bootstrap = Bootstrap::Member;
        view.promise.system_identifier = record.system_identifier;
        view.promise.keep(record, &view.member, view.boot);
        view.promise.forget_copy();
        view.promise.site.copy = record.start_notice().cloned().map(Box::new);
    }

    fn take_site_step(&mut self, s: usize, m: usize, step: SiteStep) -> Result<()> {
        let member = &mut self.sites[s].members[m];
        match step {
            SiteStep::Resign(notices) => member.view.promise.site.replaced_by = Some(notices),
            SiteStep::Join(start) => {
                if let Some(record) = member.view.newest_record().cloned() {
                    member.view.promise.keep(&record, &member.view.member, member.view.boot);
                }
                member.view.promise.join(*start);
                member.site().feed = Feed::Idle;
            }
            SiteStep::Restore(start) => self.restore_in_place(s, m, &start)?,
            SiteStep::InstallStaged => self.install_staged(s, m)?,
            SiteStep::ArchiveLastWal(end) => self.archive_last_wal(s, m, end),
            SiteStep::Rescue(end) => self.rescue(s, m, end),
        }
        Ok(())
    }
}
