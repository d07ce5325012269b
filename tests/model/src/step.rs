//! Lists the steps that the model checker can take from a given state. `effects.rs` applies the steps.

use std::sync::Arc;

use crate::action::{ModelAction, SwapKind};
use crate::bound::Bound;
use crate::decider::Decider;
use crate::member_index::MemberIndex;
use crate::phase::TransitionObserver;
use crate::state::{ModelServer, ModelState};
use crate::upgrade::UpgradeEvent;

/// One atomic step.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ModelStep {
    /// A member carries out one action that `ha::decide` returned.
    Does(MemberIndex, ModelAction),
    /// The answer to a member's successful compare-and-swap arrives.
    Answer(MemberIndex),
    /// A member reads the record.
    Read(MemberIndex),
    /// A standby connects to its upstream.
    Connect(MemberIndex),
    /// A standby receives and flushes one more WAL record.
    Receive(MemberIndex),
    /// A standby's reply reaches its primary.
    Reply(MemberIndex),
    /// The primary drops a standby's connection. Either the connection breaks now, or the primary notices
    /// that the standby closed it earlier.
    Disconnect(MemberIndex),
    /// All processes of the primary have picked up the new `synchronous_standby_names`.
    NamesInForce(MemberIndex),
    Promoted(MemberIndex),
    /// A client begins a commit.
    Write(MemberIndex),
    PostgresDies(MemberIndex),
    /// The server crashes during a promotion, after writing the new timeline's first WAL record (P24).
    PromotionDies(MemberIndex),
    /// An agent dies and starts again.
    AgentDies(MemberIndex),
    /// A pod dies and starts again.
    PodDies(MemberIndex),
    /// A pod dies, and its log ends at this position when it starts again.
    LosesWal(MemberIndex, u8),
    Upgrade(MemberIndex, UpgradeEvent),
}

impl ModelStep {
    pub const fn who(&self) -> MemberIndex {
        match self {
            Self::Does(who, _)
            | Self::Upgrade(who, _)
            | Self::LosesWal(who, _)
            | Self::Answer(who)
            | Self::Read(who)
            | Self::Connect(who)
            | Self::Receive(who)
            | Self::Reply(who)
            | Self::Disconnect(who)
            | Self::NamesInForce(who)
            | Self::Promoted(who)
            | Self::Write(who)
            | Self::PostgresDies(who)
            | Self::PromotionDies(who)
            | Self::AgentDies(who)
            | Self::PodDies(who) => *who,
        }
    }
}

/// The model of the protocol. `bound` limits the search: the number of members, crashes, writes and so on.
#[derive(Debug)]
pub struct ProtocolModel {
    pub bound: Bound,
    pub decider: Decider,
    /// If set, collects the members' phase transitions.
    pub observer: Option<Arc<TransitionObserver>>,
}

impl ProtocolModel {
    pub fn new(bound: Bound) -> Self {
        let decider = Decider::new(&bound);
        Self { bound, decider, observer: None }
    }

    fn members(&self) -> impl Iterator<Item = MemberIndex> + Clone {
        MemberIndex::first(self.bound.members)
    }

    pub(crate) fn steps(&self, state: &ModelState, steps: &mut Vec<ModelStep>) {
        for who in self.members() {
            for act in self.decider.acts(state, who, self.bound.members) {
                if self.is_possible(state, who, &act) {
                    if let ModelAction::Swap(
                        record,
                        why @ (SwapKind::BeginUpgrade | SwapKind::CommitUpgrade),
                    ) = &act
                    {
                        steps
                            .push(ModelStep::Upgrade(who, UpgradeEvent::SwapIsDelayed(record.clone(), *why)));
                    }
                    steps.push(ModelStep::Does(who, act));
                }
            }
        }
        for who in self.members() {
            self.world_steps(state, who, steps);
            if self.bound.attempts > 0 {
                steps.extend(state.upgrade_events(who).map(|event| ModelStep::Upgrade(who, event)));
            }
            if state.spent.crashes < self.bound.crashes {
                if !self.bound.loses_wal {
                    Self::crashes(state, who, steps);
                } else if state.has_other_holder(who) {
                    steps.extend(
                        (1..state.members.of(who).log.end()).map(|end| ModelStep::LosesWal(who, end)),
                    );
                }
            }
        }
    }

    fn world_steps(&self, state: &ModelState, who: MemberIndex, steps: &mut Vec<ModelStep>) {
        let member = state.members.of(who);
        if member.unanswered.is_some() {
            steps.push(ModelStep::Answer(who));
        }
        if member.known != state.newest() {
            steps.push(ModelStep::Read(who));
        }
        if let Some(stream) = member.stream {
            if stream.open && stream.flushed < state.members.of(stream.from).log.end() {
                steps.push(ModelStep::Receive(who));
            }
            if stream.replied < stream.flushed {
                steps.push(ModelStep::Reply(who));
            }
            steps.push(ModelStep::Disconnect(who));
        }
        match member.server {
            ModelServer::Standby { upstream: Some(upstream) } if !member.streaming() => {
                let other = state.members.of(upstream.member);
                let upstream_runs = other.boot == upstream.boot && other.primary().is_some();
                if upstream_runs
                    && member.upgrade.system == other.upgrade.system
                    && member.log.attaches_to(&other.log)
                {
                    steps.push(ModelStep::Connect(who));
                }
            }
            ModelServer::Promoting { .. } => steps.push(ModelStep::Promoted(who)),
            ModelServer::Primary(primary) => {
                if primary.next.is_some() {
                    steps.push(ModelStep::NamesInForce(who));
                }
                if primary.open && state.spent.writes < self.bound.writes {
                    steps.push(ModelStep::Write(who));
                }
            }
            _ => {}
        }
    }

    fn crashes(state: &ModelState, who: MemberIndex, steps: &mut Vec<ModelStep>) {
        let member = state.members.of(who);
        if member.server != ModelServer::Down {
            steps.push(ModelStep::PostgresDies(who));
        }
        if matches!(member.server, ModelServer::Promoting { .. }) {
            steps.push(ModelStep::PromotionDies(who));
        }
        steps.push(ModelStep::AgentDies(who));
        steps.push(ModelStep::PodDies(who));
    }

    /// Whether the action stays within `bound` and passes the checks that the real agent makes before acting.
    fn is_possible(&self, state: &ModelState, who: MemberIndex, act: &ModelAction) -> bool {
        let member = state.members.of(who);
        let standby = matches!(member.server, ModelServer::Standby { .. });
        let down = member.server == ModelServer::Down;
        let recorded = |epoch: u8| {
            state
                .record_at(member.known)
                .is_some_and(|known| known.epoch == epoch && known.names_life(who, member.boot))
        };
        match act {
            ModelAction::Seal(below) => {
                standby && (member.sealed < *below || member.upstream().is_some() || member.streaming())
            }
            ModelAction::Swap(record, _) => {
                let expected = member.known == state.newest() || !self.bound.world.compare_and_swap;
                let widens = state.record().is_some_and(|old| {
                    record.epoch == old.epoch && record.electorates.len() > old.electorates.len()
                });
                let replaces = state
                    .record()
                    .is_some_and(|old| record.epoch == old.epoch && record.newest() != old.newest());
                expected
                    && self.bound.includes(record)
                    && (!(widens || replaces) || state.spent.changes < self.bound.changes)
            }
            ModelAction::Promote { epoch, .. } => standby && recorded(*epoch),
            ModelAction::StartPrimary { epoch, .. } => down && member.upgrade.can_start() && recorded(*epoch),
            ModelAction::StartStandby => down && member.upgrade.can_start(),
            ModelAction::Upgrade(action) => state.can_upgrade(who, *action),
            ModelAction::Follow(upstream) => {
                standby && member.sealed <= upstream.epoch && member.last_epoch <= upstream.epoch
            }
            ModelAction::Stop { .. } => !down,
            ModelAction::Rewind(from) | ModelAction::Reclone(from) => {
                let other = state.members.of(from.member);
                down && other.boot == from.boot && other.primary().is_some()
            }
            ModelAction::SetNames(names) => {
                member.primary().is_some_and(|primary| primary.next != Some(*names))
            }
            ModelAction::OpenGate => {
                let known = state.record_at(member.known);
                member.primary().is_some_and(|primary| !primary.open)
                    && known.is_some_and(|known| known.names_life(who, member.boot))
            }
        }
    }

    pub fn after(&self, state: &ModelState, step: &ModelStep) -> ModelState {
        let mut next = state.clone();
        // If this step changes a member's seal report, save the old report in the member's field `outlived`.
        // In a seal report, a member tells its peers that it has sealed and where its log ends. Suppose that
        // it sends a report and then crashes. A peer may still act on that report, so the model must try this
        // case too. Only the member that takes the step needs the check, because no other report can change.
        let (who, before) = (step.who(), self.decider.announcement(state, step.who()).report);
        next.apply_step(self, step);
        next.note_proof(who);
        if self.bound.attempts > 0 {
            next.check_copies(state);
        }
        if next.broken.is_none() {
            if let Some(before) = before {
                let now = self.decider.announcement(&next, who).report;
                let outlived = &mut next.members.of_mut(who).outlived;
                if now != Some(before) {
                    *outlived = Some(before);
                } else if *outlived == now {
                    *outlived = None;
                }
            }
            next.canonicalize(&self.bound);
        }
        next
    }
}
