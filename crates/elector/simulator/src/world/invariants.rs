//! Checks three invariants of the election before and after every simulated event:
//! - At most one candidate may act as leader (E1).
//! - Each term has a higher epoch than all earlier terms (E2).
//! - If every request reaches the API server, no term ends (E4).

use super::{CandidateHost, LeaseWorld, WorldKind};
use crate::candidate::SimulatedCandidate;

impl LeaseWorld {
    /// The candidates that may act as leader now, according to their own clocks.
    pub fn leaders(&self) -> Vec<usize> {
        let leads = |node: &CandidateHost| {
            node.candidate.as_ref().is_some_and(|candidate| candidate.leads(node.clock.at(self.now)))
        };
        (0..self.nodes.len()).filter(|index| leads(&self.nodes[*index])).collect()
    }

    pub(super) fn check_invariants(&mut self) {
        let leaders = self.leaders();
        if leaders.len() > 1 {
            self.report_violation(&format!("E1: {leaders:?} may act at once"));
        }
        let mut begun = Vec::new();
        let (mut ended, calm) = (false, matches!(self.kind, WorldKind::Gentle | WorldKind::Calm));
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let epoch = node.candidate.as_ref().map(SimulatedCandidate::epoch);
            let term = leaders.contains(&index).then_some(epoch.unwrap_or(0));
            if term != node.term {
                ended |= node.term.is_some();
                begun.extend(term.map(|term| (index, term)));
                node.term = term;
            }
        }
        if ended && calm {
            self.report_violation("E4: a term ended though every request landed");
        }
        for (index, epoch) in begun {
            self.trace_event(|| format!("n{index} leads in epoch {epoch}"));
            self.terms += 1;
            let highest = self.highest_epoch;
            if epoch <= highest {
                self.report_violation(&format!(
                    "E2: n{index} leads in epoch {epoch}, and there was {highest} before"
                ));
            }
            self.highest_epoch = highest.max(epoch);
        }
    }

    pub fn report_violation(&mut self, what: &str) {
        if self.violation.is_none() {
            self.trace_event(|| what.to_owned());
            self.violation = Some(format!("{:.3} s: {what}", sim::dice::seconds(self.now)));
        }
    }
}
