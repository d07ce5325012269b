//! The driver's acts for an upgrade. Each runs in steps, and a fault may follow every step.

use ha::{AttemptStep, Boot, ConvertedCopy, Lsn, Position, ServerAction, StopMode, UpgradeProgress};

use super::directories::Conversion;
use crate::event::Event;
use crate::member::{LongAct, Member};
use crate::wal::Wal;
use crate::world::World;

/// The chance that a step fails, and also that it takes seconds, while there are faults.
const MISHAPS_PER_MILLE: u64 = 15;

#[derive(Debug, Clone, Copy)]
pub(super) struct Act {
    pub(super) step: Step,
    /// The new system's identifier. `None` for the acts that clean up after any attempt.
    system: Option<u64>,
    due: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    BeginStop,
    ReadCheckpoint,
    /// `pg_upgrade` renames `pg_control` to `pg_control.old`.
    DisableOld,
    Pack,
    Prove,
    Link(Boot),
    Revert,
    Discard,
    MoveOldAway,
    MoveNewIn,
    ResetPromise,
    RemoveNote,
}

/// What follows a step that has succeeded.
enum Then {
    Step(Step),
    Report(AttemptStep),
    End,
}

impl Step {
    pub(super) fn occupies_directory(self) -> bool {
        !matches!(self, Self::BeginStop | Self::Prove | Self::Link(_) | Self::Discard)
    }

    /// Whether a failure ends the attempt. The other steps are ordered again.
    fn reports_failure(self) -> bool {
        use Step::{BeginStop, DisableOld, Link, Pack, Prove, ReadCheckpoint};
        matches!(self, BeginStop | ReadCheckpoint | DisableOld | Pack | Prove | Link(_))
    }

    fn yields_to(self, action: &ServerAction) -> bool {
        use ServerAction::{DiscardConversion, Follow, Promote, Revert, Seal, Stop};
        match self {
            Self::BeginStop => *action == Stop { mode: StopMode::Immediate },
            Self::DisableOld | Self::Pack => *action == Revert,
            Self::Prove | Self::Link(_) => {
                matches!(action, Stop { .. } | Seal { .. } | Promote { .. } | Follow { .. })
            }
            Self::Discard => *action != DiscardConversion,
            _ => false,
        }
    }
}

impl World {
    /// Whether `action` may begin. It ends a running act of an upgrade that is less urgent.
    pub(crate) fn preempt_upgrade_act(&mut self, m: usize, action: &ServerAction) -> bool {
        let Some(driver) = self.members.get_mut(m).and_then(Member::upgrade_driver) else { return true };
        driver.act.take_if(|act| act.step.yields_to(action));
        driver.act.is_none()
    }

    pub(crate) fn begin_upgrade_act(&mut self, m: usize, action: &ServerAction) {
        let (step, system) = match *action {
            ServerAction::StopForUpgrade { system_identifier } => (Step::BeginStop, Some(system_identifier)),
            ServerAction::Convert { system_identifier, .. } => (Step::DisableOld, Some(system_identifier)),
            ServerAction::Prove { system_identifier, .. } => (Step::Prove, Some(system_identifier)),
            ServerAction::Link { system_identifier, ref from } => {
                (Step::Link(from.boot), Some(system_identifier))
            }
            ServerAction::Adopt { system_identifier } => (Step::MoveOldAway, Some(system_identifier)),
            ServerAction::Revert => (Step::Revert, None),
            ServerAction::DiscardConversion => (Step::Discard, None),
            _ => return,
        };
        self.schedule_step(m, step, system);
    }

    fn schedule_step(&mut self, m: usize, step: Step, system: Option<u64>) -> Option<()> {
        let is_slow = self.has_mishap();
        let dice = &mut self.upgrades.as_mut()?.dice;
        let due = self.now
            + match step {
                _ if is_slow => dice.millis(1_000, 8_000),
                Step::BeginStop => self.proxy_wait + dice.millis(1, 40),
                Step::DisableOld | Step::Pack | Step::Prove | Step::Link(_) => dice.millis(20, 400),
                _ => dice.millis(1, 40),
            };
        let member = self.members.get_mut(m)?;
        self.queue.push(due, Event::Tick { m, agent: member.agent_life()? });
        let driver = member.upgrade_driver()?;
        driver.needs_revert |= step == Step::DisableOld;
        driver.act = Some(Act { step, system, due });
        Some(())
    }

    fn has_mishap(&mut self) -> bool {
        !self.calm && self.upgrades.as_mut().is_some_and(|it| it.dice.permille(MISHAPS_PER_MILLE))
    }

    pub(super) fn advance_upgrade_act(&mut self, m: usize) -> Option<()> {
        let now = self.now;
        let member = self.members.get_mut(m).filter(|member| member.disk.hung_until <= now)?;
        let is_stopping = member.agent()?.busy.is_some();
        let is_full = member.full_until > now;
        let Act { step, system, .. } =
            member.upgrade_driver()?.act.take_if(|act| act.due <= now && !is_stopping)?;
        let then = if is_full || self.has_mishap() { None } else { self.run_step(m, step, system) };
        self.say(|| format!("pg-{m} {step:?} {}", if then.is_some() { "is done" } else { "fails" }));
        match then.or_else(|| step.reports_failure().then_some(Then::Report(AttemptStep::Failed)))? {
            Then::Step(next) => self.schedule_step(m, next, system)?,
            Then::Report(step) => {
                let progress = UpgradeProgress { system_identifier: system?, step };
                self.members.get_mut(m)?.upgrade_driver()?.progress = Some(progress);
            }
            Then::End => {}
        }
        self.on_upgrade_step(m);
        Some(())
    }

    /// Returns `None` if the step fails.
    fn run_step(&mut self, m: usize, step: Step, system: Option<u64>) -> Option<Then> {
        let member = self.members.get_mut(m)?;
        match step {
            Step::BeginStop => {
                member.primary()?;
                member.pod.as_mut()?.agent.as_mut()?.busy = Some(LongAct::Stop);
                self.stop_fast(m);
                Some(Then::Step(Step::ReadCheckpoint))
            }
            Step::ReadCheckpoint => {
                let data = member.data.as_ref().filter(|data| data.clean)?;
                Some(Then::Report(AttemptStep::Stopped { checkpoint: start_of_last_record(&data.wal) }))
            }
            Step::DisableOld => self.disable_old(m).map(|()| Then::Step(Step::Pack)),
            Step::Pack => self.pack(m, system?).map(Then::Report),
            Step::Prove => self.prove(m).map(Then::Report),
            Step::Link(from) => self.link(m, from, system?).map(|()| Then::End),
            Step::Revert => {
                if let Some(data) = &mut member.data {
                    data.disabled = false;
                }
                member.upgrade_driver()?.needs_revert = false;
                Some(Then::End)
            }
            Step::Discard => {
                let discarded = member.conversion.take()?;
                self.judge_discarded(m, &discarded);
                Some(Then::End)
            }
            Step::MoveOldAway => {
                let major = member.conversion.as_ref()?.copy.major;
                if let Some(old) = member.data.take_if(|data| data.major != major) {
                    self.judge_adopted(m, &old);
                }
                Some(Then::Step(Step::MoveNewIn))
            }
            Step::MoveNewIn => {
                let conversion = member.conversion.as_ref()?;
                member.data.get_or_insert_with(|| conversion.to_data());
                Some(Then::Step(Step::ResetPromise))
            }
            Step::ResetPromise => {
                member.promise.adopt(system?);
                Some(Then::Step(Step::RemoveNote))
            }
            Step::RemoveNote => {
                member.conversion = None;
                member.upgrade_driver()?.needs_revert = false;
                Some(Then::End)
            }
        }
    }

    /// `pg_upgrade` runs the old server first, which writes WAL that no standby gets.
    fn disable_old(&mut self, m: usize) -> Option<()> {
        let record = self.id();
        let old = self.data_mut(m).filter(|data| data.clean && !data.was_standby)?;
        old.wal.append(record, old.wal.timeline().0);
        (old.wal.flushed, old.disabled) = (old.wal.end(), true);
        Some(())
    }

    fn pack(&mut self, m: usize, system_identifier: u64) -> Option<AttemptStep> {
        let record = self.id();
        let member = self.members.get_mut(m)?;
        let AttemptStep::Stopped { checkpoint } = member.upgrade_driver()?.progress?.step else {
            return None;
        };
        let old = member.data.as_ref()?;
        let copy = ConvertedCopy { major: old.major + 1, system_identifier };
        let end = member.conversion.insert(Conversion::of(old, checkpoint, copy, record)).wal.position().lsn;
        Some(AttemptStep::Packed { checkpoint, end })
    }

    /// Unblocks replay and makes a restartpoint. A standby that lacks the end of the log finds an older one.
    fn prove(&mut self, m: usize) -> Option<AttemptStep> {
        let now = self.now;
        let member = self.members.get_mut(m).filter(|it| it.pg_frozen.max(it.unanswered_until) <= now)?;
        let standby = member.standby_mut()?;
        // A shutdown checkpoint ends the wait for open transactions (P29).
        (standby.stall, standby.silent_until) = (None, 0);
        // Replay never gets past a damaged record.
        let data = member.data.as_mut().filter(|data| data.readable_end.is_none())?;
        (data.wal.flushed, data.restartpoint) = (data.wal.end(), data.wal.end());
        Some(AttemptStep::Proven { checkpoint: start_of_last_record(&data.wal) })
    }

    fn link(&mut self, m: usize, from: Boot, system: u64) -> Option<()> {
        let p =
            self.members.iter().position(|other| other.boot() == Some(from) && other.agent().is_some())?;
        let leader = self.members.get(p).filter(|_| self.net.passes(m, p) && self.net.passes(p, m))?;
        let archive = leader.conversion.as_ref().filter(|it| it.copy.system_identifier == system)?;
        let member = self.members.get(m)?;
        let linked = archive.linked_to(member.data.as_ref()?, member.replayed(self.now));
        self.members.get_mut(m)?.conversion = Some(linked);
        Some(())
    }
}

fn start_of_last_record(wal: &Wal) -> Position {
    Position { timeline: wal.timeline(), lsn: Lsn(wal.end().saturating_sub(1) as u64) }
}
