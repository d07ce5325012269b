//! Carries out what the members decide.

use anyhow::{Result, bail};
use ha::site::{Feed, Rescued, SiteStep};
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
        self.judge.observe_swap(&site.record, &swap.record, &site.members[m].log)?;
        (site.record, site.version) = (*swap.record.clone(), Version(self.dice.number().to_string()));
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
            self.inject(Fault::MemberDown, s, m, 40_000);
        }
        Ok(())
    }

    fn act_on_server(&mut self, s: usize, m: usize, action: ServerAction) -> Result<()> {
        let (member, id) = (&mut self.sites[s].members[m], self.dice.number());
        let promise = &mut member.view.promise;
        match (action, &mut member.view.postgres) {
            (ServerAction::Initialise, _) => {
                (promise.bootstrap, promise.system_identifier, member.log) =
                    (Bootstrap::Unrecorded, Some(id), SiteLog::default());
                member.log.write(id, Timeline(1));
                member.set_stopped(false, true);
            }
            (ServerAction::WipeUnrecorded, server) => {
                (promise.bootstrap, promise.system_identifier, *server) =
                    (Bootstrap::Empty, None, Postgres::Absent);
            }
            (
                ServerAction::Clone { from }
                | ServerAction::Reclone { from, .. }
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
                (promise.last_epoch, promise.wrote) = (upstream.epoch, None);
                (standby.upstream, standby.end) = (Some(upstream), None);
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
            (view.promise.bootstrap, view.promise.last_epoch, view.promise.wrote) =
                (Bootstrap::Member, record.epoch, Some(record.timeline));
            view.promise.keep(record, &view.member, view.boot);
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
        (view.promise.bootstrap, view.promise.system_identifier) =
            (Bootstrap::Member, record.system_identifier);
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
            SiteStep::Restore(start) => {
                let Some(log) =
                    self.archived(s, &start).filter(|_| self.sites[s].record.start_notice() == Some(&start))
                else {
                    return Ok(());
                };
                self.judge.observe_restore(&self.sites, &self.stores, s, m)?;
                let member = &mut self.sites[s].members[m];
                member.log = log.up_to(ha::Lsn(self.dice.between(1, log.end().lsn.0)));
                (member.view.promise.bootstrap, member.view.promise.system_identifier) =
                    (Bootstrap::Member, Some(start.system_identifier));
                member.view.promise.join(*start);
                member.set_stopped(true, false);
            }
            SiteStep::InstallStaged => bail!("no copy is staged"),
            SiteStep::ArchiveLastWal(end) => {
                if self.archive(s, m, ha::Lsn(end.lsn.0 - 1)) == self.stores.len() {
                    self.sites[s].members[m].site().last_wal = Some((end, String::new()));
                }
            }
            SiteStep::Rescue(end) => {
                if let Some(tenure) =
                    member.view.promise.tenure().cloned().filter(|_| self.archive(s, m, end.lsn) > 0)
                {
                    self.sites[s].members[m].site().rescued =
                        Some(Rescued { tenure, end, repository: String::new() });
                }
            }
        }
        Ok(())
    }
}
