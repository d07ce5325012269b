//! Tests how seeds draw their features, and that a mixed run fails if it covers too little.

use std::process::{Command, Output};

use ha::Rules;
use sim::features::EXCLUDED;
use sim::invariants::limits::Limit;
use sim::mutation::WorldRules;
use sim::summary::Summary;
use sim::{Feature, Features, Mutation, SeedKind, SeedOutcome, run};

fn simulate(arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_matriarch-sim"));
    command.args(arguments.split(' ')).output().expect("the simulator starts")
}

fn assert_fails(arguments: &str, message: &str) {
    let output = simulate(arguments);
    assert!(!output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
}

#[test]
fn seeds_draw_every_allowed_pair_and_plain_worlds() {
    let drawn: Vec<Features> = (1..=1000).map(Features::draw).collect();
    assert!(drawn.contains(&Features::NONE));
    assert!(drawn.iter().all(|features| features.conflict().is_none()));
    assert_eq!(Features::allowed_pairs().count() + EXCLUDED.len(), 21);
    for pair in Features::allowed_pairs() {
        assert!(drawn.iter().filter(|features| features.has_all(pair)).count() >= 20, "{pair}");
    }
}

#[test]
fn an_excluded_pair_is_refused_with_its_reason() {
    for (one, other, why) in EXCLUDED {
        assert_fails(&format!("--with {}", Features::from_iter([one, other])), why);
    }
    assert!(Mutation::all().all(|mutation| mutation.needs.conflict().is_none()));
}

#[test]
fn naming_the_drawn_features_replays_a_mixed_seed() {
    let seed = (1..100).find(|seed| Features::draw(*seed).has(Feature::Upgrades)).expect("a brief world");
    let mixed = simulate(&format!("--digest --seeds 1 --from {seed} --mixed"));
    let named = simulate(&format!("--digest --seeds 1 --from {seed} --with {}", Features::draw(seed)));
    assert!(mixed.status.success(), "{mixed:?}");
    assert_eq!(mixed, named);
}

#[test]
fn a_run_with_too_few_seeds_of_a_pair_fails() {
    assert_fails("--mixed --for 0s --jobs 1 --per-pair 1", "fewer than 1 unexcused seeds");
}

#[test]
fn only_worlds_that_pass_every_check_count_for_a_pair() {
    let kind = SeedKind { faults: false, ..SeedKind::with(&[Feature::Upgrades, Feature::Volumes]) };
    let passed = || run(1, Rules::default(), WorldRules::default(), kind, false);
    let outcomes = vec![
        passed(),
        SeedOutcome { excused: Some(Limit::NoIntactVoter), ..passed() },
        SeedOutcome { waits_for_human: true, ..passed() },
        SeedOutcome { features: Features::NONE.with(Feature::Volumes), ..passed() },
    ];
    assert_eq!(Summary { outcomes, processor_seconds: 0.0 }.unexcused(kind.features), 1);
}
