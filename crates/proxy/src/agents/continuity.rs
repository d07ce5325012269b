//! Decides from the leaders' events which commits of earlier runs the current run certainly has.
//!
//! That the old run was seen stopping proves nothing by itself, because a planned stop can end in a kill.
//! Only the successor can show that the WAL ends in a shutdown checkpoint.

use session::{Continuity, RunId};
use wire::proxy::{Leader, Phase};

/// The last event in which a run served clients, with that run's number and continuity.
#[derive(Debug, Default)]
pub(super) struct LastServing(Option<(RunId, Continuity, Leader)>);

impl LastServing {
    /// An event of a closed run proves nothing, because it can pair a dead run with the next epoch.
    pub(super) fn follow(&mut self, id: RunId, now: &Leader) -> Continuity {
        let continuity = match &self.0 {
            None => Continuity::UNBROKEN,
            Some((known, continuity, _)) if *known == id || now.phase == Phase::Closed => *continuity,
            Some((_, continuity, before)) => {
                let keeps_all = has_stopped_cleanly(before, now);
                let keeps_replicated = keeps_all || keeps_replicated(before, now);
                Continuity {
                    all_since: if keeps_all { continuity.all_since } else { id },
                    replicated_since: if keeps_replicated { continuity.replicated_since } else { id },
                }
            }
        };
        if now.phase != Phase::Closed {
            self.0 = Some((id, continuity, now.clone()));
        }
        continuity
    }
}

/// A shutdown checkpoint alone could be that of an earlier run, or of one in between.
fn has_stopped_cleanly(before: &Leader, now: &Leader) -> bool {
    let is_next = now.lineage.began_cleanly_in.is_some_and(|epoch| epoch.0 == before.epoch.0 + 1);
    matches!(before.phase, Phase::Stopping(_)) && is_next && !was_forced(before, now)
}

/// A restart in place keeps all that was flushed, even in asynchronous mode.
fn keeps_replicated(before: &Leader, now: &Leader) -> bool {
    let is_asynchronous = before.lineage.is_asynchronous || now.lineage.is_asynchronous;
    !was_forced(before, now)
        && !reuses_epoch(before, now)
        && (!is_asynchronous || before.timeline == now.timeline)
}

/// Each life of a leader has its own epoch, unless the cluster has gone back to an older record.
fn reuses_epoch(before: &Leader, now: &Leader) -> bool {
    now.epoch == before.epoch && now.run.map(|run| run.boot) != before.run.map(|run| run.boot)
}

fn was_forced(before: &Leader, now: &Leader) -> bool {
    now.lineage.forced_in > Some(before.epoch)
}

#[cfg(test)]
mod tests {
    use ha::{Epoch, Timeline};
    use wire::proxy::{Lineage, Run};

    use super::*;

    fn leader(epoch: u64, timeline: u32, phase: Phase, lineage: Lineage) -> Leader {
        let (epoch, timeline, host) = (Epoch(epoch), Timeline(timeline), String::new());
        Leader {
            epoch,
            run: None,
            timeline,
            phase,
            port: 0,
            host,
            readers: None,
            routed: Vec::new(),
            lineage,
        }
    }

    #[test]
    fn a_second_leader_of_one_epoch_may_lack_any_commit() {
        let serving = |boot, started| Leader {
            run: Some(Run { boot: ha::Boot(boot), started }),
            ..leader(5, 1, Phase::Open, Lineage::default())
        };
        let mut last = LastServing::default();
        last.follow(RunId(1), &serving(1, 10));
        assert_eq!(last.follow(RunId(2), &serving(1, 20)).replicated_since, RunId(0));
        assert_eq!(last.follow(RunId(3), &serving(2, 30)).replicated_since, RunId(3));
    }

    #[test]
    fn only_a_proof_lets_commits_count_as_kept() {
        let (open, stopping) = (Phase::Open, Phase::Stopping(1));
        // The last phase in epoch 5 on timeline 1; the next run; whether it has all commits, and the replicated ones.
        for (is_asynchronous, phase, (timeline, cleanly_in, forced_in), kept) in [
            (false, open, (2, None, None), (false, true)),
            (false, open, (2, Some(6), None), (false, true)),
            (false, stopping, (2, None, None), (false, true)),
            (false, stopping, (2, Some(7), None), (false, true)),
            (false, stopping, (2, Some(6), Some(5)), (true, true)),
            (false, open, (2, None, Some(6)), (false, false)),
            (true, stopping, (2, Some(6), None), (true, true)),
            (true, open, (2, None, None), (false, false)),
            (true, open, (1, None, None), (false, true)),
        ] {
            let (mut last, before) =
                (LastServing::default(), Lineage { is_asynchronous, ..Lineage::default() });
            let now = Lineage {
                began_cleanly_in: cleanly_in.map(Epoch),
                forced_in: forced_in.map(Epoch),
                ..before
            };
            last.follow(RunId(1), &leader(5, 1, phase, before));
            last.follow(RunId(1), &leader(6, 1, Phase::Closed, before));
            last.follow(RunId(2), &leader(7, timeline, Phase::Closed, before));
            let found = last.follow(RunId(2), &leader(7, timeline, open, now));
            assert_eq!(
                (found.all_since <= RunId(1), found.replicated_since <= RunId(1)),
                kept,
                "{phase:?} {now:?}"
            );
            assert_eq!(last.follow(RunId(2), &leader(8, timeline, open, before)), found);
        }
    }
}
