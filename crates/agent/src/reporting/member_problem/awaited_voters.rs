//! Describes an election that waits without a limit, which only a returning member or a user can end.

use api::ProblemCode;
use ha::{Decision, MemberName, Reason};

use super::{MAX_CHARS, Problem};

pub(in crate::reporting) fn find(decision: &Decision) -> &[MemberName] {
    let awaited = decision.because.iter().find_map(|reason| match reason {
        Reason::AwaitsVoters { voters, is_limited: false } => Some(voters.as_slice()),
        _ => None,
    });
    awaited.unwrap_or_default()
}

/// Puts the wait in front of the `other` problem. A candidate may be ready, and then has no other.
pub(in crate::reporting) fn add_to(
    other: Option<Problem>,
    awaited: &[MemberName],
    candidate: &MemberName,
    namespace: &str,
) -> Option<Problem> {
    if awaited.is_empty() {
        return other;
    }
    let names: Vec<&str> = awaited.iter().map(|name| name.0.as_str()).collect();
    let wait = format!(
        "the election waits for {}, which may have commits that {candidate} lacks; bring that back with its volume, \
         or give those commits up with `kubectl matriarch promote {candidate} -n {namespace} --allow-data-loss`",
        names.join(" and ")
    );
    // The reasons for not being ready would repeat the wait.
    let other = other.filter(|other| other.code != ProblemCode::NotReady);
    let text = other.map_or_else(|| wait.clone(), |other| format!("{wait}; {}", other.text));
    Some(Problem { code: ProblemCode::ElectionWaits, text: text.chars().take(MAX_CHARS).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::id;

    #[test]
    fn only_a_wait_without_limit_names_the_member_and_the_command() {
        let problem = |is_limited| {
            let because = vec![Reason::AwaitsVoters { voters: vec![id(2).name], is_limited }];
            add_to(None, find(&Decision { because, ..Decision::default() }), &id(1).name, "shop")
        };
        assert_eq!(problem(true), None);
        let Problem { code, text } = problem(false).unwrap();
        assert_eq!(code, ProblemCode::ElectionWaits);
        assert!(text.contains("waits for pg-2,"), "{text}");
        assert!(text.contains("kubectl matriarch promote pg-1 -n shop --allow-data-loss"), "{text}");
    }
}
