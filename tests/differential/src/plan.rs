//! Generates plans: random sequences of operations that are applied both to real PostgreSQL servers and to
//! the simulator's model of them. When the test removes operations to shorten a failing plan, the later
//! operations that depended on them are removed too.
//!
//! The generator favours two kinds of operation: commits, and those that block a commit or interrupt
//! streaming. A seed always gives the same plan.

use std::collections::BTreeSet;

use sim::dice::Dice;
use sim::misreading::Misreading;
use sim::servers::{Doing, Outcome};

use crate::operation::{Model, Operation, WantedNames};

#[derive(Debug, Clone)]
pub struct OperationPlan {
    pub seed: u64,
    pub servers: usize,
    pub operations: Vec<Operation>,
    /// A deliberate error in the model, to test that the comparison finds it.
    pub misreading: Option<Misreading>,
}

impl OperationPlan {
    pub fn new(seed: u64, length: usize) -> Self {
        let mut dice = Dice::new(seed);
        let servers = if dice.permille(650) { 3 } else { 2 };
        let mut plan = Self { seed, servers, operations: Vec::new(), misreading: None };
        let mut model = plan.model();
        let mut row = 0;
        let mut misses = 0;
        while plan.operations.len() < length && misses < 2_000 {
            let operation = random_operation(&mut dice, &model, row + 1);
            let writes = matches!(operation, Operation::Write { .. } | Operation::Begin { .. });
            if plan.push_if_allowed(&mut model, operation) {
                row += u32::from(writes);
            } else {
                misses += 1;
            }
        }
        plan
    }

    pub fn model(&self) -> Model {
        Model::new(self.servers, self.seed, self.misreading)
    }

    /// Returns a plan with these operations, skipping any that is not allowed at its point in the sequence.
    #[must_use]
    pub fn with_operations(&self, operations: &[Operation]) -> Self {
        let mut plan = Self { operations: Vec::new(), ..*self };
        let mut model = plan.model();
        for operation in operations {
            plan.push_if_allowed(&mut model, operation.clone());
        }
        plan
    }

    /// Appends the operation and applies it to `model`. Returns false instead if the operation is not
    /// allowed, or if a standby and its upstream would then have conflicting WAL on one timeline.
    fn push_if_allowed(&mut self, model: &mut Model, operation: Operation) -> bool {
        if !model.allows(&operation) {
            return false;
        }
        model.apply(&operation);
        if model.is_sound() {
            self.operations.push(operation);
            return true;
        }
        // The model cannot undo an operation, so replay the plan.
        *model = self.model();
        for operation in &self.operations {
            model.apply(operation);
        }
        false
    }
}

fn random_names(dice: &mut Dice, on: usize, count: usize) -> WantedNames {
    match dice.between(0, 9) {
        0 => WantedNames::Nobody,
        1..=3 => WantedNames::Alone,
        _ => {
            let others: BTreeSet<usize> = (0..count).filter(|m| *m != on && dice.permille(750)).collect();
            let acks = if others.len() > 1 && dice.permille(350) { 2 } else { 1 };
            if others.is_empty() { WantedNames::Nobody } else { WantedNames::Any(acks, others) }
        }
    }
}

fn random_operation(dice: &mut Dice, model: &Model, row: u32) -> Operation {
    let servers = &model.servers;
    let count = servers.count();
    let m = dice.index(count);
    let other = (m + 1 + dice.index(count - 1)) % count;
    // Prefer a server that is in the right state for the operation.
    let mut who = |doing: Doing| {
        let able: Vec<usize> = (0..count).filter(|m| servers.doing(*m) == doing).collect();
        able.get(dice.index(able.len())).copied().unwrap_or(m)
    };
    let (primary, standby, down) = (who(Doing::Primary), who(Doing::Standby), who(Doing::Down));
    let with = |outcome: Outcome| -> Vec<u32> {
        servers.outcomes().into_iter().filter(|(_, o)| *o == outcome).map(|(row, _)| row).collect()
    };
    let (open, waiting) = (with(Outcome::Open), with(Outcome::Waits));
    let one = |dice: &mut Dice, rows: &[u32]| rows.get(dice.index(rows.len())).copied().unwrap_or(0);
    let (a, b) = (m.min(other), m.max(other));
    match dice.between(0, 99) {
        0..=25 => Operation::Write { row, on: primary, weak: dice.permille(100) },
        26..=28 => Operation::Begin { row, on: primary },
        29..=31 => Operation::Commit { row: one(dice, &open) },
        32..=36 => Operation::Cancel { row: one(dice, &waiting) },
        37 => Operation::Terminate { row: one(dice, &waiting) },
        38..=47 => Operation::Names { on: primary, names: random_names(dice, primary, count) },
        48..=51 => Operation::Stop { m, fast: true },
        52..=53 => Operation::Stop { m, fast: false },
        54..=57 => Operation::Kill { m },
        58..=60 => Operation::StartPrimary { m: down, names: random_names(dice, down, count) },
        61..=65 => Operation::StartStandby { m: down, of: dice.permille(850).then_some(primary) },
        66..=69 => Operation::Follow { m: standby, of: primary },
        70..=71 => Operation::Detach { m: standby },
        72..=76 => Operation::Cut { a, b },
        77..=80 => Operation::Mend { a, b },
        81..=85 => {
            let above = if dice.permille(400) { 0 } else { u32::try_from(dice.between(0, 3)).unwrap_or(0) };
            Operation::Promote { m: standby, above, names: random_names(dice, standby, count) }
        }
        86..=90 => Operation::Rewind { m: down, from: primary },
        91 => Operation::Clone { m: down, from: primary },
        92..=93 => Operation::Pause { m: standby },
        94..=95 => Operation::Resume { m },
        96..=97 => Operation::Freeze { m: standby },
        _ => Operation::Thaw { m },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_one_plan_whose_operations_are_all_allowed() {
        for seed in 0..20 {
            let plan = OperationPlan::new(seed, 20);
            assert_eq!(plan.operations, OperationPlan::new(seed, 20).operations);
            assert_eq!(plan.operations, plan.with_operations(&plan.operations).operations);
            assert!(plan.operations.len() > 10, "{:?}", plan.operations);
        }
    }
}
