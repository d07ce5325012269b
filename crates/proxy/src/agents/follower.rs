//! Decides from the members' events which run of PostgreSQL the proxy follows.

use std::net::SocketAddr;

use ha::Epoch;
use session::RunId;
use session::verdict::Term;
use tokio::time::Instant;
use wire::proxy::{Leader, Phase};

use super::continuity::LastServing;
use super::readers::ReaderList;
use super::{Route, Target};

#[derive(Debug, Default)]
pub(super) struct Follower {
    /// The highest epoch so far, and the agent that leads in it.
    leader: Option<(Epoch, SocketAddr)>,
    target: Option<Target>,
    readers: ReaderList,
    last_serving: LastServing,
}

impl Follower {
    pub(super) fn target(&self) -> Option<&Target> {
        self.target.as_ref()
    }

    pub(super) fn highest_epoch(&self) -> Option<Epoch> {
        self.leader.map(|(epoch, _)| epoch)
    }

    pub(super) fn readers(&self) -> &ReaderList {
        &self.readers
    }

    pub(super) fn observe(
        &mut self,
        from: SocketAddr,
        claim: Option<&Leader>,
        is_heard: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) {
        let counts = match (self.leader, claim) {
            (None, claim) => claim.is_some(),
            (Some((_, agent)), None) => agent == from,
            // A leader with two addresses sends each event twice, and the copies can overtake each other.
            (Some((epoch, agent)), Some(claim)) if claim.epoch == epoch => agent == from || !is_heard(agent),
            (Some((epoch, _)), Some(claim)) => claim.epoch > epoch,
        };
        if !counts {
            return;
        }
        let is_new_epoch =
            claim.is_some_and(|claim| self.leader.is_some_and(|(epoch, _)| claim.epoch > epoch));
        if let Some(claim) = claim {
            self.leader = Some((claim.epoch, from));
            if let Some(readers) = &claim.readers {
                self.readers = ReaderList { members: readers.clone(), author: claim.run };
            }
        }
        if let Some((claim, run)) = claim.and_then(|claim| Some((claim, claim.run?))) {
            let (id, since) = match &self.target {
                None => (RunId(1), now),
                Some(old) if old.run != run => (RunId(old.id.0 + 1), now),
                Some(old) => (old.id, if old.phase == claim.phase { old.since } else { now }),
            };
            let (phase, host, server) = (claim.phase, claim.host.clone(), (from.ip(), claim.port).into());
            let term = Term { epoch: claim.epoch.0, timeline: claim.timeline.0 };
            self.target = Some(Target {
                route: Route::Write,
                id,
                run,
                is_standby: false,
                phase,
                term,
                continuity: self.last_serving.follow(id, claim),
                is_superseded: false,
                since,
                agent: from,
                server,
                host,
            });
        } else if let Some(target) = &mut self.target {
            target.phase = Phase::Closed;
            if is_new_epoch && target.agent != from && !target.is_superseded {
                // With a new number, sessions drop their connections to the former leader at once.
                target.id.0 += 1;
                target.is_superseded = true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::proxy::Run;

    use super::*;

    /// Gives each event of `(member, epoch, start time of the run, phase)` to a follower, and returns what it
    /// follows in the end. Epoch 0 stands for a member that does not lead.
    fn followed(events: &[(u16, u64, Option<i64>, Phase)], is_heard: bool) -> Option<(u64, u16, Phase)> {
        let mut follower = Follower::default();
        for &(member, epoch, started, phase) in events {
            let leader = (epoch > 0).then(|| Leader {
                epoch: Epoch(epoch),
                run: started.map(|started| Run { boot: ha::Boot(1), started }),
                timeline: ha::Timeline(1),
                phase,
                port: 5432,
                host: String::new(),
                readers: None,
                routed: Vec::new(),
                lineage: wire::proxy::Lineage::default(),
            });
            follower.observe(([127, 0, 0, 1], member).into(), leader.as_ref(), |_| is_heard, Instant::now());
        }
        follower.target().map(|target| (target.id.0, target.agent.port(), target.phase))
    }

    const FIRST: (u16, u64, Option<i64>, Phase) = (1, 5, Some(10), Phase::Open);

    #[test]
    fn the_run_of_the_highest_epoch_is_followed() {
        assert_eq!(followed(&[(2, 0, None, Phase::Closed)], true), None);
        assert_eq!(followed(&[FIRST, (2, 0, None, Phase::Closed)], true), Some((1, 1, Phase::Open)));
        assert_eq!(followed(&[FIRST, (2, 4, Some(20), Phase::Open)], false), Some((1, 1, Phase::Open)));
        assert_eq!(followed(&[FIRST, (2, 6, Some(9), Phase::Open), FIRST], true), Some((2, 2, Phase::Open)));
        assert_eq!(followed(&[FIRST, (1, 5, Some(11), Phase::Open)], true), Some((2, 1, Phase::Open)));
    }

    #[test]
    fn a_run_keeps_its_number_across_epochs_and_restarts_of_its_agent() {
        assert_eq!(followed(&[FIRST, (1, 6, Some(10), Phase::Open)], true), Some((1, 1, Phase::Open)));
        for restarted in [(1, 0, None, Phase::Closed), (1, 5, None, Phase::Open)] {
            assert_eq!(followed(&[FIRST, restarted], true), Some((1, 1, Phase::Closed)));
            assert_eq!(followed(&[FIRST, restarted, FIRST], true), Some((1, 1, Phase::Open)));
        }
    }

    #[test]
    fn a_newer_leader_without_a_run_ends_the_old_run() {
        assert_eq!(followed(&[FIRST, (2, 6, None, Phase::Closed), FIRST], true), Some((2, 1, Phase::Closed)));
    }

    #[test]
    fn a_second_address_of_the_leader_counts_only_without_the_first() {
        let events = [FIRST, (1, 5, Some(10), Phase::Stopping(1)), (2, 5, Some(10), Phase::Open)];
        assert_eq!(followed(&events, true), Some((1, 1, Phase::Stopping(1))));
        assert_eq!(followed(&events, false), Some((1, 2, Phase::Open)));
    }
}
