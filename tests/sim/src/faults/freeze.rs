//! Freezes the agent, PostgreSQL or the whole node for a while, and models the node's clock afterward.

use ha::{Boot, DurabilityMode, Instant};

use crate::dice::seconds;
use crate::event::Event;
use crate::world::World;

impl World {
    pub(super) fn freeze(&mut self, m: usize) {
        let long = self.dice.millis(300, 12_000);
        let until = self.now + long;
        let what = self.dice.between(0, 3);
        // Never stop the clock in asynchronous mode, which does not tolerate a stopped clock (§1.2).
        let stands = what == 0 && self.dice.permille(400) && self.settings.mode == DurabilityMode::Quorum;
        self.say(|| {
            format!("FAULT pg-{m}: frozen ({what}, clock stands: {stands}) until {:.3}", seconds(until))
        });
        let Some(member) = self.members.get_mut(m) else { return };
        // If `what` is 1, only PostgreSQL freezes. If it is 2, only the agent freezes. Otherwise both do.
        // `max` keeps an earlier freeze from being shortened.
        if what != 1 {
            member.agent_frozen = member.agent_frozen.max(until);
        }
        if what != 2 {
            member.pg_frozen = member.pg_frozen.max(until);
        }
        self.thaw_after(m, long, stands);
    }

    /// Schedules `thaw` for `long` nanoseconds from now. `clock_stands` models a paused virtual machine,
    /// whose clock stops, too.
    pub(crate) fn thaw_after(&mut self, m: usize, long: u64, clock_stands: bool) {
        let Some(member) = self.members.get(m) else { return };
        let Some(pod) = member.boot() else { return };
        let clock = clock_stands.then(|| member.clock(self.now));
        self.later(long, Event::Thaw { m, pod, clock });
    }

    /// Ends a freeze. For a paused virtual machine, sets the clock to `clock`, the value at which it stopped.
    /// Does nothing if the member has restarted meanwhile, because its new life's clock must never go back.
    pub(crate) fn thaw(&mut self, m: usize, pod: Boot, clock: Option<Instant>) {
        let now = self.now;
        let Some(member) = self.members.get_mut(m) else { return };
        if member.boot() != Some(pod) {
            return;
        }
        member.thawed = now;
        if let Some(clock) = clock {
            member.offset = clock.0.saturating_sub(now / 1000 * member.rate);
        }
    }
}
