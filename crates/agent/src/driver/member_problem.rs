//! One sentence for people that says why this member does not serve. It becomes part of a condition of the
//! PostgresCluster.
//!
//! It joins the reason of the readiness probe (K7), the protocol's reasons, and the error of an act that fails.
//! Whatever ends within seconds is left out. The sentence stays as it was while only numbers in it change, because
//! each change is a write to the API server (K19).

use std::collections::BTreeMap;
use std::time::Duration;

use ha::wait_reasons::Awaited;
use ha::{Decision, Instant, MemberName, Reason, View};

use super::inspect::rejects_connections;
use crate::http::{Findings, Readiness};
use crate::peers::Notes;

/// How long a problem must last before it is reported.
const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// Maximum length in the resource's schema, in characters.
const MAX_LENGTH: usize = 1000;

/// What one turn of the main loop shows of this member.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Symptoms<'a> {
    pub(crate) readiness: &'a Readiness,
    pub(crate) decision: &'a Decision,
    /// An act that fails, and its error.
    pub(crate) failing: Option<(&'a str, &'a str)>,
    /// The warning that the volume is nearly full.
    pub(crate) volume: Option<&'a str>,
}

/// This member's problem, and when it began.
#[derive(Debug, Default)]
pub(crate) struct LastingProblem {
    seen: Option<(String, Instant)>,
}

impl LastingProblem {
    /// Takes the symptoms of this turn. Returns the problem once it has lasted for a while.
    pub(crate) fn observe(&mut self, seen: Symptoms<'_>, now: Instant) -> Option<String> {
        let text = describe(seen);
        let Some(text) = text.filter(|_| seen.failing.is_some() || !is_initialising(seen.decision)) else {
            self.seen = None;
            return None;
        };
        match &self.seen {
            Some((known, _)) if without_numbers(known).eq(without_numbers(&text)) => {}
            _ => self.seen = Some((text, now)),
        }
        self.seen
            .as_ref()
            .filter(|(_, since)| now.since(*since) >= REPORTED_AFTER)
            .map(|(text, _)| text.clone())
    }
}

/// Adds what only the leader sees: the transactions that keep standbys from accepting connections (P29).
pub(crate) fn explain_rejected_connections(
    view: &View,
    found: &Findings,
    others: &mut BTreeMap<MemberName, Notes>,
) {
    if found.many_savepoints.is_empty() {
        return;
    }
    for (name, _) in view.peers.iter().filter(|(_, peer)| rejects_connections(&peer.announcement)) {
        if let Some(problem) = others.get_mut(name).and_then(|notes| notes.problem.as_mut()) {
            *problem = format!(
                "{problem}; it does so until a transaction with more than 64 savepoints ends on the leader: {}",
                found.many_savepoints.join(", ")
            );
        }
    }
}

fn describe(seen: Symptoms<'_>) -> Option<String> {
    let Symptoms { readiness, decision, failing, volume } = seen;
    let mut parts = Vec::new();
    if let Readiness::NotReady { why } = readiness {
        let waits = |reason: &&Reason| matches!(reason, Reason::Waiting { .. });
        if failing.is_none() {
            parts.push(why.clone());
        }
        // Leave out the reasons for waiting while an act keeps failing, because they change with each attempt.
        let reasons = decision.because.iter().filter(|reason| failing.is_none() || !waits(reason));
        parts.extend(reasons.filter_map(explain_reason));
    }
    if let Some((act, error)) = failing {
        parts.push(format!("{act} fails: {error}"));
    }
    parts.extend(volume.map(str::to_owned));
    (!parts.is_empty()).then(|| parts.join("; ").chars().take(MAX_LENGTH).collect())
}

/// The first primary is being made, and nothing is wrong yet.
fn is_initialising(decision: &Decision) -> bool {
    let forms = |reason: &Reason| match reason {
        Reason::Initialising | Reason::Waiting { what: Awaited::LowerOrdinal } => true,
        Reason::PostgresBusy { with } => with == "initialise",
        _ => false,
    };
    decision.because.iter().any(forms)
}

/// Explains a reason to users, if it says more than that the member is not ready.
fn explain_reason(reason: &Reason) -> Option<String> {
    let text = match reason {
        Reason::WalRemoved { .. } => {
            "the leader no longer has the WAL that this member needs, so it is cloned anew"
        }
        Reason::RewindFails { .. } => "rewinding its data failed repeatedly, so it is cloned anew",
        Reason::Diverged { .. } => "its log has diverged from the leader's",
        Reason::ForceWaits { .. } => "a forced promotion waits for a safe election first",
        Reason::RecordTampered { why } => return Some(format!("the record (Lease) is not usable: {why}")),
        Reason::Waiting { what: Awaited::Recovery } => "PostgreSQL replays WAL",
        Reason::Waiting { what: Awaited::HumanForLostData } => {
            "its data directory is gone, although the record relies on it; bring its volume back, or see docs/failover.md#several-at-once"
        }
        Reason::Waiting { what: Awaited::HumanForHalfRewound } => {
            "it is the recorded leader, and its half-rewound data cannot be started; see docs/failover.md#several-at-once"
        }
        Reason::Waiting { what: Awaited::Acknowledgers } => {
            "too few standbys acknowledge its writes; bring them back, or set spec.durability.whenShort to continue"
        }
        Reason::Waiting { what } => {
            let what = serde_json::to_value(what).ok()?;
            return Some(format!("it waits for {}", what.as_str()?));
        }
        _ => return None,
    };
    Some(text.to_owned())
}

/// The words of a text without their digits. Line numbers stay, because the user needs them to correct a file.
fn without_numbers(text: &str) -> impl Iterator<Item = String> {
    let mut is_line = false;
    text.split(' ').map(move |word| {
        if std::mem::replace(&mut is_line, word == "line") {
            return word.to_owned();
        }
        word.chars().filter(|letter| !letter.is_ascii_digit()).collect()
    })
}

#[cfg(test)]
mod tests {
    use ha::Lsn;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    fn not_ready(why: &str) -> Readiness {
        Readiness::NotReady { why: why.to_owned() }
    }

    fn removed(needs: u64) -> Decision {
        let because = vec![Reason::WalRemoved { needs: Lsn(needs), begins: Lsn(needs + 1) }];
        Decision { because, ..Decision::default() }
    }

    fn symptoms_of<'a>(readiness: &'a Readiness, decision: &'a Decision) -> Symptoms<'a> {
        Symptoms { readiness, decision, failing: None, volume: None }
    }

    #[test]
    fn p29_the_leader_names_the_transaction_that_keeps_a_standby_closed() {
        use super::super::fixtures;
        let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(ha::Gate::Open));
        let peer = |number, condition| {
            fixtures::peer(number, |said| {
                (said.condition, said.timeline) = (condition, Some(ha::Timeline(1)));
            })
        };
        view.peers = [peer(1, ha::Condition::Starting), peer(2, ha::Condition::Stopped)].into();
        let notes = Notes { problem: Some("not ready".to_owned()), ..Notes::default() };
        let mut others = view.peers.keys().map(|name| (name.clone(), notes.clone())).collect();
        let found = Findings { many_savepoints: vec!["process 42".to_owned()], ..Findings::default() };
        explain_rejected_connections(&view, &found, &mut others);
        let named = others.into_values().map(|notes| notes.problem.unwrap().ends_with("leader: process 42"));
        assert_eq!(named.collect::<Vec<_>>(), [true, false]);
    }

    #[test]
    fn what_lasts_is_told_once_and_what_ends_soon_never() {
        let mut problem = LastingProblem::default();
        let why = not_ready("does not follow the leader pg-0 yet");
        assert_eq!(problem.observe(symptoms_of(&why, &removed(1)), at(0)), None);
        assert_eq!(problem.observe(symptoms_of(&why, &removed(2)), at(9)), None);
        let told = problem.observe(symptoms_of(&why, &removed(3)), at(10)).expect("it has lasted");
        assert_eq!(
            told,
            "does not follow the leader pg-0 yet; the leader no longer has the WAL that this member needs, so it is \
             cloned anew"
        );
        assert_eq!(problem.observe(symptoms_of(&Readiness::Ready, &Decision::default()), at(11)), None);
        assert_eq!(problem.observe(symptoms_of(&why, &removed(3)), at(12)), None, "it begins anew");
    }

    #[test]
    fn an_act_that_fails_is_told_though_the_state_changes_with_each_attempt() {
        let mut problem = LastingProblem::default();
        let waits = |what| Decision { because: vec![Reason::Waiting { what }], ..Decision::default() };
        let states = [
            (not_ready("PostgreSQL is stopped"), waits(Awaited::Standbys)),
            (not_ready("PostgreSQL is starting or stopping"), waits(Awaited::Recovery)),
        ];
        let mut told = None;
        for second in 0..=10 {
            let (readiness, decision) = &states[second % 2];
            let failing = Some(("start-standby", "PostgreSQL does not start: no such library"));
            told =
                problem.observe(Symptoms { failing, ..symptoms_of(readiness, decision) }, at(second as u64));
        }
        assert_eq!(told.as_deref(), Some("start-standby fails: PostgreSQL does not start: no such library"));
    }

    #[test]
    fn a_first_primary_that_takes_long_is_no_problem() {
        let mut problem = LastingProblem::default();
        let readiness = not_ready("there is no data yet");
        let forming = Decision { because: vec![Reason::Initialising], ..Decision::default() };
        for second in 0..60 {
            assert_eq!(problem.observe(symptoms_of(&readiness, &forming), at(second)), None);
        }
        let failing = Some(("initialise", "no such locale"));
        problem.observe(Symptoms { failing, ..symptoms_of(&readiness, &forming) }, at(60));
        let told = problem.observe(Symptoms { failing, ..symptoms_of(&readiness, &forming) }, at(70));
        assert_eq!(told.as_deref(), Some("initialise fails: no such locale"));
    }

    #[test]
    fn an_error_in_another_line_is_another_error() {
        let (mut problem, ready) = (LastingProblem::default(), Readiness::Ready);
        let decision = Decision::default();
        for (now, error) in [(0, "line 3: no such type"), (10, "line 12: no such type")] {
            assert_eq!(
                problem.observe(
                    Symptoms { failing: Some(("initialise", error)), ..symptoms_of(&ready, &decision) },
                    at(now)
                ),
                None
            );
        }
    }

    #[test]
    fn a_text_in_which_only_numbers_move_stays_as_it_was() {
        let (mut problem, ready) = (LastingProblem::default(), Readiness::Ready);
        let fails = |process: u32| format!("process {process} ended");
        let decision = Decision::default();
        let (first, second) = (fails(1), fails(2));
        problem
            .observe(Symptoms { failing: Some(("clone", &first)), ..symptoms_of(&ready, &decision) }, at(0));
        let told = problem.observe(
            Symptoms { failing: Some(("clone", &second)), ..symptoms_of(&ready, &decision) },
            at(20),
        );
        assert_eq!(told.as_deref(), Some("clone fails: process 1 ended"));
        problem.observe(Symptoms { volume: Some("nearly full"), ..symptoms_of(&ready, &decision) }, at(21));
        let told = problem
            .observe(Symptoms { volume: Some("nearly full"), ..symptoms_of(&ready, &decision) }, at(31));
        assert_eq!(told.as_deref(), Some("nearly full"));
    }
}
