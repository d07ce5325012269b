//! Models how the agent's driver finds the faults of its volume.

use std::time::Duration;

use ha::volume::{ProbeHistory, ProbeOutcome};
use ha::{Position, VolumeView};

use crate::dice::SECOND;
use crate::member::Member;
use crate::world::World;

const VOLUME_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_INTERVAL: u64 = 2 * SECOND;
/// From the moment at which replay stands until the second read.
const TIME_TO_SUSPECT: u64 = 2 * SECOND;

#[derive(Debug, Default)]
pub struct VolumeDriver {
    pub view: VolumeView,
    probes: Option<ProbeHistory>,
    next_probe_at: u64,
    /// The agent has seen how far the log reaches.
    remembers: bool,
    replay_stands_since: Option<u64>,
}

impl World {
    /// Runs before each decision.
    pub(crate) fn observe_volume(&mut self, m: usize, life: u64) {
        let (now, checks_replay) = (self.now, self.world_rules.check_standing_replay);
        let Some(member) = self.members.get_mut(m) else { return };
        let (disk, clock, run) = (member.disk, member.clock(now), member.pg_life());
        let streams = member.standby().is_some_and(|standby| standby.conn.is_some());
        let shows_end =
            member.standby().is_some_and(|standby| standby.received.is_some() || standby.end.is_some());
        let stands = member.standby().is_some()
            && member.promise.damaged_wal_end.is_none()
            && member.data.as_ref().is_some_and(|data| data.readable_end.is_some());
        let Some(agent) = member.agent_mut(life) else { return };
        let (is_proven, driver) = (agent.memory.is_proven(), &mut agent.volume);
        let probes = driver.probes.get_or_insert_with(|| ProbeHistory::new(clock));
        if now >= driver.next_probe_at {
            probes.begin_probe(clock);
            if now >= disk.hung_until {
                let outcome =
                    if now < disk.failing_until { ProbeOutcome::IoError } else { ProbeOutcome::Answered };
                probes.end_probe(outcome, clock);
                driver.next_probe_at = now + PROBE_INTERVAL;
            }
        }
        driver.remembers |= shows_end;
        let since = driver.replay_stands_since.unwrap_or(now);
        driver.replay_stands_since = (stands && driver.remembers && checks_replay).then_some(since);
        let suspects_wal = driver.replay_stands_since.is_some_and(|since| now - since >= TIME_TO_SUSPECT);
        driver.view = VolumeView {
            suspects_wal,
            was_proven: disk.proven_run == run,
            has_room: !disk.lacks_room,
            ..probes.judge(VOLUME_TIMEOUT, clock)
        };
        if is_proven && streams {
            member.disk.proven_run = run;
        }
        if let Some(standby) = member.standby_mut().filter(|_| suspects_wal) {
            standby.end = None;
        }
    }

    /// The end that a search finds in a log with a damaged record, or `None` if there is no such record (any more).
    /// With `has_backlog`, the search begins near the receive position and misses the damage.
    pub(crate) fn measure_damaged_log(&mut self, m: usize, has_backlog: bool) -> Option<Position> {
        let (now, stores_true_end) = (self.now, self.world_rules.seal_true_end);
        let member = self.members.get_mut(m)?;
        let data = member.data.as_ref()?;
        let (readable, true_end) = (data.wal.position_of(data.readable_end?), data.wal.position());
        let driver = &member.agent()?.volume;
        let has_received = member.standby()?.received.is_some();
        if member.promise.damaged_wal_end.is_some() {
            return Some(readable);
        }
        if !(driver.remembers || has_received) {
            self.cut_at_damage(m);
            return None;
        }
        if has_backlog && has_received && !driver.view.suspects_wal {
            return Some(true_end);
        }
        if member.can_write(now) {
            member.promise.damaged_wal_end = Some(if stores_true_end { true_end } else { readable });
        }
        member.promise.damaged_wal_end.map(|_| readable)
    }

    /// A restarted server takes a bad record for the end of its log, and streams from there.
    pub(crate) fn overwrite_forgotten_damage(&mut self, m: usize) {
        let Some(member) = self.members.get(m) else { return };
        if member.standby().is_some_and(|it| it.upstream.is_some() && it.received.is_none())
            && member.agent().is_some_and(|agent| !agent.volume.remembers)
            && member.promise.damaged_wal_end.is_none()
        {
            self.cut_at_damage(m);
        }
    }

    /// Whether a winner's replay reaches the elected position. Otherwise its promotion fails.
    pub(crate) fn replays_to_elected_end(&mut self, m: usize, life: u64) -> bool {
        let (waits, now) = (self.world_rules.replay_before_promotion, self.now);
        let Some(member) = self.members.get_mut(m) else { return false };
        let Some(readable) = member.data.as_ref().and_then(|data| data.readable_end) else { return true };
        let elected = member.promise.last_record.as_ref().and_then(|record| record.fork_lsn);
        if waits && elected != Some(ha::Lsn(readable as u64)) {
            if let Some(agent) = member.agent_mut(life) {
                agent.busy = None;
                agent.volume.replay_stands_since = Some(now.saturating_sub(TIME_TO_SUSPECT));
            }
            return false;
        }
        member.promise.damaged_wal_end = None;
        self.cut_at_damage(m);
        true
    }
}

impl Member {
    pub(crate) fn can_write(&self, now: u64) -> bool {
        self.full_until.max(self.disk.hung_until) <= now
    }
}
