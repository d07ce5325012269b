//! The steps of a major upgrade: when each is possible, what it does, and which copies it must keep (S6).

use std::sync::Arc;

use crate::action::SwapKind;
use crate::log::{ModelWal, ModelWalRecord};
use crate::member_index::MemberIndex;
use crate::record::ModelRecord;
use crate::state::{ModelServer, ModelState, Violation};

use super::{Checkpoint, ModelCopy, Stage};

/// An action of `ha::decide`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum UpgradeAction {
    Stop {
        system: u8,
    },
    /// Begins `pg_upgrade`. [`UpgradeEvent::Packed`] ends it.
    Convert,
    Prove(Checkpoint),
    Link {
        from: MemberIndex,
    },
    Revert,
    Discard,
    /// Takes two steps: the first switches the directories, and the second removes `upgrade.json`.
    Adopt,
}

/// Something that happens to a member without a decision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum UpgradeEvent {
    /// The agent copies the record into its promise.
    Stores,
    /// A step fails, `maxPause` ends, or the user cancels.
    GivesUp,
    Packed,
    /// The agent's request for this swap times out, but is still on its way.
    SwapIsDelayed(Arc<ModelRecord>, SwapKind),
    /// The delayed swap takes effect. Its sender gets no answer, and may be long dead.
    SwapArrives,
    /// The container restarts with the recorded major version.
    NewImage,
}

impl ModelState {
    pub(crate) fn upgrade_events(&self, who: MemberIndex) -> impl Iterator<Item = UpgradeEvent> {
        let member = self.members.of(who);
        let own = member.upgrade;
        let upgrades = |number| self.record_at(number).map(|record| record.upgrades);
        let (known, stored) = (upgrades(member.known), upgrades(member.last_record));
        [
            (UpgradeEvent::Stores, member.known > member.last_record && known != stored),
            (UpgradeEvent::GivesUp, own.began.is_some() && known.is_some_and(|it| it.attempt == own.began)),
            (UpgradeEvent::Packed, own.needs_revert && matches!(own.progress, Some((Stage::Stopped, _)))),
            (
                UpgradeEvent::SwapArrives,
                self.delayed.as_ref().is_some_and(|(record, _)| record.leader == who),
            ),
            (UpgradeEvent::NewImage, self.record().is_some_and(|record| record.upgrades.major() > own.major)),
        ]
        .into_iter()
        .filter_map(|(event, is_possible)| is_possible.then_some(event))
    }

    pub(crate) fn apply_upgrade_event(&mut self, who: MemberIndex, event: &UpgradeEvent) {
        let major = self.record().map_or(0, |record| record.upgrades.major());
        let member = self.members.of_mut(who);
        match event {
            UpgradeEvent::Stores => member.last_record = member.known,
            UpgradeEvent::GivesUp => member.upgrade.began = None,
            UpgradeEvent::Packed => {
                let Some((_, at)) = member.upgrade.progress else { return };
                (member.upgrade.progress, member.clean) = (Some((Stage::Packed, at)), true);
                self.make_copy(who, at, at.end);
            }
            UpgradeEvent::SwapIsDelayed(record, why) => {
                self.note_begin(who, record, *why);
                self.delayed = Some((record.clone(), *why));
            }
            UpgradeEvent::SwapArrives => {
                if let Some((record, why)) = self.delayed.take() {
                    self.write_record(who, &record, why);
                }
            }
            UpgradeEvent::NewImage => {
                member.boot += 1;
                member.upgrade.major = major;
                self.kill(who);
                self.clear_agent_memory(who);
            }
        }
    }

    pub(crate) fn note_begin(&mut self, who: MemberIndex, record: &ModelRecord, why: SwapKind) {
        if why == SwapKind::BeginUpgrade {
            self.members.of_mut(who).upgrade.began = record.upgrades.attempt;
        }
    }

    /// An action that is not possible fails, which the leader may always assume ([`UpgradeEvent::GivesUp`]).
    pub(crate) fn can_upgrade(&self, who: MemberIndex, action: UpgradeAction) -> bool {
        let member = self.members.of(who);
        match action {
            UpgradeAction::Stop { .. } => member.primary().is_some(),
            UpgradeAction::Prove(at) => (member.log.timeline(), member.log.end()) == (at.timeline, at.end),
            _ => true,
        }
    }

    pub(crate) fn carry_out_upgrade(&mut self, who: MemberIndex, action: UpgradeAction) {
        let member = self.members.of_mut(who);
        let timeline = member.log.timeline();
        match action {
            UpgradeAction::Stop { system } => self.stop_cleanly(who, system),
            UpgradeAction::Convert => {
                (member.upgrade.needs_revert, member.clean) = (true, false);
                // `pg_upgrade` runs the old server, and no standby gets what that writes.
                self.write(who, timeline);
            }
            UpgradeAction::Prove(at) => member.upgrade.progress = Some((Stage::Proven, at)),
            UpgradeAction::Link { from } => {
                // Only a checkpoint brings replayed changes into the files.
                let written = member.upgrade.progress.map_or(1, |(_, at)| at.end);
                if let Some((_, at)) = self.members.of(from).upgrade.progress {
                    self.make_copy(who, at, written);
                }
            }
            UpgradeAction::Revert => member.upgrade.needs_revert = false,
            UpgradeAction::Discard => member.upgrade.copy = None,
            UpgradeAction::Adopt => self.adopt(who),
        }
    }

    /// Every standby that is still connected gets the whole log, with the shutdown checkpoint.
    fn stop_cleanly(&mut self, who: MemberIndex, system: u8) {
        self.send_all_wal(who);
        self.acknowledge(who);
        let timeline = self.members.of(who).log.timeline();
        self.write(who, timeline);
        self.send_all_wal(who);
        self.kill(who);
        let member = self.members.of_mut(who);
        (member.clean, member.token) = (true, None);
        member.upgrade.progress =
            Some((Stage::Stopped, Checkpoint { system, timeline, end: member.log.end() }));
    }

    fn send_all_wal(&mut self, who: MemberIndex) {
        let log = self.members.of(who).log;
        for standby in &mut self.members.0 {
            if let Some(stream) = standby.stream.as_mut().filter(|it| it.open && it.from == who) {
                (stream.flushed, stream.replied, standby.log) = (log.end(), log.end(), log);
            }
        }
    }

    fn make_copy(&mut self, who: MemberIndex, at: Checkpoint, written: u8) {
        let own = &mut self.members.of_mut(who).upgrade;
        own.copy = Some(ModelCopy {
            system: at.system,
            major: own.major + 1,
            end: at.end,
            written,
            is_spoiled: false,
        });
    }

    fn adopt(&mut self, who: MemberIndex) {
        let garbage = self.free_id();
        let member = self.members.of_mut(who);
        let Some(copy) = member.upgrade.copy else { return };
        if member.upgrade.system == copy.system {
            member.upgrade.copy = None;
            return;
        }
        let files = member.log.prefix(copy.written);
        member.log = ModelWal::default();
        for at in 0..copy.end {
            let id = files.after(at).map_or(garbage, |entry| entry.id);
            let _ = member.log.push(ModelWalRecord { id, timeline: 1 });
        }
        (member.control, member.last_timeline, member.clean, member.was_standby) = (1, 1, true, false);
        (member.upgrade.system, member.upgrade.data_major) = (copy.system, copy.major);
        member.upgrade.needs_revert = false;
    }

    /// Checks S6 after the step from `before`.
    pub(crate) fn check_copies(&mut self, before: &Self) {
        for (member, was) in self.members.0.iter_mut().zip(&before.members.0) {
            if let Some(copy) = &mut member.upgrade.copy {
                copy.is_spoiled |= member.log != was.log && member.upgrade.system == was.upgrade.system;
            }
        }
        if !MemberIndex::ALL.into_iter().all(|who| self.keeps_its_copy(who)) {
            self.report_violation(Violation::S6);
        }
    }

    /// A member that the record names has intact data of the recorded system. Nobody has data of a system that
    /// was never committed, and no server runs on a directory that `pg_upgrade` may be using.
    fn keeps_its_copy(&self, who: MemberIndex) -> bool {
        let Some(record) = self.record() else { return true };
        let (member, recorded) = (self.members.of(who), record.upgrades);
        let own = member.upgrade;
        let is_named = record.leader == who || record.electorates.iter().any(|one| one.members.contains(who));
        let has_data = match own.copy.filter(|copy| copy.system == recorded.system) {
            Some(copy) => !copy.is_spoiled,
            None => own.system == recorded.system || (!is_named && recorded.former & 1 << own.system != 0),
        };
        has_data && (!own.needs_revert || member.server == ModelServer::Down)
    }
}
