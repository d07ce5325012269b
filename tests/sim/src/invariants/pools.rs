//! Checks what passive members and shadows must never do (M1 to M6), and that they recover (L1).

use std::collections::{BTreeMap, BTreeSet};

use ha::{Action, Boot, Bootstrap, Epoch, MemberId, Names, Record, RecordView, ServerAction, Timeline, View};

use crate::dice::SECOND;
use crate::major_upgrade::major_of;
use crate::member::Member;
use crate::pools::shadow::Replay;
use crate::wal::SimWalRecord;
use crate::world::World;

/// How much more than its delay a recovered shadow may lag.
const RELEASE_SLACK: u64 = 2 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct PoolOracle {
    passive_lives: BTreeSet<Boot>,
    /// The id and the time of every commit. Both only grow.
    commits: Vec<(u64, u64)>,
    /// For each recorded timeline of each major, the ids of the WAL records that it continues.
    bases: BTreeMap<(u16, Timeline), Vec<u64>>,
    held: BTreeMap<usize, HeldCopy>,
    /// For each run of an agent, the highest epoch that it has read. The agent goes by that one, even
    /// if the record is restored to an older one before the promise has it.
    read_epochs: BTreeMap<u64, Epoch>,
}

/// The copy of a held shadow, as it was after the last event.
#[derive(Debug, Clone, Copy)]
struct HeldCopy {
    volume: u64,
    replay: Replay,
    end: usize,
    last: Option<SimWalRecord>,
}

impl PoolOracle {
    /// When the WAL record with this id was written, if it is a commit.
    pub(crate) fn committed_at(&self, id: u64) -> Option<u64> {
        let index = self.commits.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.commits.get(index).map(|(_, at)| *at)
    }
}

impl World {
    pub(crate) fn note_commit(&mut self, id: u64) {
        if let Some(pools) = &mut self.pools {
            pools.oracle.commits.push((id, self.now));
        }
    }

    pub(crate) fn note_passive_life(&mut self, m: usize, boot: Boot) {
        if self.is_named(m) {
            self.count(|counts| &mut counts.passive_while_named);
        }
        if let Some(pools) = &mut self.pools {
            pools.oracle.passive_lives.insert(boot);
        }
    }

    /// Remembers the log with which member `m` has won the timeline of `record`.
    pub(super) fn note_fork(&mut self, m: usize, record: &Record) {
        let (Some(pools), Some(fork)) = (&mut self.pools, record.fork_lsn) else { return };
        let log = self.members.get(m).and_then(|member| member.data.as_ref());
        let ids = log.iter().flat_map(|data| &data.wal.records).map(|rec| rec.id);
        let base: Vec<u64> = ids.take(usize::try_from(fork.0).unwrap_or(0)).collect();
        if base.len() as u64 == fork.0 {
            pools.oracle.bases.insert((major_of(record), record.timeline), base);
        }
    }

    pub(crate) fn note_read_epoch(&mut self, life: u64, view: &View) {
        let (Some(pools), Some(known)) = (&mut self.pools, known_record(view)) else { return };
        let highest = pools.oracle.read_epochs.entry(life).or_insert(known.epoch);
        *highest = known.epoch.max(*highest);
    }

    /// Checks an action when it is ordered. Nobody adds a member to an electorate that it last heard in a
    /// passive life (M1). A passive life takes no step towards leading, and seals for no election (M3).
    pub(crate) fn judge_ordered(&mut self, m: usize, life: u64, view: &View, action: &Action) {
        let Some(pools) = &self.pools else { return };
        let known = known_record(view);
        let read_epoch = pools.oracle.read_epochs.get(&life).copied();
        if let (Action::Swap(swap), Some(known)) = (action, known) {
            let is_new = |id: &&MemberId| {
                known.electorates.iter().all(|old| old.leader != **id && !old.members.contains(*id))
            };
            let is_passive = |id: &&MemberId| {
                let said = view.peers.get(&id.name).map(|peer| &peer.announcement);
                said.is_some_and(|said| pools.oracle.passive_lives.contains(&said.boot))
            };
            let members = swap.record.electorates.iter().flat_map(|electorate| &electorate.members);
            if let Some(id) = members.filter(is_new).find(is_passive) {
                self.report_violation(format!("M1: pg-{m} adds the passive {} to an electorate", id.name));
            }
        }
        let stands = match action {
            Action::Swap(_)
            | Action::Route(_)
            | Action::Server(
                ServerAction::Initialise | ServerAction::Promote { .. } | ServerAction::StartPrimary { .. },
            ) => true,
            // Without a readable record, the agent may go by one that only its memory has.
            Action::Server(ServerAction::Seal { below }) => {
                matches!(view.record, RecordView::Known { .. })
                    && read_epoch.is_some_and(|read| *below > read)
            }
            Action::Server(_) => false,
        };
        if stands && view.role.is_passive() {
            self.report_violation(format!("M3: the passive pg-{m} does {}", action.name()));
        }
    }

    /// Checks that the commit at `at` did not need the flush of a passive life (M2).
    pub(super) fn judge_acknowledgers(&mut self, m: usize, at: usize, names: &Names) {
        let (Some(_), Names::Quorum { members, acks }) = (&self.pools, names) else { return };
        let Some(primary) = self.members.get(m).and_then(Member::primary) else { return };
        let senders = members.iter().filter_map(|member| primary.senders.get(member));
        if senders.filter(|sender| sender.flushed >= Some(at) && !sender.passive).count() < *acks as usize {
            self.report_violation(format!("M2: a passive member has acknowledged {at} to pg-{m}"));
        }
    }

    /// Checks that WAL is released neither early (M4) nor past a fork that the shadow has read of (M5).
    pub(crate) fn judge_released(&mut self, m: usize, view: &View, released: &[SimWalRecord]) {
        let (Some(pools), Some(data), Some((replay, delay))) = (&self.pools, self.data(m), self.replay_of(m))
        else {
            return;
        };
        let is_early = |at: u64| match replay {
            Replay::Until(time) => at > time,
            Replay::Delayed | Replay::Hold => at + delay > self.now,
        };
        let end = data.wal.end() + released.len();
        // Without a readable record, the agent may go by one that only its memory has.
        let known = known_record(view).filter(|_| matches!(view.record, RecordView::Known { .. }));
        let is_past_fork = known.zip(released.last()).is_some_and(|(known, last)| {
            let base = pools
                .oracle
                .bases
                .get(&(major_of(known), known.timeline))
                .filter(|_| last.timeline < known.timeline.0);
            base.is_some_and(|base| base.get(end - 1) != Some(&last.id))
        });
        let continues = released.first().map(|rec| rec.prev) == data.wal.records.last().map(|rec| rec.id);
        if released.iter().filter_map(|rec| pools.oracle.committed_at(rec.id)).any(is_early) {
            self.report_violation(format!("M4: pg-{m} releases {end} early"));
        } else if is_past_fork {
            self.report_violation(format!("M5: pg-{m} releases {end}, past a fork that it knows"));
        } else if !continues {
            self.report_violation(format!("M5: pg-{m} releases {end}, which does not continue its log"));
        }
    }

    /// Checks that a held copy stays as it is. One that is held at a time may only grow (M6).
    pub(super) fn check_held_copies(&mut self) {
        if self.pools.is_none() {
            return;
        }
        for m in 0..self.member_count() {
            let replay = self.replay_of(m).map(|(replay, _)| replay).filter(|it| *it != Replay::Delayed);
            let (Some(pools), Some(member)) = (&mut self.pools, self.members.get(m)) else { return };
            let before = pools.oracle.held.remove(&m);
            let Some(replay) = replay else { continue };
            let now = readable_copy(member, replay);
            pools.oracle.held.extend(now.map(|now| (m, now)));
            let Some(before) = before.filter(|it| it.replay == replay && it.volume == member.volume) else {
                continue;
            };
            let is_kept = now.zip(member.data.as_ref()).is_some_and(|(now, data)| {
                data.wal.at(before.end) == before.last && (now.end == before.end || replay != Replay::Hold)
            });
            if !is_kept {
                self.report_violation(format!("M6: the copy of pg-{m} changes while it is held"));
            }
        }
    }

    /// Whether the shadow `m` runs, receives from the leader, and has released the leader's WAL that is due.
    pub(crate) fn shadow_follows(&self, m: usize, leader: usize) -> bool {
        let (Some(pools), Some(ours), Some(theirs)) = (&self.pools, self.data(m), self.data(leader)) else {
            return false;
        };
        let due = self.now.saturating_sub(self.replay_of(m).map_or(0, |(_, delay)| delay) + RELEASE_SLACK);
        let next = theirs.wal.records.iter().skip(ours.wal.end());
        let overdue = next.filter_map(|rec| pools.oracle.committed_at(rec.id)).any(|at| at < due);
        // A shadow only reports damaged WAL, because a clone would give up its past.
        let is_damaged = self.members.get(m).is_some_and(|it| it.promise.damaged_wal_end.is_some());
        self.members.get(m).and_then(Member::standby).is_some_and(|standby| standby.upstream.is_none())
            && self.receives_from(m, leader)
            && ours.wal.common(&theirs.wal) == ours.wal.end()
            && (!overdue || is_damaged)
    }
}

/// `None` if PostgreSQL could not be started on this copy, or if a power cut could still shorten it.
fn readable_copy(member: &Member, replay: Replay) -> Option<HeldCopy> {
    let promise = &member.promise;
    let is_whole =
        !promise.rewinding && promise.catching_up.is_none() && promise.bootstrap == Bootstrap::Member;
    let data = member.data.as_ref().filter(|data| is_whole && data.wal.flushed == data.wal.end())?;
    let end = data.wal.end();
    Some(HeldCopy { volume: member.volume, replay, end, last: data.wal.at(end) })
}

/// The newer of the record that the agent has read and the one in its promise.
fn known_record(view: &View) -> Option<&Record> {
    let read = match &view.record {
        RecordView::Known { record, .. } => Some(&**record),
        _ => None,
    };
    view.promise.last_record.iter().chain(read).max_by_key(|record| (record.epoch, record.generation))
}
