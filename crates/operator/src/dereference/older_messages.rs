//! Interprets the messages of released versions, which have no code beside them.
//!
//! This is the only place that depends on the wording of our own messages. It also serves a new member whose
//! leader has an older agent, because that leader copies the member's message into the status without its code.

use api::{MemberStatus, ProblemCode, RefusalCode};
use ha::{Awaited, ServerActionKind};

/// The actions whose names in the log, which older agents put into their problems, mean nothing to users.
const OBSCURE_ACTIONS: [ServerActionKind; 3] =
    [ServerActionKind::Seal, ServerActionKind::SetNames, ServerActionKind::OpenGate];

/// Why a member refuses a part of `spec.postgres`, and which part.
pub(crate) fn refusal(member: &MemberStatus) -> Option<(RefusalCode, &str)> {
    let why = member.parameters_refused.as_deref()?;
    Some((member.parameters_refused_code.unwrap_or_else(|| guess_refusal_code(why)), why))
}

/// The message contains `spec.postgres.hba` if the agent refused a line, and `pg_hba.conf` if PostgreSQL did.
fn guess_refusal_code(why: &str) -> RefusalCode {
    let names_line = why.contains("spec.postgres.hba[");
    if names_line && why.contains(" Secret ") {
        RefusalCode::HbaSecret
    } else if names_line || why.contains("pg_hba.conf") {
        RefusalCode::Hba
    } else {
        RefusalCode::Parameters
    }
}

/// A member's problem, with sentences for users in place of an older agent's raw wait reasons.
pub(crate) fn problem(member: &MemberStatus) -> Option<String> {
    let text = member.problem.as_ref()?;
    Some(match member.problem_code {
        Some(_) => text.clone(),
        None => text.split("; ").map(reword).collect::<Vec<_>>().join("; "),
    })
}

/// Whether a member reports a failure that repeats. Up to revision 4, an image without the right programs has no
/// such code.
pub(super) fn keeps_failing(member: &MemberStatus) -> bool {
    matches!(member.problem_code, Some(ProblemCode::OperationFails | ProblemCode::PostgresExits))
        || member.problem.as_ref().is_some_and(|text| text.contains(": correct spec.image"))
}

fn reword(part: &str) -> String {
    let awaited = part.strip_prefix("it waits for ");
    if let Some(what) = Awaited::ALL.iter().find(|what| Some(what.code()) == awaited) {
        return what.sentence().to_owned();
    }
    let failure = part.split_once(" fails: ").and_then(|(name, error)| {
        let action = OBSCURE_ACTIONS.iter().find(|action| action.name() == name)?;
        Some(format!("{} fails: {error}", action.activity()))
    });
    failure.unwrap_or_else(|| part.to_owned())
}

/// Whether an older operator rolled a template back because a pod was merely waiting for a node.
pub(super) fn waited_for_a_node(rollback_reason: &str) -> bool {
    rollback_reason.contains(": Unschedulable: ")
}
