//! Orders the steps of an operation, and finds the gaps in which nothing was seen.

use std::fmt::Write as _;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A longer time between two steps is a gap.
const GAP_MS: i64 = 1000;
const MAX_STEP_LENGTH: usize = 240;

pub(super) struct Step {
    /// Microseconds since 1970.
    pub(super) at: u64,
    pub(super) text: String,
}

/// Each step with its milliseconds since the clock started. Those of a preparation, such as a rehearsal, are negative.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Timeline(Vec<(i64, String)>);

impl Timeline {
    /// Keeps the steps from `began` to the end of the timed `period`.
    pub(super) fn new(mut steps: Vec<Step>, began: u64, period: &Range<u64>) -> Self {
        steps.retain(|step| (began..period.end).contains(&step.at));
        steps.push(Step { at: period.start, text: "the clock starts".to_owned() });
        steps.push(Step { at: period.end, text: "the clock stops".to_owned() });
        steps.sort_by_key(|step| step.at);
        let shorten = |step: Step| {
            let micros = step.at.cast_signed() - period.start.cast_signed();
            (micros.div_euclid(1000), step.text.chars().take(MAX_STEP_LENGTH).collect::<String>())
        };
        Self(steps.into_iter().map(shorten).collect())
    }

    /// The milliseconds of the gap that ends at this step.
    fn gap_before(&self, index: usize) -> Option<u64> {
        let (from, to) = (self.0.get(index.checked_sub(1)?)?.0, self.0.get(index)?.0);
        (from >= 0 && to - from > GAP_MS).then_some(to.abs_diff(from))
    }

    /// The milliseconds of each gap while the clock ran.
    pub(super) fn gaps(&self) -> Vec<u64> {
        (0..self.0.len()).filter_map(|index| self.gap_before(index)).collect()
    }

    /// One line for each step, or only for those on either side of a gap.
    pub(super) fn render(&self, is_complete: bool) -> String {
        let mut text = String::new();
        for (index, (ms, step)) in self.0.iter().enumerate() {
            let gap = self.gap_before(index);
            if let Some(gap) = gap {
                let _ = writeln!(text, "{:>10}  GAP of {gap} ms", "");
            }
            if is_complete || gap.is_some() || self.gap_before(index + 1).is_some() {
                let _ = writeln!(text, "{ms:>10}  {step}");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_gaps_while_the_clock_runs_are_marked() {
        let steps =
            [(7500, "ready"), (500, "earlier"), (2000, "rehearsed"), (5200, "stopped"), (9000, "later")];
        let steps = steps.map(|(ms, text): (u64, &str)| Step { at: ms * 1000, text: text.to_owned() });
        let timeline = Timeline::new(steps.into(), 1_000_000, &(5_000_000..8_000_000));
        assert_eq!(timeline.gaps(), [2300]);
        let lines =
            |is_complete| timeline.render(is_complete).lines().map(str::trim).collect::<Vec<_>>().join("|");
        let gap = "200  stopped|GAP of 2300 ms|2500  ready";
        assert_eq!(lines(false), gap);
        assert_eq!(lines(true), format!("-3000  rehearsed|0  the clock starts|{gap}|3000  the clock stops"));
    }
}
