//! Builds the text that describes this member's problem. A condition of the PostgresCluster shows the text.
//!
//! The text has up to six parts:
//! - why the readiness probe fails (K7);
//! - the reasons that the protocol gives for its decision;
//! - the error of an act that keeps failing;
//! - what keeps a shadow from receiving or replaying;
//! - the warning about a nearly full volume;
//! - the warning about collations with another version.
//!
//! Problems that end within seconds are left out. The text is not updated if only its numbers change, because
//! each update is a write to the API server (K19).

pub(super) mod awaited_voters;
pub(super) mod commit_stall;
pub(super) mod volume_fault;

use std::collections::BTreeMap;
use std::time::Duration;

use api::ProblemCode;
use ha::wait_reasons::Awaited;
use ha::{Decision, Instant, MemberName, Reason, View};

use crate::acts::act_slot::SlotAct;
use crate::acts::upkeep::inspect::rejects_connections;
use crate::peers::MemberNotes;
use crate::reporting::http::{Findings, Readiness};

const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The longest text that the schema of the PostgresCluster allows.
const MAX_CHARS: usize = 1000;

/// A member's problem: a code for programs, and a text for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) code: ProblemCode,
    pub(crate) text: String,
}

/// What keeps failing.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Failing {
    Act(SlotAct),
    Postgres,
    ProxyPort,
    /// A slice or a label cannot be written.
    Routes,
    /// The image has no programs for the data's major version.
    Image,
}

/// The state of this member in one iteration of the main loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Symptoms<'a> {
    pub(crate) readiness: &'a Readiness,
    pub(crate) decision: &'a Decision,
    /// Whether the running act creates the cluster's first data directory.
    pub(crate) is_initialising: bool,
    /// What keeps failing, and its error.
    pub(crate) failing: Option<(Failing, &'a str)>,
    /// The warning that the volume is nearly full.
    pub(crate) volume: Option<&'a str>,
    pub(crate) collations: Option<&'a str>,
    /// What keeps a shadow from receiving or replaying.
    pub(crate) of_shadow: Option<&'a Problem>,
}

#[derive(Debug, Default)]
pub(crate) struct LastingProblem {
    seen: Option<(Problem, Instant)>,
}

impl LastingProblem {
    pub(crate) fn observe(&mut self, seen: Symptoms<'_>, now: Instant) -> Option<Problem> {
        let Some(problem) = describe(seen).filter(|_| seen.failing.is_some() || !is_initialising(seen))
        else {
            self.seen = None;
            return None;
        };
        match &self.seen {
            Some((known, _)) if without_numbers(&known.text).eq(without_numbers(&problem.text)) => {}
            _ => self.seen = Some((problem, now)),
        }
        self.seen
            .as_ref()
            .filter(|(_, since)| now.since(*since) >= REPORTED_AFTER)
            .map(|(problem, _)| problem.clone())
    }
}

/// A standby may reject connections because the leader has an open transaction with more than 64 savepoints.
/// Only the leader can see such a transaction, so the leader names it in that standby's problem text (P29).
pub(crate) fn explain_rejected_connections(
    view: &View,
    found: &Findings,
    others: &mut BTreeMap<MemberName, MemberNotes>,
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

fn describe(seen: Symptoms<'_>) -> Option<Problem> {
    let Symptoms { readiness, decision, failing, volume, collations, of_shadow, is_initialising: _ } = seen;
    let (mut parts, mut code) = (Vec::new(), volume.map(|_| ProblemCode::VolumeNearlyFull));
    if let Readiness::NotReady { why } = readiness {
        code = Some(ProblemCode::NotReady);
        if failing.is_none() {
            parts.push(why.clone());
        }
        // While an act keeps failing, omit the reasons for waiting, because they change with each attempt.
        let reasons = decision.because.iter().filter(|reason| failing.is_none() || !reason.is_wait());
        parts.extend(reasons.filter_map(Reason::sentence));
    }
    if let Some(problem) = of_shadow.filter(|problem| !parts.contains(&problem.text)) {
        code = Some(problem.code);
        parts.push(problem.text.clone());
    }
    if let Some((failing, error)) = failing {
        let (kind, what) = match failing {
            Failing::Act(act) => (ProblemCode::OperationFails, act.activity()),
            Failing::Postgres => (ProblemCode::PostgresExits, "PostgreSQL"),
            Failing::Image => (ProblemCode::OperationFails, "starting PostgreSQL"),
            Failing::Routes => (ProblemCode::OperationFails, "writing to the API server"),
            Failing::ProxyPort => (ProblemCode::OperationFails, "serving the session proxy"),
        };
        code = Some(kind);
        parts.push(format!("{what} fails: {error}"));
    }
    parts.extend(volume.into_iter().chain(collations).map(str::to_owned));
    let code = code.or(collations.map(|_| ProblemCode::CollationsDiffer));
    Some(Problem { code: code?, text: parts.join("; ").chars().take(MAX_CHARS).collect() })
}

/// Whether the first primary is still being created, which is not a problem.
fn is_initialising(seen: Symptoms<'_>) -> bool {
    let is_about_to = |reason: &Reason| {
        matches!(reason, Reason::Initialising | Reason::Waiting { what: Awaited::LowerOrdinal })
    };
    seen.is_initialising || seen.decision.because.iter().any(is_about_to)
}

/// Returns the words of `text` without their digits. A number after the word "line" is kept, because users
/// need the current line number to fix a file.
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
    use ha::{Lsn, ServerActionKind};

    use super::*;
    use crate::fixtures::{self, seconds};

    const START: Failing = Failing::Act(SlotAct::Protocol(ServerActionKind::StartStandby));
    const INITIALISE: Failing = Failing::Act(SlotAct::Protocol(ServerActionKind::Initialise));
    const CLONE: Failing = Failing::Act(SlotAct::Protocol(ServerActionKind::Clone));

    fn not_ready(why: &str) -> Readiness {
        Readiness::NotReady { why: why.to_owned() }
    }

    fn removed(needs: u64) -> Decision {
        let because = vec![Reason::WalRemoved { needs: Lsn(needs), begins: Lsn(needs + 1) }];
        Decision { because, ..Decision::default() }
    }

    fn symptoms_of<'a>(readiness: &'a Readiness, decision: &'a Decision) -> Symptoms<'a> {
        Symptoms {
            readiness,
            decision,
            is_initialising: false,
            failing: None,
            volume: None,
            collations: None,
            of_shadow: None,
        }
    }

    fn observe_failure(
        problem: &mut LastingProblem,
        act: Failing,
        error: &str,
        second: u64,
    ) -> Option<String> {
        let (ready, decision) = (Readiness::Ready, Decision::default());
        let symptoms = Symptoms { failing: Some((act, error)), ..symptoms_of(&ready, &decision) };
        problem.observe(symptoms, seconds(second)).map(|it| it.text)
    }

    #[test]
    fn p29_the_leader_names_the_transaction_that_keeps_a_standby_closed() {
        let mut view = fixtures::view(fixtures::record(0, 1), fixtures::primary(ha::Gate::Open));
        let peer = |number, condition| {
            fixtures::peer(number, |said| {
                (said.condition, said.timeline) = (condition, Some(ha::Timeline(1)));
            })
        };
        view.peers = [peer(1, ha::Condition::Starting), peer(2, ha::Condition::Stopped)].into();
        let notes = MemberNotes { problem: Some("not ready".to_owned()), ..MemberNotes::default() };
        let mut others = view.peers.keys().map(|name| (name.clone(), notes.clone())).collect();
        let found = Findings { many_savepoints: vec!["process 42".to_owned()], ..Findings::default() };
        explain_rejected_connections(&view, &found, &mut others);
        let named = others.into_values().map(|notes| notes.problem.unwrap().ends_with("leader: process 42"));
        assert_eq!(named.collect::<Vec<_>>(), [true, false]);
    }

    #[test]
    fn a_wait_reason_is_reported_as_its_sentence() {
        let stopped = not_ready("PostgreSQL is stopped");
        for what in Awaited::ALL.iter().copied() {
            let waits = Decision { because: vec![Reason::Waiting { what }], ..Decision::default() };
            let text = describe(symptoms_of(&stopped, &waits)).unwrap().text;
            assert_eq!(text, format!("PostgreSQL is stopped; {}", what.sentence()));
        }
    }

    #[test]
    fn the_code_names_the_gravest_part_of_a_problem() {
        let (stopped, decision) = (not_ready("PostgreSQL is stopped"), Decision::default());
        let code = |readiness, failing: Option<Failing>| {
            let (failing, volume) = (failing.zip(Some("no disk")), Some("nearly full"));
            describe(Symptoms { failing, volume, ..symptoms_of(readiness, &decision) }).unwrap().code
        };
        assert_eq!(code(&Readiness::Ready, None), ProblemCode::VolumeNearlyFull);
        assert_eq!(code(&stopped, None), ProblemCode::NotReady);
        assert_eq!(code(&stopped, Some(CLONE)), ProblemCode::OperationFails);
        assert_eq!(code(&stopped, Some(Failing::Postgres)), ProblemCode::PostgresExits);
        let serving = Symptoms { collations: Some("differ"), ..symptoms_of(&Readiness::Ready, &decision) };
        assert_eq!(
            describe(serving),
            Some(Problem { code: ProblemCode::CollationsDiffer, text: "differ".to_owned() })
        );
    }

    #[test]
    fn only_lasting_problems_are_reported() {
        let mut problem = LastingProblem::default();
        let why = not_ready("does not follow the leader pg-0 yet");
        assert_eq!(problem.observe(symptoms_of(&why, &removed(1)), seconds(0)), None);
        assert_eq!(problem.observe(symptoms_of(&why, &removed(2)), seconds(9)), None);
        let text = problem.observe(symptoms_of(&why, &removed(3)), seconds(10)).expect("it has lasted").text;
        assert_eq!(
            text,
            "does not follow the leader pg-0 yet; the leader no longer has the WAL that this member needs, and no \
             archive delivers it, so it is cloned anew"
        );
        assert_eq!(problem.observe(symptoms_of(&Readiness::Ready, &Decision::default()), seconds(11)), None);
        assert_eq!(problem.observe(symptoms_of(&why, &removed(3)), seconds(12)), None, "it begins anew");
    }

    #[test]
    fn a_failing_act_is_reported_although_the_state_keeps_changing() {
        let mut problem = LastingProblem::default();
        let waits = |what| Decision { because: vec![Reason::Waiting { what }], ..Decision::default() };
        let states = [
            (not_ready("PostgreSQL is stopped"), waits(Awaited::Standbys)),
            (not_ready("PostgreSQL is starting or stopping"), waits(Awaited::Recovery)),
        ];
        let mut text = None;
        for second in 0..=10 {
            let (readiness, decision) = &states[second % 2];
            let failing = Some((START, "PostgreSQL does not start: no such library"));
            text = problem
                .observe(Symptoms { failing, ..symptoms_of(readiness, decision) }, seconds(second as u64))
                .map(|it| it.text);
        }
        assert_eq!(
            text.as_deref(),
            Some("starting as a standby fails: PostgreSQL does not start: no such library")
        );
    }

    #[test]
    fn a_first_primary_that_takes_long_is_no_problem() {
        let mut problem = LastingProblem::default();
        let readiness = not_ready("there is no data yet");
        let forming = Decision { because: vec![Reason::Initialising], ..Decision::default() };
        for second in 0..60 {
            assert_eq!(problem.observe(symptoms_of(&readiness, &forming), seconds(second)), None);
        }
        let failing =
            Symptoms { failing: Some((INITIALISE, "no such locale")), ..symptoms_of(&readiness, &forming) };
        problem.observe(failing, seconds(60));
        let text = problem.observe(failing, seconds(70)).map(|it| it.text);
        assert_eq!(text.as_deref(), Some("creating the data directory fails: no such locale"));
    }

    #[test]
    fn a_restore_that_makes_progress_is_no_problem() {
        let mut problem = LastingProblem::default();
        let readiness = not_ready("busy with restoring: 3.0 MiB");
        let with = "restoring: 3.0 MiB".to_owned();
        let busy = Decision { because: vec![Reason::PostgresBusy { with }], ..Decision::default() };
        let restoring = Symptoms { is_initialising: true, ..symptoms_of(&readiness, &busy) };
        for second in 0..60 {
            assert_eq!(problem.observe(restoring, seconds(second)), None);
        }
    }

    #[test]
    fn an_error_in_another_line_is_another_error() {
        let mut problem = LastingProblem::default();
        assert_eq!(observe_failure(&mut problem, INITIALISE, "line 3: no such type", 0), None);
        assert_eq!(observe_failure(&mut problem, INITIALISE, "line 12: no such type", 10), None);
    }

    #[test]
    fn the_text_is_not_updated_when_only_numbers_change() {
        let mut problem = LastingProblem::default();
        observe_failure(&mut problem, CLONE, "process 1 ended", 0);
        let text = observe_failure(&mut problem, CLONE, "process 2 ended", 20);
        assert_eq!(text.as_deref(), Some("cloning the leader fails: process 1 ended"));
        let (ready, decision) = (Readiness::Ready, Decision::default());
        let full = Symptoms { volume: Some("nearly full"), ..symptoms_of(&ready, &decision) };
        problem.observe(full, seconds(21));
        assert_eq!(problem.observe(full, seconds(31)).unwrap().text, "nearly full");
    }
}
