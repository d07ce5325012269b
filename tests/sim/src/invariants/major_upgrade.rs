//! Checks that a major upgrade keeps every copy that the record rests on, and never mixes two systems.

use ha::{Electorate, Purpose, Record, ServerAction};

use crate::major_upgrade::directories::Conversion;
use crate::major_upgrade::major_of;
use crate::member::{Data, Member, PostgresState};
use crate::world::World;

impl World {
    /// Checks a swap that member `m` has sent. Only the commit changes the system, and only a copy of the
    /// record's system begins a term (S4).
    pub(super) fn judge_system(&mut self, m: usize, purpose: Purpose, old: &Record, new: &Record) {
        if self.upgrades.is_none() || purpose == Purpose::Bootstrap {
            return;
        }
        let is_new_term = new.epoch > old.epoch;
        if is_new_term && new.upgrade.is_some() {
            self.report_violation(format!("S4: epoch {} inherits an attempt to upgrade", new.epoch));
        } else if purpose == Purpose::CommitUpgrade {
            self.judge_upgrade_committed(m, old, new);
        } else if (new.system_identifier, &new.upgraded) != (old.system_identifier, &old.upgraded) {
            self.report_violation(format!("S4: {purpose:?} changes the system"));
        } else if is_new_term && self.data(m).is_some_and(|data| data.major != major_of(new)) {
            self.report_violation(format!("S4: pg-{m} leads epoch {} with a former system", new.epoch));
        } else if is_new_term && old.upgrade.is_some() {
            self.count_upgrade(|counts| &mut counts.reverted);
        }
        if purpose == Purpose::Win && old.upgrade.is_some() {
            self.count_upgrade(|counts| &mut counts.elections_before_commit);
        } else if purpose == Purpose::Win && old.is_in_epoch_of_upgrade() {
            self.count_upgrade(|counts| &mut counts.elections_after_commit);
        }
    }

    /// The commit makes every unconverted copy useless, so no electorate may name one (S6).
    fn judge_upgrade_committed(&mut self, m: usize, old: &Record, new: &Record) {
        // The leader cannot know that a volume has gone back since its member reported the conversion.
        let went_back =
            |member: &Member| new.system_identifier.is_some_and(|it| self.has_lost_conversion(member, it));
        let leader_went_back = self.members.get(m).is_some_and(went_back);
        let is_left_behind = |member: &Member| {
            let names = |it: &Electorate| it.leader == member.id() || it.members.contains(&member.id());
            let system = member.conversion.as_ref().map(|it| it.copy.system_identifier);
            !member.zombie && old.electorates.iter().any(names) && system != new.system_identifier
        };
        if let Some(left) = self.members.iter().position(|it| is_left_behind(it) && !went_back(it)) {
            self.report_violation(format!("S6: the upgrade is committed without the copy of pg-{left}"));
        }
        if !leader_went_back {
            self.must_hold_all(m, "S1");
        }
        self.count_upgrade(|counts| &mut counts.committed);
        if self.members.get(m).and_then(Member::agent).is_none_or(|agent| !agent.upgrade.needs_revert) {
            self.count_upgrade(|counts| &mut counts.late_commits);
        }
    }

    /// Checks that member `m` gives up its `old` directory only for a committed and sound one (S6, S1).
    pub(crate) fn judge_adopted(&mut self, m: usize, old: &Data) {
        let Some(Member { conversion: Some(new), pod: Some(pod), .. }) = self.members.get(m) else { return };
        let (record, system) = (self.newest(), new.copy.system_identifier);
        if record.system_identifier != Some(system) && !record.is_former_system(system) {
            self.report_violation(format!("S6: pg-{m} adopts a conversion that was not committed"));
        } else if !new.fits(old) || !matches!(pod.state, PostgresState::Down) {
            self.report_violation(format!("S1: the files of pg-{m} are not those that the leader converted"));
        }
    }

    /// Checks that a conversion stays while it is committed, or still can be (S6).
    pub(crate) fn judge_discarded(&mut self, m: usize, conversion: &Conversion) {
        let record = self.newest();
        let needed = [record.system_identifier, record.upgrade.as_ref().map(|it| it.system_identifier)];
        if needed.contains(&Some(conversion.copy.system_identifier)) {
            self.report_violation(format!("S6: pg-{m} discards a conversion that the record rests on"));
        }
        self.count_upgrade(|counts| &mut counts.conversions_discarded);
    }

    /// Checks that no program is run on a directory of another major, or on one that is not reverted (S2).
    pub(crate) fn judge_use_of_directory(&mut self, m: usize, action: &ServerAction) {
        use ServerAction::{Rewind, StartPrimary, StartStandby};
        let Some(Member { data: Some(data), pod: Some(pod), .. }) = self.members.get(m) else { return };
        let is_unusable = data.disabled || data.major != pod.major;
        if is_unusable && matches!(action, StartStandby | StartPrimary { .. } | Rewind { .. }) {
            let action = action.kind().name();
            self.report_violation(format!("S2: pg-{m} does {action} on a directory that it cannot read"));
        }
    }
}
