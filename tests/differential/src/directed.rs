//! Fixed sequences of operations for comparing the simulator's model of PostgreSQL with real servers. They
//! test the facts about PostgreSQL that the model relies on.
//!
//! Random sequences may miss simple cases, so the fixed ones always run, on every major version. They may
//! also contain operations that are not allowed in a random sequence.
//!
//! A [`Misreading`] is a deliberate error in the model. The tests in this file show that each such error
//! changes the expected result of some sequence. A comparison with real servers would therefore expose it.
//!
//! [`Misreading`]: sim::misreading::Misreading

use std::collections::BTreeSet;

use crate::compare::differences;
use crate::observation::RealState;
use crate::operation::{Model, Operation, WantedNames};
use crate::plan::OperationPlan;

fn any(acks: u32, members: &[usize]) -> WantedNames {
    WantedNames::Any(acks, members.iter().copied().collect())
}

fn write(row: u32, on: usize) -> Operation {
    Operation::Write { row, on, weak: false }
}

fn standby(m: usize, of: usize) -> Operation {
    Operation::StartStandby { m, of: Some(of) }
}

fn promote(m: usize, above: u32, names: WantedNames) -> Operation {
    Operation::Promote { m, above, names }
}

pub fn sequences() -> Vec<(&'static str, OperationPlan)> {
    let plan = |servers, operations| OperationPlan { seed: 0, servers, operations, misreading: None };
    vec![
        ("who is waited for", plan(3, who_is_waited_for())),
        ("P5, a checkpointer that stands still", plan(2, names_take_effect())),
        ("P1, P6, a commit that waits", plan(3, a_commit_that_waits())),
        ("P23, a fast stop", plan(2, a_fast_stop())),
        ("P11, planted history goes with a rewind", plan(2, planted())),
        ("P24, a start on the control file's timeline", plan(3, old_timeline())),
        ("P12, ahead of the fork", plan(3, ahead_of_the_fork())),
        ("who pauses asks for no stream", plan(2, a_pause())),
    ]
}

fn who_is_waited_for() -> Vec<Operation> {
    use Operation::{Cancel, Cut, Freeze, Mend, Names, Pause, Resume, Terminate, Thaw, Write};
    vec![
        Names { on: 0, names: any(1, &[1]) },
        Freeze { m: 1 },
        write(1, 0),
        Thaw { m: 1 },
        Names { on: 0, names: any(2, &[1, 2]) },
        Cut { a: 0, b: 2 },
        write(2, 0),
        Write { row: 3, on: 0, weak: true },
        Cancel { row: 2 },
        write(4, 0),
        Terminate { row: 4 },
        Names { on: 0, names: any(1, &[1]) },
        Pause { m: 1 },
        write(5, 0),
        Resume { m: 1 },
        Mend { a: 0, b: 2 },
    ]
}

fn a_pause() -> Vec<Operation> {
    use Operation::{Kill, Pause, Resume, StartPrimary};
    vec![
        Pause { m: 1 },
        Kill { m: 0 },
        StartPrimary { m: 0, names: WantedNames::Alone },
        write(1, 0),
        Resume { m: 1 },
    ]
}

fn names_take_effect() -> Vec<Operation> {
    use Operation::{Hold, Names, Release};
    vec![
        Hold { m: 0 },
        Names { on: 0, names: WantedNames::Nobody },
        write(1, 0),
        Release { m: 0 },
        write(2, 0),
        Names { on: 0, names: WantedNames::Alone },
    ]
}

fn a_commit_that_waits() -> Vec<Operation> {
    use Operation::{Cut, Follow, Kill, Names, StartPrimary, Stop};
    vec![
        Names { on: 0, names: any(1, &[2]) },
        Cut { a: 0, b: 2 },
        write(1, 0),
        promote(1, 2, WantedNames::Nobody),
        Kill { m: 0 },
        StartPrimary { m: 0, names: WantedNames::Alone },
        Follow { m: 2, of: 1 },
        write(2, 1),
        Stop { m: 2, fast: true },
    ]
}

fn a_fast_stop() -> Vec<Operation> {
    use Operation::{Rewind, StartStandby, Stop};
    vec![
        write(1, 0),
        Stop { m: 0, fast: true },
        promote(1, 0, WantedNames::Alone),
        standby(0, 1),
        write(2, 1),
        Stop { m: 0, fast: true },
        write(3, 1),
        // This rewind copies nothing, because both control files show the same timeline (P22).
        Rewind { m: 0, from: 1 },
        StartStandby { m: 0, of: None },
    ]
}

fn planted() -> Vec<Operation> {
    use Operation::{Cut, Mend, Rewind, Stop};
    vec![
        Cut { a: 0, b: 1 },
        promote(1, 2, WantedNames::Alone),
        write(1, 1),
        Stop { m: 1, fast: true },
        Rewind { m: 1, from: 0 },
        Mend { a: 0, b: 1 },
        standby(1, 0),
        write(2, 0),
        promote(1, 0, WantedNames::Alone),
    ]
}

fn old_timeline() -> Vec<Operation> {
    use Operation::{Follow, Kill, StartPrimary};
    vec![
        Kill { m: 0 },
        promote(1, 0, WantedNames::Alone),
        Follow { m: 2, of: 1 },
        write(1, 1),
        Kill { m: 2 },
        StartPrimary { m: 2, names: WantedNames::Alone },
    ]
}

fn ahead_of_the_fork() -> Vec<Operation> {
    use Operation::{Cut, Follow};
    vec![
        Cut { a: 0, b: 1 },
        write(1, 0),
        promote(1, 0, WantedNames::Alone),
        write(2, 1),
        Follow { m: 2, of: 1 },
        write(3, 1),
    ]
}

/// Runs the plan on the correct model and on a model with the error `plan.misreading`. Returns the first
/// difference, and the operation that caused it.
pub fn first_difference(plan: &OperationPlan) -> Option<String> {
    let (mut right, mut wrong) = (OperationPlan { misreading: None, ..plan.clone() }.model(), plan.model());
    plan.operations.iter().find_map(|operation| {
        right.apply(operation);
        wrong.apply(operation);
        let text = differences(&wrong, &settled_observation(&right));
        (!text.is_empty()).then(|| format!("after \"{operation}\"\n{text}"))
    })
}

/// Returns the observation that real servers would give if this model were right.
fn settled_observation(model: &Model) -> RealState {
    let servers = &model.servers;
    let seen = |m: usize| (!servers.is_frozen(m)).then(|| servers.seen(m));
    RealState {
        servers: (0..servers.count()).map(seen).collect(),
        in_flight: BTreeSet::new(),
        outcomes: servers.outcomes().into_iter().map(|(row, outcome)| (row, Some(outcome))).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sim::misreading::Misreading;

    #[test]
    fn every_error_in_the_model_changes_what_a_sequence_expects() {
        let unseen: Vec<Misreading> = Misreading::ALL
            .into_iter()
            .filter(|misreading| {
                !sequences().into_iter().any(|(name, plan)| {
                    let difference =
                        first_difference(&OperationPlan { misreading: Some(*misreading), ..plan });
                    difference.inspect(|text| println!("{misreading:?}: {name}, {text}")).is_some()
                })
            })
            .collect();
        assert!(unseen.is_empty(), "unseen: {unseen:?}");
    }

    #[test]
    fn the_correct_model_shows_no_difference() {
        for (name, plan) in sequences() {
            assert_eq!(first_difference(&plan), None, "{name}");
        }
    }
}
