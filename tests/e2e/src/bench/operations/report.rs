//! The lines of the result file, and the tables that are made from them alone.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Arguments;
use super::catalog::{self, CREATE_ONE, Operation, Surcharge, Target};
use super::data::Size;
use super::timeline::Timeline;
use crate::bench::line;
use crate::bench::machine::Machine;
use crate::bench::peer::Peer;

const HEADER: &str = "| operation | repetitions | median s | gaps above 1 s | peer: its median, our ratio | target \
    | large/small |\n|---|---|---|---|---|---|---|";

/// Repetitions are comparable only if these are equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Conditions {
    /// The checkout's commit, also in the lines of its peers.
    pub(super) commit: String,
    pub(super) profile: String,
    pub(super) size: Size,
    pub(super) seed: u32,
    pub(super) round_trip_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct OperationLine {
    pub(super) operation: String,
    /// Whose round it was.
    pub(super) peer: String,
    #[serde(flatten)]
    pub(super) conditions: Conditions,
    pub(super) at: Timestamp,
    pub(super) machine: Machine,
    /// `None` after a failure.
    pub(super) ms: Option<u64>,
    pub(super) failure: Option<String>,
    pub(super) steps: Timeline,
}

impl OperationLine {
    pub(super) fn is_of(&self, operation: Operation, peer: &str) -> bool {
        self.operation == operation.name && self.peer == peer
    }

    /// The result, and below it all steps or those around gaps.
    pub(super) fn describe(&self, with_all_steps: bool) -> String {
        let failure = || format!("FAILED: {}", self.failure.as_deref().unwrap_or_default());
        let result = self.ms.map_or_else(failure, |ms| format!("{} s", seconds(ms)));
        format!("{} of {}: {result}\n{}", self.operation, self.peer, self.steps.render(with_all_steps))
    }
}

/// Reports the last build in the file.
pub(crate) fn print_report(arguments: &Arguments) -> Result<()> {
    print_build(arguments, None)
}

/// Prints a table for each size that was measured with the build of `conditions`.
pub(super) fn print_build(arguments: &Arguments, conditions: Option<&Conditions>) -> Result<()> {
    let lines: Vec<OperationLine> = line::read_and_warn(&arguments.out)?;
    let Some(conditions) = conditions.or_else(|| Some(&lines.last()?.conditions)) else {
        println!("{} has no results", arguments.out.display());
        return Ok(());
    };
    let [small, large] = [Size::Small, Size::Large].map(|size| Results::of_size(&lines, conditions, size));
    let operations = catalog::named(&arguments.only);
    for (results, smaller) in [(&small, None), (&large, Some(&small))] {
        let Some(first) = results.0.first() else { continue };
        let Conditions { commit, profile, size, seed, .. } = &first.conditions;
        println!("\n## {size:?} input, seed {seed}: {commit} {profile}\n\n{HEADER}");
        for row in operations.iter().filter_map(|operation| results.row(*operation, smaller)) {
            println!("{row}");
        }
        println!();
        for failed in &results.0 {
            if let Some(failure) = &failed.failure {
                println!("{} of {} FAILED at {:.0}: {failure}", failed.operation, failed.peer, failed.at);
            }
        }
        if arguments.table && arguments.steps {
            for median in operations.iter().filter_map(|operation| results.median_line(*operation, ours())) {
                println!("{}", median.describe(true));
            }
        }
    }
    Ok(())
}

fn ours() -> &'static str {
    static CHECKOUT: Peer = Peer::Checkout;
    CHECKOUT.name()
}

/// Lines with equal conditions.
struct Results<'a>(Vec<&'a OperationLine>);

impl<'a> Results<'a> {
    /// For another size than that of `conditions`, takes the seed that was last used with it.
    fn of_size(lines: &'a [OperationLine], conditions: &Conditions, size: Size) -> Self {
        let with_seed = |seed| Conditions { size, seed, ..conditions.clone() };
        let last = lines.iter().rfind(|line| line.conditions == with_seed(line.conditions.seed));
        let last = last.filter(|_| size != conditions.size);
        let wanted = with_seed(last.map_or(conditions.seed, |line| line.conditions.seed));
        Self(lines.iter().filter(|line| line.conditions == wanted).collect())
    }

    /// The successful repetitions, quickest first.
    fn sorted(&self, operation: Operation, peer: &str) -> Vec<&'a OperationLine> {
        let mut lines = self.0.clone();
        lines.retain(|line| line.is_of(operation, peer) && line.ms.is_some());
        lines.sort_by_key(|line| line.ms);
        lines
    }

    fn median_line(&self, operation: Operation, peer: &str) -> Option<&'a OperationLine> {
        let lines = self.sorted(operation, peer);
        lines.get(lines.len().checked_sub(1)? / 2).copied()
    }

    fn median(&self, operation: Operation, peer: &str) -> Option<u64> {
        self.median_line(operation, peer)?.ms
    }

    /// The median of each earlier commit.
    fn of_commits(&self, operation: Operation) -> Vec<(&'a str, u64)> {
        let mut peers: BTreeSet<&'a str> = self.0.iter().copied().map(|line| line.peer.as_str()).collect();
        peers.remove(ours());
        peers.into_iter().filter_map(|peer| Some((peer, self.median(operation, peer)?))).collect()
    }

    /// The most milliseconds that meet the target. `None` if there is no such limit, or it was not measured.
    fn limit(&self, operation: Operation) -> Option<u64> {
        match operation.target {
            Target::Unset | Target::NoIdleGap => None,
            Target::OneSecond => Some(1000),
            Target::TwoThirdsOfPeer => self.of_commits(operation).iter().map(|(_, ms)| ms * 2 / 3).min(),
            Target::OfManualWork { by_hand, percent, plus } => {
                let surcharge = match plus {
                    Surcharge::Seconds(count) => count * 1000,
                    Surcharge::Creation => self.median(CREATE_ONE, ours())?,
                };
                Some(self.median(*by_hand, ours())? * percent / 100 + surcharge)
            }
        }
    }

    /// `None` if the checkout has no result.
    fn row(&self, operation: Operation, smaller: Option<&Self>) -> Option<String> {
        let (lines, median) = (self.sorted(operation, ours()), self.median_line(operation, ours())?);
        let (ms, least, most) = (median.ms?, lines.first()?.ms?, lines.last()?.ms?);
        let time = format!("{} ({} to {})", seconds(ms), seconds(least), seconds(most));
        let gaps: Vec<String> = median.steps.gaps().into_iter().map(seconds).collect();
        let mut peers = self.of_commits(operation);
        if let Target::OfManualWork { by_hand, .. } = operation.target {
            peers.extend(self.median(*by_hand, ours()).map(|theirs| ("by hand", theirs)));
        }
        let compare =
            |(peer, theirs): (&str, u64)| format!("{peer}: {} s, {}", seconds(theirs), ratio(ms, theirs));
        let peers: Vec<String> = peers.into_iter().map(compare).collect();
        let target = match (self.limit(operation), operation.target) {
            (Some(limit), _) => {
                format!("{} s: {}", seconds(limit), if ms <= limit { "met" } else { "MISSED" })
            }
            (None, Target::Unset) => String::new(),
            (None, Target::NoIdleGap) => "no idle gap".to_owned(),
            (None, _) => "needs the peer".to_owned(),
        };
        let growth =
            smaller.and_then(|it| it.median(operation, ours())).map_or_default(|small| ratio(ms, small));
        let (name, count, gaps, peers) = (operation.name, lines.len(), gaps.join(", "), peers.join("; "));
        Some(format!("| {name} | {count} | {time} | {gaps} | {peers} | {target} | {growth} |"))
    }
}

fn seconds(ms: u64) -> String {
    format!("{:.2}", Duration::from_millis(ms).as_secs_f64())
}

fn ratio(ms: u64, other_ms: u64) -> String {
    format!("{:.2}", Duration::from_millis(ms).div_duration_f64(Duration::from_millis(other_ms)))
}

#[cfg(test)]
mod tests {
    use super::super::catalog::{IN_PLACE, RESTORE_BY_HAND};
    use super::*;

    fn result(operation: Operation, peer: &str, size: Size, seed: u32, ms: Option<u64>) -> OperationLine {
        let (commit, profile) = ("abc".to_owned(), "release".to_owned());
        let written = OperationLine {
            operation: operation.name.to_owned(),
            peer: peer.to_owned(),
            conditions: Conditions { commit, profile, size, seed, round_trip_ms: None },
            at: Timestamp::UNIX_EPOCH,
            machine: Machine::default(),
            ms,
            failure: None,
            steps: Timeline::default(),
        };
        serde_json::from_str(&serde_json::to_string(&written).unwrap()).unwrap()
    }

    #[test]
    fn a_row_compares_medians_of_one_seed_and_leaves_failures_out() {
        let large = |operation, peer: &str, ms| result(operation, peer, Size::Large, 2, ms);
        let lines = [
            result(IN_PLACE, ours(), Size::Small, 1, Some(4000)),
            result(IN_PLACE, ours(), Size::Large, 1, Some(99_000)),
            large(IN_PLACE, ours(), Some(30_000)),
            large(IN_PLACE, ours(), None),
            large(IN_PLACE, ours(), Some(10_000)),
            large(IN_PLACE, ours(), Some(20_000)),
            large(IN_PLACE, "7c5386fe", Some(40_000)),
            large(RESTORE_BY_HAND, ours(), Some(10_000)),
            large(CREATE_ONE, ours(), Some(7000)),
        ];
        let of_size = |size| Results::of_size(&lines, &lines[2].conditions, size);
        assert_eq!(
            of_size(Size::Large).row(IN_PLACE, Some(&of_size(Size::Small))).unwrap(),
            "| in-place | 3 | 20.00 (10.00 to 30.00) |  | 7c5386fe: 40.00 s, 0.50; by hand: 10.00 s, 2.00 \
             | 19.00 s: MISSED | 5.00 |"
        );
    }
}
