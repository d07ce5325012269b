//! The runs of the cluster, what its agents tell the proxy, and what each mishap does.

use std::time::Duration;

use anyhow::Result;
use session::verdict::{self, Ticket, Verdict};
use session::{Action, Continuity, Input, Login, Phase, Primary, RunId};

use super::connection::{Connection, Health};
use super::{MAIN, World, stranger};
use crate::backend::Durability;
use crate::fault::Mishap;
use crate::sql;
use crate::table::CLOSED;

/// How long a leader waits for the proxy to become quiet.
const QUIET_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    RunOpens,
    /// The proxy hears of this.
    Published(Primary),
    StopFails(u64),
    /// The wait for a quiet proxy ends.
    StopIsDue(u64),
    LoginEnds {
        seat: usize,
        run: RunId,
        attempt: u64,
    },
    ConfirmationArrives {
        seat: usize,
        run: RunId,
    },
    VerdictIsDue {
        seat: usize,
        run: u64,
        ticket: Ticket,
    },
    /// The run crashes, and its commit without standbys is lost.
    UnreplicatedIsLost,
    /// A standby has the commit that waits.
    StandbyAnswers {
        is_terminated: bool,
    },
    Cancel,
    /// The client cancels the commit that waits, which must not give it an error.
    CancelWaiting,
}

/// The truth about the cluster, which the proxy learns late.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Cluster {
    pub(super) run: u64,
    pub(super) is_down: bool,
    /// The run stops as soon as the proxy is quiet.
    pub(super) awaits_quiet: bool,
    is_stopping: bool,
    refuses_logins: bool,
    has_no_leader: bool,
    /// After a single change of primary, there is one for each transaction that has logged its id.
    may_lack_proof: bool,
    /// So many runs begin and end before the next one opens.
    unseen_runs: usize,
    /// The lengths of the ledger and the log before a commit that no standby has.
    unreplicated: Option<(usize, u64)>,
    published_at: Duration,
    /// The run that follows the last crash.
    after_last_crash: RunId,
    has_crashed: bool,
    pub(super) may_have_lost_rows: bool,
}

impl Cluster {
    pub(super) fn new() -> Self {
        Self { run: 1, ..Self::default() }
    }
}

impl World<'_> {
    pub(super) fn suffer(&mut self, mishap: Mishap) -> Result<()> {
        self.log(format_args!("!! {mishap:?}"));
        let run = self.cluster.run;
        self.cluster.has_crashed |=
            matches!(mishap, Mishap::Crash | Mishap::CrashLosingCommits | Mishap::Silence);
        match mishap {
            Mishap::Crash => self.end_run(|connection| connection.cut(Health::Closing)),
            Mishap::CrashLosingCommits | Mishap::Silence => {
                if let Some(connection) = &self.seats[MAIN].connection {
                    connection.lose_commits(&mut self.store, self.dice.one_in(2));
                }
                let health = if mishap == Mishap::Silence { Health::Silent } else { Health::Closing };
                self.end_run(|connection| connection.cut(health));
            }
            Mishap::DoubleCrash => {
                self.suffer(Mishap::CrashLosingCommits)?;
                self.cluster.unseen_runs = 1;
            }
            Mishap::CancelledWait | Mishap::GuardedWait => {
                if let Some(connection) = &mut self.seats[MAIN].connection {
                    connection.backend.cancels_wait = mishap == Mishap::CancelledWait;
                    connection.delays_commit = mishap == Mishap::GuardedWait;
                }
            }
            Mishap::FastStop => self.end_run(Connection::terminate),
            Mishap::Switchover | Mishap::FailedStop => {
                self.publish(Phase::Stopping);
                self.store.has_announced_stop = true;
                // A block that was suspended is lost if its view turns out to notify.
                let may_notify_unseen =
                    self.store.hides_views && self.case.workload.mentions(sql::NOTIFYING_VIEW);
                self.seats[MAIN].allowed.extend(may_notify_unseen.then_some("40001"));
                (self.cluster.is_stopping, self.cluster.awaits_quiet) = (true, mishap == Mishap::Switchover);
                let end =
                    if mishap == Mishap::Switchover { Event::StopIsDue(run) } else { Event::StopFails(run) };
                self.schedule(QUIET_WAIT, end);
            }
            Mishap::Terminate | Mishap::Reset => {
                let seat = &mut self.seats[MAIN];
                seat.was_terminated = true;
                match &mut seat.connection {
                    Some(connection) if mishap == Mishap::Terminate => connection.terminate(),
                    Some(connection) => connection.cut(Health::Closing),
                    None => {}
                }
            }
            Mishap::NoLeader => {
                self.suffer(Mishap::Crash)?;
                self.events.retain(|(_, event)| *event != Event::RunOpens);
                self.allow_all("57P03");
                if self.case.workload.is_pooled {
                    self.allow_all("53300");
                }
                self.cluster.has_no_leader = true;
            }
            Mishap::RefusedLogin | Mishap::AlteredSetting => {
                self.suffer(Mishap::Crash)?;
                self.cluster.refuses_logins = mishap == Mishap::RefusedLogin;
                // A pool reads the state back only on the first connection to a run.
                self.store.alters_setting = mishap == Mishap::AlteredSetting && !self.case.workload.is_pooled;
                self.allow_all("57P01");
            }
            Mishap::Cancel => self.handle(Event::Cancel)?,
            Mishap::LateCancel => {
                let seat = &mut self.seats[MAIN];
                seat.allowed.insert("57014");
                // The proxy cancels nothing on a connection that it is still restoring.
                if let Some(connection) = seat.connection.as_mut().filter(|_| seat.earlier_connections == 0) {
                    connection.cancel();
                }
                // A real pool gives no session a connection that has had a cancel request.
                seat.allowed.extend(self.case.workload.is_pooled.then_some("57P01"));
                // It may have hit the first scan.
                let reads_setting_view = self.case.workload.mentions(sql::SETTING_VIEW);
                self.function_may_appear |= self.store.has_function || reads_setting_view;
                self.store.has_dblink = false;
                seat.allowed.extend(["40001", "08006"].into_iter().filter(|_| self.case.workload.has_dblink));
            }
            Mishap::CancelWhileHeld => {
                self.suffer(Mishap::Crash)?;
                let delay = Duration::from_millis(101) + self.dice.millis(100);
                self.events.retain(|(_, event)| *event != Event::RunOpens);
                self.schedule(Duration::from_millis(300), Event::RunOpens);
                self.schedule(delay, Event::Cancel);
            }
            Mishap::Drain => {
                self.is_draining = true;
                self.step(MAIN, Input::Drain)?;
            }
            Mishap::ClientLeaves => {
                let seat = &mut self.seats[MAIN];
                seat.allowed.insert(CLOSED);
                seat.client.leave();
                (seat.has_left, seat.script) = (true, &[]);
                self.step(MAIN, Input::ClientClosed)?;
            }
        }
        Ok(())
    }

    /// The server has just warned that the session's commit may be on no standby.
    pub(super) fn follow_cancelled_wait(&mut self) {
        let seat = &mut self.seats[MAIN];
        seat.was_terminated = true;
        seat.may_outlive_termination = true;
        if self.dice.one_in(2) {
            self.cluster.unreplicated = seat.connection.as_ref().and_then(Connection::before_last_commit);
            self.schedule(Duration::from_millis(150), Event::UnreplicatedIsLost);
        }
    }

    /// The session's commit has just begun to wait. Its client cancels it, and somebody may terminate it too.
    pub(super) fn follow_guarded_wait(&mut self) {
        self.cluster.unreplicated =
            self.seats[MAIN].connection.as_ref().and_then(Connection::before_last_commit);
        self.schedule(Duration::from_millis(110), Event::CancelWaiting);
        let end = self.dice.pick(&[
            Event::UnreplicatedIsLost,
            Event::StandbyAnswers { is_terminated: false },
            Event::StandbyAnswers { is_terminated: true },
        ]);
        self.schedule(Duration::from_secs(3), end);
    }

    /// What the leader's agent answers now.
    fn judge(&self, run: u64, ticket: Ticket) -> Option<Verdict> {
        let (log, has_heard) = (&self.store.log, self.is_serving(self.primary.run));
        let status = log.status(ticket.xid);
        if !has_heard || self.cluster.is_stopping {
            None
        } else if run == self.cluster.run {
            verdict::in_same_run(status).filter(|_| self.cluster.unreplicated.is_none())
        } else {
            Some(verdict::in_later_run(ticket, status, log.evidence(ticket.term.timeline), self.case.rules))
        }
    }

    fn take_connection(&mut self, run: RunId) -> (Connection, Login) {
        let index = self.dice.below(self.pool.len() + 1);
        if index < self.pool.len() {
            return self.pool.swap_remove(index);
        }
        let connection = Connection::new(run.0);
        let login = Login::new(run, connection.backend.parameters());
        (connection, login)
    }

    fn return_connection(&mut self, seat: usize) -> Result<()> {
        let Some((used, mut login)) = self.seats[seat].released.take().filter(|(it, _)| it.is_idle()) else {
            return Ok(());
        };
        let mut connection = Connection::new(login.run.0);
        connection.backend = used.backend;
        connection.backend.cancels_wait = false;
        if self.dice.one_in(3) {
            let primary = Primary {
                run: login.run,
                phase: Phase::Open,
                continuity: Continuity::UNBROKEN,
                ..self.primary
            };
            let config = self.case.config();
            login = stranger::visit(
                (&mut connection.backend, login),
                config,
                primary,
                &self.store,
                &mut self.dice,
            )?;
        }
        self.pool.push((connection, login));
        Ok(())
    }

    fn note_lost_rows(&mut self) {
        let has_crashed = std::mem::take(&mut self.cluster.has_crashed);
        if has_crashed {
            self.cluster.after_last_crash = RunId(self.cluster.run);
        }
        let durability = self.store.durability;
        if durability == Durability::Unlogged || durability == Durability::Lowered && has_crashed {
            // An earlier change of run may have made the rows safe. Nobody was told of those that a view wrote.
            self.cluster.may_have_lost_rows |= self.cluster.run == 2 && self.store.rows().any(|row| row > 0);
            self.seats[MAIN].allowed.extend(["57P01", "40001"]);
        }
    }

    fn allow_all(&mut self, sqlstate: &'static str) {
        self.seats.iter_mut().for_each(|seat| seat.allowed.extend([sqlstate]));
    }

    fn end_run(&mut self, end: impl Fn(&mut Connection)) {
        self.seats.iter_mut().filter_map(|seat| seat.connection.as_mut()).for_each(end);
        (self.cluster.is_down, self.cluster.is_stopping, self.cluster.awaits_quiet) = (true, false, false);
        self.cluster.unreplicated = None;
        self.pool.clear();
        if self.dice.one_in(3) {
            self.publish(Phase::Closed);
        }
        let longest = self.dice.pick(&[0, 400, 1500]);
        let delay = self.dice.millis(longest);
        self.schedule(delay, Event::RunOpens);
    }

    /// Stops a run that waits for the proxy, if the proxy has heard of that and is quiet.
    pub(super) fn stop_if_quiet(&mut self) {
        let has_heard = (self.primary.run, self.primary.phase) == (RunId(self.cluster.run), Phase::Stopping);
        if self.cluster.awaits_quiet
            && has_heard
            && self.seats.iter().all(|seat| seat.is_closed || seat.session.is_quiet())
        {
            self.log(format_args!("!! the proxy is quiet"));
            self.seats.iter_mut().for_each(|seat| seat.was_quiet = seat.connection.is_some());
            self.end_run(Connection::terminate);
        }
    }

    /// Events arrive in order, but may be late.
    fn publish(&mut self, phase: Phase) {
        let latest = self.dice.pick(&[0, 20, 500]);
        let at = self.cluster.published_at.max(self.now + self.dice.millis(latest));
        self.cluster.published_at = at;
        let continuity = Continuity { all_since: self.cluster.after_last_crash, ..Continuity::UNBROKEN };
        self.events.push((
            at,
            Event::Published(Primary {
                run: RunId(self.cluster.run),
                phase,
                term: self.store.log.term(),
                continuity,
            }),
        ));
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.events.push((self.now + delay, event));
    }

    fn is_serving(&self, run: RunId) -> bool {
        !self.cluster.is_down && self.cluster.run == run.0
    }

    pub(super) fn handle(&mut self, event: Event) -> Result<()> {
        self.log(format_args!("{event:?}"));
        match event {
            Event::RunOpens => {
                (self.cluster.run, self.cluster.is_down) = (self.cluster.run + 1, false);
                self.note_lost_rows();
                let unseen = std::mem::take(&mut self.cluster.unseen_runs);
                for _ in 0..=unseen {
                    self.store.log.begin_run(self.dice.one_in(2));
                }
                if unseen > 0 {
                    if self.dice.one_in(2) {
                        self.store.log.forget_terms();
                    }
                    self.cluster.may_lack_proof = true;
                }
                if self.dice.one_in(2) {
                    self.publish(Phase::Closed);
                }
                self.publish(Phase::Open);
            }
            Event::Published(primary) => {
                self.primary = primary;
                for seat in 0..self.seats.len() {
                    self.step(seat, Input::Primary(primary))?;
                }
            }
            Event::StopFails(run) if self.is_serving(RunId(run)) => {
                self.cluster.is_stopping = false;
                self.publish(Phase::Open);
            }
            Event::StopIsDue(run) if self.is_serving(RunId(run)) => self.end_run(Connection::terminate),
            Event::LoginEnds { seat, run, attempt }
                if self.seats[seat].attempt == attempt && self.is_serving(run) =>
            {
                if self.cluster.refuses_logins {
                    return self.step(seat, Input::AttachRefused("the password has changed"));
                }
                let (mut connection, login) = self.take_connection(run);
                (connection.read_by_server, connection.read_by_proxy) = self.seats[seat].bytes_so_far;
                (self.seats[seat].connection, self.seats[seat].run) = (Some(connection), run.0);
                self.step(seat, Input::Attached(login))?;
            }
            Event::ConfirmationArrives { seat, run } => {
                // Now and then the agent does not answer, but never for long.
                let is_answered = !std::mem::take(&mut self.loses_confirmation);
                let open = self.is_serving(run) && !self.cluster.is_stopping && is_answered;
                self.step(seat, Input::Confirmed { run, open })?;
            }
            Event::VerdictIsDue { seat, .. } if self.seats[seat].is_closed => {}
            Event::VerdictIsDue { seat, run, ticket } => match self.judge(run, ticket) {
                Some(verdict) => {
                    let is_lost_unseen = self.store.logs_late && self.store.log.is_foreign(ticket.xid);
                    let may_be_unknown =
                        verdict == Verdict::Unknown && (self.cluster.may_lack_proof || is_lost_unseen);
                    self.seats[seat].allowed.extend(may_be_unknown.then_some("08007"));
                    self.seats[seat].awaits_verdict = false;
                    self.step(seat, Input::Verdict(verdict))?;
                }
                None if self.cluster.has_no_leader => self.seats[seat].allowed.extend(["08007"]),
                None => self.schedule(Duration::from_millis(50), event),
            },
            Event::UnreplicatedIsLost => {
                if let Some((rows, log_end)) =
                    self.cluster.unreplicated.take().filter(|_| !self.cluster.is_down)
                {
                    self.store.ledger.truncate(rows);
                    self.store.log.lose(log_end, self.dice.one_in(2));
                    self.suffer(Mishap::Crash)?;
                }
            }
            Event::StandbyAnswers { is_terminated } => {
                self.cluster.unreplicated = None;
                let seat = &mut self.seats[MAIN];
                if let Some(connection) = seat.connection.as_mut().filter(|it| it.is_waiting()) {
                    seat.was_terminated |= is_terminated;
                    connection.end_wait(is_terminated, &mut self.store);
                }
            }
            Event::CancelWaiting => self.step(MAIN, Input::Cancel)?,
            Event::Cancel => {
                let seat = &mut self.seats[MAIN];
                seat.allowed.insert("57014");
                seat.allowed
                    .extend((seat.awaits_verdict || seat.observer.awaits_end_of_run()).then_some("08007"));
                // A held block fails, and has no savepoint to return to.
                seat.allowed
                    .extend((seat.connection.is_none() && seat.observer.is_in_block()).then_some("40001"));
                self.step(MAIN, Input::Cancel)?;
            }
            Event::StopFails(_) | Event::StopIsDue(_) | Event::LoginEnds { .. } => {}
        }
        Ok(())
    }

    pub(super) fn carry_out(&mut self, index: usize, action: Action) -> Result<()> {
        self.log(format_args!("  {action:?}"));
        let (delay, seat) = (self.dice.millis(10), &mut self.seats[index]);
        match action {
            Action::Attach(run) => {
                anyhow::ensure!(
                    seat.connection.is_none(),
                    "the session attaches although it has a connection"
                );
                seat.attempt += 1;
                let attempt = seat.attempt;
                self.schedule(delay, Event::LoginEnds { seat: index, run, attempt });
            }
            Action::Detach => {
                // A session that is about to end takes no census, so it may be unfit to be carried too.
                let may_end = self.store.durability == Durability::Unlogged || self.is_draining;
                seat.allowed.extend(["57P01", "40001"].into_iter().filter(|_| index == MAIN && may_end));
                seat.attempt += 1;
            }
            Action::Release => self.return_connection(index)?,
            Action::Confirm(run) => self.schedule(delay, Event::ConfirmationArrives { seat: index, run }),
            Action::Judge(ticket) => {
                seat.awaits_verdict = true;
                let run = seat.run;
                self.schedule(delay, Event::VerdictIsDue { seat: index, run, ticket });
            }
            Action::CancelOnServer => {
                if let Some(connection) = &mut seat.connection {
                    connection.cancel();
                }
            }
            Action::WakeDatabase => {
                for other in (0..self.seats.len()).filter(|other| *other != index) {
                    self.step(other, Input::Wake)?;
                }
            }
            Action::Close => {
                (seat.is_closed, seat.attempt) = (true, seat.attempt + 1);
                if let Some(mut connection) =
                    seat.connection.take().filter(|connection| connection.health == Health::Alive)
                {
                    connection.serve(connection.to_server.len(), &mut self.store);
                }
                let is_between_transactions =
                    !seat.observer.is_in_block() && !seat.observer.has_statement_in_flight();
                if index == MAIN && self.is_draining && is_between_transactions {
                    seat.allowed.insert("57P01");
                }
                if index == MAIN {
                    self.closed_at = Some(self.now);
                }
            }
            Action::Report(occurrence) if index == MAIN => self.occurrences.push(occurrence),
            Action::Report(_) | Action::AnnounceDefinition => {}
        }
        Ok(())
    }
}
