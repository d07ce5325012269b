//! Runs the model checker's small searches, which are fast even in a debug build. A *bound* limits the
//! members, epochs and faults of a search. A *mutation* switches a protocol rule off, and the search must
//! then find a violation.

use model::{Bound, ModelMutation, check};

#[test]
fn every_state_of_the_smallest_bound_keeps_every_invariant() {
    let result = check(Bound::named("tiny").expect("listed"), None, false);
    assert_eq!(result.broken, None);
    assert!(result.unreached.is_empty(), "{:?}", result.unreached);
    assert!(result.states > 500, "{result:?}");
}

#[test]
fn a_rule_that_is_switched_off_is_found() {
    for (name, rule) in [("single-change", "I1"), ("blind-put", "I4")] {
        let mutation = ModelMutation::named(name).expect("listed");
        let bound = Bound::named(mutation.bound.expect("found")).expect("listed");
        let result = check(mutation.apply(bound), None, false);
        let (found, steps) = result.broken.expect(name);
        assert!(found.starts_with(rule) && !steps.is_empty(), "{name}: {found}");
    }
}

#[test]
fn a_major_upgrade_of_one_member_survives_a_crash_at_every_step() {
    let bound = Bound { attempts: 1, crashes: 1, epochs: 3, ..Bound::named("upgrade-one").expect("listed") };
    let result = check(bound, None, false);
    assert_eq!((result.broken, result.unreached), (None, Vec::new()));
}

/// The results of a search, without its duration.
fn search_counts(bound: Bound) -> impl PartialEq + std::fmt::Debug {
    let result = check(bound, None, false);
    (result.states, result.steps, result.depth, result.decisions, result.broken, result.unreached)
}

#[test]
fn every_search_within_a_bound_counts_the_same() {
    let tiny = || Bound::named("tiny").expect("listed");
    assert_eq!(search_counts(tiny()), search_counts(tiny()));
    // Also check a search that stops at a violation, because its state count depends on the search order.
    let mutation = ModelMutation::named("single-change").expect("listed");
    let mutant = || mutation.apply(Bound::named("two").expect("listed"));
    assert_eq!(search_counts(mutant()), search_counts(mutant()));
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_matriarch-model"))
        .args(["--bound", "tiny"])
        .env_clear()
        .output()
        .expect("the model checker starts");
    let text = String::from_utf8(output.stdout).expect("text");
    let here = check(tiny(), None, false);
    let row = format!("| {} | {} | {} | {} |", here.states, here.steps, here.depth, here.decisions);
    assert!(output.status.success() && text.contains(&row), "{row} is not in:\n{text}");
}
