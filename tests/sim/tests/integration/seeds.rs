//! Runs the simulator with a few fixed seeds, with and without faults. `matriarch-sim --seeds N` runs many
//! more.

use ha::Rules;
use sim::mutation::WorldRules;
use sim::pools::PoolCounts;
use sim::{Feature, Mutation, SeedKind, SeedOutcome, run};

fn seed(seed: u64, kind: SeedKind) -> SeedOutcome {
    run(seed, Rules::default(), WorldRules::default(), kind, false)
}

#[test]
fn faults_break_no_invariant() {
    for n in 1..=40 {
        let outcome = seed(n, SeedKind::default());
        assert_eq!(outcome.violation, None, "replay with matriarch-sim --seed {n}");
    }
}

#[test]
fn worlds_with_pools_break_no_invariant_and_reach_the_rare_paths() {
    let mut reached = [false; 5];
    for n in 1..=100 {
        let outcome = seed(n, SeedKind::with(&[Feature::Pools]));
        assert_eq!(outcome.violation, None, "replay with matriarch-sim --with pools --seed {n}");
        let PoolCounts {
            leading_spares_removed,
            passive_while_named,
            spools_trimmed,
            shadows_recloned,
            advances,
        } = outcome.pools;
        let counts =
            [leading_spares_removed, passive_while_named, spools_trimmed, shadows_recloned, advances];
        for (reached, count) in reached.iter_mut().zip(counts) {
            *reached |= count > 0;
        }
        if reached == [true; 5] {
            break;
        }
    }
    assert_eq!(reached, [true; 5]);
}

#[test]
fn worlds_with_upgrades_break_no_invariant_and_reach_the_rare_paths() {
    let mut reached = [false; 6];
    for n in 1..=300 {
        let SeedOutcome { violation, upgrades, .. } = seed(n, SeedKind::with(&[Feature::Upgrades]));
        assert_eq!(violation, None, "replay with matriarch-sim --with upgrades --seed {n}");
        let counts = [
            upgrades.committed,
            upgrades.reverted,
            upgrades.elections_before_commit,
            upgrades.elections_after_commit,
            upgrades.conversions_discarded,
            upgrades.former_copies_replaced,
        ];
        for (reached, count) in reached.iter_mut().zip(counts) {
            *reached |= count > 0;
        }
        if reached == [true; 6] {
            break;
        }
    }
    assert_eq!(reached, [true; 6]);
}

/// Seeds that once exposed a bug. In the order of the array, this is what happened in their worlds:
///
/// 1. A former leader acknowledged a commit late.
/// 2. A leader raised its epoch while its pod was force-deleted.
/// 3. A leader removed the WAL that a rewound member needed.
/// 4. A user restored an old record while the leader's node was gone.
///
/// When the simulator changes, the same seed may generate other events and no longer reach its bug. So case 1
/// is also written out as a fixed script, in `scenarios/former-leader-acknowledges-late.txt`.
const FAILED_ONCE: [u64; 4] = [772_977, 1_797_942_928, 7412, 2463];

#[test]
fn seeds_that_failed_once_break_no_invariant() {
    for n in FAILED_ONCE {
        let outcome = seed(n, SeedKind::default());
        assert_eq!(outcome.violation, None, "replay with matriarch-sim --seed {n}");
    }
}

/// A force-deleted leader announces a switchover, a human declares it stopped, and its replacement has less WAL.
#[test]
fn a2_holds_during_a_switchover() {
    let kind = SeedKind::with(&[Feature::Asynchronous, Feature::Pools, Feature::Upgrades]);
    assert_eq!(seed(311, kind).violation, None);
}

#[test]
fn l3_without_faults_the_leader_does_not_change() {
    for n in 1..=15 {
        let outcome = seed(n, SeedKind { faults: false, ..SeedKind::default() });
        assert_eq!((outcome.violation, outcome.elections, outcome.epochs), (None, 0, 1), "seed {n}");
    }
}

#[test]
fn l2_without_faults_the_record_is_not_written() {
    for n in 1..=15 {
        assert_eq!(seed(n, SeedKind { faults: false, ..SeedKind::default() }).late_writes, 0, "seed {n}");
    }
}

#[test]
fn the_same_seed_is_the_same_world() {
    let (one, two) = (seed(7, SeedKind::default()), seed(7, SeedKind::default()));
    assert_eq!((one.events, one.acknowledged, one.epochs), (two.events, two.acknowledged, two.epochs));
}

#[test]
fn a_rule_that_is_switched_off_is_caught() {
    let of_defaults = ["no-commit-guard", "continue-by-default", "new-cluster-opens-alone"];
    for name in ["newest-electorate-only", "any-position", "single-change", "reply-before-flush"]
        .into_iter()
        .chain(of_defaults)
    {
        let (rules, world_rules) = Mutation::named(name).expect("listed").rules();
        let caught =
            (1..=200).any(|n| run(n, rules, world_rules, SeedKind::default(), false).violation.is_some());
        assert!(caught, "{name}");
    }
}
