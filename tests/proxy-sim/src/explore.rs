//! Turns a seed into a workload and its cases: none without a fault fails, and then one for each byte.

use anyhow::{Result, anyhow};
use session::Rules;

use crate::dice::Dice;
use crate::fault::{Fault, Mishap, Trigger};
use crate::workload::Workload;
use crate::world::{Case, Outcome};

/// The bytes inside a larger message are sampled even with [`Coverage::EveryByte`].
const LARGEST_EXHAUSTED: usize = 2048;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    EveryByte,
    /// The end of each message and one byte inside it, which leaves time for many more workloads.
    EveryMessage,
}

/// Cases that are numbered, so that one can be replayed.
#[derive(Debug)]
pub struct Plan {
    seed: u64,
    coverage: Coverage,
    workload: Workload,
    rules: Rules,
    /// The faults of each case. The first has none.
    faults: Vec<Vec<Fault>>,
}

impl Plan {
    pub fn new(seed: u64, coverage: Coverage, rules: Rules) -> Self {
        let mut plan =
            Self { seed, coverage, workload: Workload::generate(seed), rules, faults: vec![Vec::new()] };
        // If this case fails, it is reported when the plan runs.
        let Ok(baseline) = plan.case(0).run() else { return plan };
        let mut dice = Dice::new(!seed);
        for trigger in triggers(&baseline, coverage, &mut dice) {
            let mut faults = vec![Fault { connection: 0, trigger, mishap: dice.pick(&Mishap::WEIGHTED) }];
            if matches!(faults[0].mishap, Mishap::Cancel | Mishap::LateCancel | Mishap::Drain)
                && dice.one_in(2)
            {
                // The connection outlives these.
                let trigger = Trigger::Answers(dice.below(baseline.answers.len() + 1));
                faults.push(Fault { connection: 0, trigger, mishap: Mishap::Crash });
            } else if dice.one_in(3) {
                faults.extend((1..=1 + dice.below(2)).map(|connection| later_fault(connection, &mut dice)));
            }
            // Ten seeds in a row have each kind of workload once.
            let has_guard = seed % 20 < 10;
            for fault in faults.iter_mut().filter(|fault| has_guard && fault.mishap == Mishap::CancelledWait)
            {
                fault.mishap = Mishap::GuardedWait;
            }
            plan.faults.push(faults);
        }
        plan
    }

    pub fn case(&self, number: usize) -> Case<'_> {
        let faults = self.faults.get(number).cloned().unwrap_or_default();
        Case { workload: &self.workload, faults, seed: self.seed << 24 ^ number as u64, rules: self.rules }
    }

    /// Gives the outcome of each case to `count`. Stops at the first violation.
    pub fn run(&self, mut count: impl FnMut(&Outcome)) -> Result<(), Violation> {
        for number in 0..self.faults.len() {
            let case = self.case(number);
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| case.run()));
            match result.unwrap_or_else(|_| Err(anyhow!("a panic"))) {
                Ok(outcome) => count(&outcome),
                Err(error) => {
                    let every_byte = if self.coverage == Coverage::EveryByte { " --every-byte" } else { "" };
                    let replay =
                        format!("cargo xtask sim --proxy --seed {} --case {number}{every_byte}", self.seed);
                    return Err(Violation { case: number, reason: format!("{error:#}"), replay });
                }
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct Violation {
    pub case: usize,
    pub reason: String,
    pub replay: String,
}

/// The places for a fault in both directions of the connection of a run that had none.
pub fn triggers(baseline: &Outcome, coverage: Coverage, dice: &mut Dice) -> Vec<Trigger> {
    let mut offsets = |sizes: &[usize]| {
        let (mut offsets, mut start) = (vec![0], 0);
        for &size in sizes {
            if coverage == Coverage::EveryByte && size <= LARGEST_EXHAUSTED {
                offsets.extend(start + 1..start + size);
            } else {
                let samples = if coverage == Coverage::EveryByte { 8 } else { 1 };
                offsets.extend((0..samples).map(|_| start + 1 + dice.below(size - 1)));
            }
            start += size;
            offsets.push(start);
        }
        offsets.into_iter()
    };
    let to_server = offsets(&baseline.sizes_to_server).map(Trigger::ToServer);
    to_server.chain(offsets(&baseline.sizes_from_server).map(Trigger::FromServer)).collect()
}

/// A fault during the restore, a repeated request, or what follows.
fn later_fault(connection: usize, dice: &mut Dice) -> Fault {
    let trigger = match dice.below(5) {
        0 | 1 => Trigger::Execution,
        2 => Trigger::ToServer(dice.below(4000)),
        3 => Trigger::FromServer(dice.below(60)),
        _ => Trigger::FromServer(dice.below(600)),
    };
    Fault { connection, trigger, mishap: dice.pick(&Mishap::WEIGHTED) }
}
