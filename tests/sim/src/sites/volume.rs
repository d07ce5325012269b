//! Volumes that hang or fail, go back to an earlier state, or are damaged (§12).

use std::time::Duration;

use ha::volume::{ProbeHistory, ProbeOutcome};
use ha::{Instant, Lsn, PageDamage, Postgres, Promise, VolumeView};

use super::log::SiteLog;
use super::world::Pair;
use crate::dice::SECOND;

const VOLUME_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy)]
pub(super) enum VolumeFault {
    Hangs,
    Fails,
    GoesBack,
    WalDamaged,
    PageDamaged,
}

#[derive(Default)]
pub(super) struct Volume {
    /// Whether a second copy fits.
    pub(super) has_room: bool,
    pub(super) probes: Option<ProbeHistory>,
    hung_until: Instant,
    failing_until: Instant,
    snapshot: Option<Snapshot>,
}

struct Snapshot {
    returns_at: Instant,
    promise: Promise,
    log: SiteLog,
    was_standby: bool,
}

impl Volume {
    pub(super) fn works(&self, now: Instant) -> bool {
        self.hung_until.max(self.failing_until) <= now
    }

    /// What the agent's probes say of the volume.
    pub(super) fn observe(&mut self, now: Instant) -> VolumeView {
        let probes = self.probes.get_or_insert_with(|| ProbeHistory::new(now));
        if now.0.is_multiple_of(2 * SECOND) {
            probes.begin_probe(now);
            if self.hung_until <= now {
                let fails = now < self.failing_until;
                probes.end_probe(if fails { ProbeOutcome::IoError } else { ProbeOutcome::Answered }, now);
            }
        }
        VolumeView { has_room: self.has_room, ..probes.judge(VOLUME_TIMEOUT, now) }
    }
}

impl Pair {
    pub(super) fn hurt_volume(&mut self, fault: VolumeFault, s: usize, m: usize, until: Instant) {
        let member = &mut self.sites[s].members[m];
        let was_standby = matches!(member.view.postgres, Postgres::Standby(_));
        match fault {
            VolumeFault::Hangs => member.volume.hung_until = until,
            VolumeFault::Fails => member.volume.failing_until = until,
            _ if !(was_standby || member.serves()) => {}
            VolumeFault::GoesBack => {
                let promise = member.view.promise.clone();
                member.volume.snapshot =
                    Some(Snapshot { returns_at: until, promise, log: member.log.clone(), was_standby });
            }
            VolumeFault::PageDamaged => {
                member.view.promise.page_damage = Some(PageDamage { last_failure: 0, clone_failed: false });
            }
            VolumeFault::WalDamaged => self.damage_wal(s, m),
        }
    }

    /// Makes the last records of a standby unreadable, which its agent finds at once.
    fn damage_wal(&mut self, s: usize, m: usize) {
        let site = &mut self.sites[s];
        let member = &mut site.members[m];
        let end = member.log.end();
        let readable = member.log.up_to(Lsn(end.lsn.0.saturating_sub(self.dice.between(1, 10)).max(1)));
        if member.serves()
            || site.record.names(&member.view.member)
            || readable.end().timeline != end.timeline
        {
            return;
        }
        self.judge.observe_lost_wal(s, member);
        member.lost_wal_at = Some(self.now);
        member.view.promise.damaged_wal_end = member.view.promise.damaged_wal_end.max(Some(end));
        member.log = readable;
        member.stop(false);
        member.restart_agent(self.rules);
    }

    /// Lets a volume go back when that is due. At the active site, it withholds what §12 does not cover: the
    /// loss of a seal, and of the WAL of a single member.
    pub(super) fn roll_back_when_due(&mut self, s: usize, m: usize) {
        let site = &mut self.sites[s];
        let has_peers = site.members.len() > 1;
        let member = &mut site.members[m];
        let Some(snapshot) = member.volume.snapshot.take_if(|it| it.returns_at <= self.now) else { return };
        let Some(then) = &snapshot.promise.last_record else { return };
        let keeps_seal = then.epoch == site.record.epoch
            && snapshot.promise.sealed_below == member.view.promise.sealed_below;
        if !((site.record.is_standby_site() && then.is_standby_site()) || (has_peers && keeps_seal)) {
            return;
        }
        self.judge.observe_lost_wal(s, member);
        member.lost_wal_at = Some(self.now);
        member.crash(member.down_until.max(Instant(self.now.0 + SECOND)), self.rules);
        member.view.promise = snapshot.promise;
        member.log = snapshot.log;
        member.set_stopped(snapshot.was_standby, false);
        self.trace(s, m, format_args!("FAULT: its volume has gone back"));
    }
}
