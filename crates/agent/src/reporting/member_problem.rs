//! Builds the text that describes this member's problem. A condition of the PostgresCluster shows the text.
//!
//! The text has up to five parts:
//! - why the readiness probe fails (K7);
//! - the reasons that the protocol gives for its decision;
//! - the error of an act that keeps failing;
//! - what keeps a shadow from receiving or replaying;
//! - the warnings that the catalogue counts as problems, such as a nearly full volume.
//!
//! Problems that end within seconds are left out. The text is not updated if only its numbers change, because
//! each update is a write to the API server (K19).

pub(super) mod awaited_voters;
pub(super) mod commit_stall;
pub(crate) mod rejected_connections;
pub(super) mod volume_fault;

use std::time::Duration;

use api::ProblemCode;
use api::health::Escalation;
use ha::wait_reasons::Awaited;
use ha::{Decision, Instant, Reason};

use crate::member::findings::Warnings;
use crate::reporting::http::Readiness;

const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The longest text that the schema of the PostgresCluster allows.
const MAX_CHARS: usize = 1000;

/// A member's problem: a code for programs, and a text for users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) code: ProblemCode,
    pub(crate) text: String,
}

/// Something that keeps failing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failure<'a> {
    pub(crate) code: ProblemCode,
    /// It fits into "… fails".
    pub(crate) what: &'static str,
    pub(crate) error: &'a str,
}

impl<'a> Failure<'a> {
    pub(crate) fn of_operation(what: &'static str, error: &'a str) -> Self {
        Self { code: ProblemCode::OperationFails, what, error }
    }

    pub(crate) fn of_postgres(error: &'a str) -> Self {
        Self { code: ProblemCode::PostgresExits, what: "PostgreSQL", error }
    }
}

/// The state of this member in one iteration of the main loop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Symptoms<'a> {
    pub(crate) readiness: &'a Readiness,
    pub(crate) decision: &'a Decision,
    /// Whether the running act creates the cluster's first data directory.
    pub(crate) is_initialising: bool,
    pub(crate) failing: Option<Failure<'a>>,
    /// The result of [`escalated_warnings`].
    pub(crate) warnings: &'a [(ProblemCode, &'a str)],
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

/// Selects the warnings that are part of the member's problem, the gravest first.
pub(super) fn escalated_warnings(warnings: &Warnings) -> Vec<(ProblemCode, &str)> {
    let mut escalated = Vec::new();
    for (reason, message) in warnings.by_level() {
        if let Escalation::Problem(code) = reason.escalation() {
            escalated.push((code, message));
        }
    }
    escalated.sort_by_key(|(code, _)| *code);
    escalated
}

fn describe(seen: Symptoms<'_>) -> Option<Problem> {
    let Symptoms { readiness, decision, failing, warnings, of_shadow, is_initialising: _ } = seen;
    let (mut parts, mut code) = (Vec::new(), None);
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
    if let Some(failure) = failing {
        code = Some(failure.code);
        parts.push(format!("{} fails: {}", failure.what, failure.error));
    }
    parts.extend(warnings.iter().map(|(_, message)| (*message).to_owned()));
    let code = code.or(warnings.first().map(|(code, _)| *code));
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
    use ha::Lsn;

    use super::*;
    use crate::fixtures::seconds;
    use crate::member::findings::SharedFindings;

    const START: &str = "starting as a standby";
    const INITIALISE: &str = "creating the data directory";
    const CLONE: &str = "cloning the leader";
    const FULL: &[(ProblemCode, &str)] = &[(ProblemCode::VolumeNearlyFull, "nearly full")];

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
            warnings: &[],
            of_shadow: None,
        }
    }

    fn observe_failure(
        problem: &mut LastingProblem,
        act: &'static str,
        error: &str,
        second: u64,
    ) -> Option<String> {
        let (ready, decision) = (Readiness::Ready, Decision::default());
        let symptoms =
            Symptoms { failing: Some(Failure::of_operation(act, error)), ..symptoms_of(&ready, &decision) };
        problem.observe(symptoms, seconds(second)).map(|it| it.text)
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
        let code = |readiness, failing: Option<Failure<'static>>| {
            describe(Symptoms { failing, warnings: FULL, ..symptoms_of(readiness, &decision) }).unwrap().code
        };
        assert_eq!(code(&Readiness::Ready, None), ProblemCode::VolumeNearlyFull);
        assert_eq!(code(&stopped, None), ProblemCode::NotReady);
        assert_eq!(
            code(&stopped, Some(Failure::of_operation(CLONE, "no disk"))),
            ProblemCode::OperationFails
        );
        assert_eq!(code(&stopped, Some(Failure::of_postgres("no disk"))), ProblemCode::PostgresExits);
    }

    #[test]
    fn only_some_warnings_are_a_problem() {
        use api::health::Reason::{CollationsDiffer, DurabilityLowered, VolumeNearlyFull};
        let (findings, ready, decision) = (SharedFindings::default(), Readiness::Ready, Decision::default());
        let add = |reason, message: &str| {
            findings.set(reason, Some(message.to_owned()));
            let found = findings.get();
            let warnings = escalated_warnings(&found.warnings);
            describe(Symptoms { warnings: &warnings, ..symptoms_of(&ready, &decision) })
        };
        let problem = |code, text: &str| Some(Problem { code, text: text.to_owned() });
        assert_eq!(add(DurabilityLowered, "lowered"), None);
        assert_eq!(add(CollationsDiffer, "differ"), problem(ProblemCode::CollationsDiffer, "differ"));
        assert_eq!(add(VolumeNearlyFull, "full"), problem(ProblemCode::VolumeNearlyFull, "full; differ"));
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
            let failing = Some(Failure::of_operation(START, "PostgreSQL does not start: no such library"));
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
        let failing = Symptoms {
            failing: Some(Failure::of_operation(INITIALISE, "no such locale")),
            ..symptoms_of(&readiness, &forming)
        };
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
        let full = Symptoms { warnings: FULL, ..symptoms_of(&ready, &decision) };
        problem.observe(full, seconds(21));
        assert_eq!(problem.observe(full, seconds(31)).unwrap().text, "nearly full");
    }
}
