//! The mutations of the rules for faulty volumes and a restored etcd.

use ha::{Rule, Rules};

use super::{Mutation, WorldRules, safety};
use crate::features::Feature;

const fn on_volumes(
    name: &'static str,
    what: &'static str,
    switch: fn(&mut Rules, &mut WorldRules),
) -> Mutation {
    safety(name, what, switch).needing(Feature::Volumes)
}

pub(super) const MUTATIONS: &[Mutation] = &[
    on_volumes("faulty-successor", "a switchover goes to a member with a faulty volume (§12)", |r, _| {
        r.switch_off(Rule::FaultyIsNoSuccessor);
    }),
    on_volumes("hung-leader-stays", "a leader whose volume hangs goes on leading (§12)", |r, _| {
        r.switch_off(Rule::FaultyLeaderStops);
    }),
    on_volumes("unsteady-successors", "a leader makes way although all volumes hang (§12)", |r, _| {
        r.switch_off(Rule::SteadySuccessors);
    }),
    on_volumes("shrink-while-late", "a leader whose probes are late drops its standbys (§12)", |r, _| {
        r.switch_off(Rule::LateVolumeWaits);
    }),
    on_volumes(
        "later-life-resumes",
        "a later life of the leader resumes without an election (§12)",
        |r, _| {
            r.switch_off(Rule::LaterLifeIsStandby);
        },
    ),
    on_volumes("seals-always-proven", "a restarted member trusts its own log (§12)", |r, _| {
        r.switch_off(Rule::UnprovenSeals);
    }),
    on_volumes("no-wait-for-voters", "unproven seals elect at once (§12)", |r, _| {
        r.switch_off(Rule::AwaitAllVoters);
    }),
    on_volumes("limited-wait-for-voters", "under `block`, unproven seals elect after 30 s (§12)", |r, _| {
        r.switch_off(Rule::AwaitVotersWithoutLimit);
    }),
    on_volumes("asynchronous-wait", "a restarted asynchronous leader waits for its peers (§12)", |r, _| {
        r.switch_off(Rule::AsyncAwaitsNobody);
    })
    .needing(Feature::Asynchronous),
    on_volumes(
        "short-writer-follows",
        "a former leader that has lost its own WAL just follows (§12)",
        |r, _| {
            r.switch_off(Rule::ShortWriterIsDamaged);
        },
    ),
    on_volumes("promote-before-replay", "a promotion does not wait for replay (§12)", |_, w| {
        w.replay_before_promotion = false;
    }),
    on_volumes("replay-unwatched", "nobody checks why replay stands (§12)", |_, w| {
        w.check_standing_replay = false;
    }),
    on_volumes("seal-readable-end", "a damaged log is sealed at its readable end (§12)", |_, w| {
        w.seal_true_end = false;
    }),
    on_volumes("force-counts-damage", "unreadable WAL bars a forced promotion (§12)", |r, _| {
        r.switch_off(Rule::ForceCountsReadable);
    }),
    on_volumes("damaged-leader-stays", "a leader with damaged pages does not switch over (§12)", |r, _| {
        r.switch_off(Rule::DamagedLeaderLeaves);
    }),
    on_volumes("damaged-standby-stays", "a standby with damaged pages is not cloned (§12)", |r, _| {
        r.switch_off(Rule::DamagedStandbyIsCloned);
    }),
    on_volumes(
        "damaged-copy-removed",
        "a copy with damaged pages is removed before its clone (§12)",
        |_, w| {
            w.keep_damaged_copy = false;
        },
    ),
    on_volumes(
        "fence-closed-gate",
        "a primary that has never served is fenced for silence (§12)",
        |r, _| {
            r.switch_off(Rule::ClosedGateNeedsNoFence);
        },
    ),
    on_volumes("announce-lease", "members announce the version of a restored Lease (§12)", |_, w| {
        w.announce_newest_copy = false;
    }),
    on_volumes("outdated-record-stays", "the operator leaves the Lease of a restored etcd (§12)", |_, w| {
        w.delete_outdated_record = false;
    }),
];
