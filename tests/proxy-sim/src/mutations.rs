//! Shows that each rule of a session matters, and that the simulator notices when it is broken.

use std::ops::Range;

use anyhow::{Context, Result};
use session::{Rule, Rules};
use strum::VariantArray as _;

use crate::explore::{Coverage, Plan, Violation};
use crate::workload::FIRST_POOLED_SEED;

pub const RULES: &[Rule] = Rule::VARIANTS;

pub fn without(name: &str) -> Result<Rules> {
    let rule = RULES.iter().find(|rule| format!("{rule:?}") == name);
    Ok(Rules::default().without(*rule.with_context(|| format!("the rules are {RULES:?}"))?))
}

/// A seed that is tried first, for the rules that few workloads need. It only saves time.
fn promising_seed(rule: Rule) -> Option<u64> {
    match rule {
        Rule::ReadOnlyAgain | Rule::WarningIsNoSuccess => Some(15),
        Rule::UnrepeatedReadIsUnknown | Rule::LateFindingStopsRepeat | Rule::ScanAfterGuardedCommit => {
            Some(3)
        }
        Rule::NoIdAwaitsEndOfRun => Some(23),
        Rule::WritingReadIsWrite => Some(34),
        Rule::UnknownStateEnds => Some(10),
        Rule::RestoreRole => Some(38),
        Rule::ReadBack => Some(20),
        Rule::FunctionsDirty | Rule::LimitClientBytes => Some(18),
        Rule::RestartFollowsTicket => Some(141),
        Rule::HoldingEnds => Some(13),
        Rule::LateFindingDirties
        | Rule::ScanNewRun
        | Rule::SuspendOnlyReads
        | Rule::GuardCommitOfReads
        | Rule::GuardedCommitIsNoSuccess => Some(6),
        Rule::LostCommitsEnd => Some(7),
        Rule::EarlyTicketEndsWithBlock => Some(8),
        Rule::RefusedCommitEndsBlock => Some(12),
        Rule::NothingInsideMessage => Some(65),
        Rule::NotAgainWithDblink => Some(112),
        Rule::NothingBehindCommit => Some(14),
        Rule::HistoryReachesTicket => Some(294),
        Rule::IdBeforePromotion => Some(35),
        Rule::WriteWithoutIdIsUnknown | Rule::RememberBlockWrites => Some(9),
        Rule::ResetPooled => Some(FIRST_POOLED_SEED + 2),
        Rule::KeepPinned => Some(FIRST_POOLED_SEED + 3),
        Rule::ScanBeforeResume => Some(FIRST_POOLED_SEED + 13),
        Rule::HideUnnamed => Some(FIRST_POOLED_SEED + 5),
        _ => None,
    }
}

/// The seeds to try if the promising one finds nothing, as after a change of the workloads.
fn fallback_seeds(rule: Rule, seeds: Range<u64>) -> Range<u64> {
    match rule {
        Rule::ResetPooled | Rule::KeepPinned | Rule::HideUnnamed if seeds.start < FIRST_POOLED_SEED => {
            seeds.start + FIRST_POOLED_SEED..seeds.end.saturating_add(FIRST_POOLED_SEED)
        }
        // Only one workload in a hundred or more needs these, so the usual number could miss them by chance.
        Rule::HistoryReachesTicket | Rule::IdBeforePromotion | Rule::NotAgainWithDblink => {
            let count = seeds.end.saturating_sub(seeds.start);
            seeds.start..seeds.start.saturating_add(count.saturating_mul(20))
        }
        _ => seeds,
    }
}

/// The first violation without `rule`, in a case that has none with it.
pub fn find_violation(rule: Rule, seeds: Range<u64>) -> Option<Violation> {
    promising_seed(rule).into_iter().chain(fallback_seeds(rule, seeds)).find_map(|seed| {
        let plan = Plan::new(seed, Coverage::EveryMessage, Rules::default().without(rule));
        let violation = plan.run(|_| {}).err()?;
        let mut case = plan.case(violation.case);
        case.rules = Rules::default();
        case.run().is_ok().then_some(violation)
    })
}
