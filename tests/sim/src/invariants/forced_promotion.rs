//! Checks forced promotions, in which a human makes a member the leader and accepts a loss of data. Also
//! tracks the commits that these promotions lose (F1).

use ha::{Forced, Record};

use crate::member::Member;
use crate::world::World;

impl World {
    pub(crate) fn note_forced_request(&mut self, forced: Forced) {
        self.oracle.asked.insert((forced.member, forced.epoch));
    }

    /// Whether there was a forced promotion, and the current life of member `m` has won neither the forced
    /// epoch nor a later one.
    ///
    /// Suppose that `m` leads epoch 4, and a human forces another member to lead epoch 5. Member `m` may
    /// still acknowledge commits or show them to readers. Losing these commits violates no invariant, because
    /// the human accepted that loss by forcing the promotion.
    pub(super) fn is_forced_out(&self, m: usize) -> bool {
        let Some(forced) = self.oracle.forced else { return false };
        let boot = self.boot(m);
        boot.and_then(|boot| self.oracle.led.get(&boot)).is_none_or(|led| *led < forced)
    }

    /// Whether a forced promotion has replaced member `m` (`is_forced_out`), and `m` does not know that yet.
    /// A forced promotion needs no seals from the standbys, so nothing stops `m` until it reads the record.
    pub(super) fn is_unaware_of_force(&self, m: usize) -> bool {
        let known = |member: &Member| Some(member.known_record()?.epoch);
        self.is_forced_out(m) && self.members.get(m).and_then(known) < self.oracle.forced
    }

    /// Checks that a human requested the forced promotion of `m` for this epoch, and that no request is used
    /// twice. Also removes the WAL records that `m` lacks from those that clients may rely on, because the
    /// human has accepted their loss (F1).
    pub(super) fn judge_forced_win(&mut self, m: usize, old: &Record, new: &Record) {
        let Some(member) = self.members.get(m) else { return };
        // The volume may have moved to another pod while the swap was under way, so take the record's name.
        let asked = (new.leader.as_ref().map_or(&member.name, |leader| &leader.name).clone(), old.epoch);
        // Only a human who exchanges the volumes again can then give the cluster a leader, which is not modeled.
        self.lost_leader |= asked.0 != member.name;
        let kept = member.data.as_ref().map_or(0, |data| {
            let ids = data.wal.records.iter().take(data.readable_end.unwrap_or(usize::MAX)).map(|rec| rec.id);
            self.oracle.relied_on.iter().copied().zip(ids).take_while(|(a, b)| a == b).count()
        });
        if !self.oracle.asked.remove(&asked) {
            self.report_violation(format!(
                "F1: {} was forced after epoch {}, and nobody asked for it",
                asked.0, asked.1
            ));
        }
        if new.data_loss.as_ref().is_none_or(|loss| loss.epoch != new.epoch) {
            self.report_violation(format!("F1: the forced epoch {} is not recorded as one", new.epoch));
        }
        let lost = self.oracle.relied_on.len().saturating_sub(kept);
        self.say(|| format!("RECORD a human gives up {lost} records that somebody relied on"));
        self.oracle.relied_on.truncate(kept);
        self.oracle.notes.keep(&self.oracle.relied_on);
        self.oracle.forced = Some(new.epoch);
        self.oracle.may_commit_alone = true;
        self.oracle.forced_terms += 1;
        self.oracle.given_up += lost as u64;
    }
}
