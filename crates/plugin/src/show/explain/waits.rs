//! Explains why nobody accepts writes although enough members answer for an election.

use ha::{Awaited, Reason};

use crate::agent::Agents;

pub(super) fn describe(agents: &Agents, namespace: &str) -> Option<String> {
    let mut all =
        agents.reports.iter().flat_map(|(member, it)| it.reasons.iter().map(move |why| (member, why)));
    all.find_map(|(member, reason)| match reason {
        Reason::Waiting { what: Awaited::Acknowledgers } => Some(format!(
            "{member} leads, and accepts writes once enough standbys have a copy of its data. If you cannot wait, set spec.durability.whenShort to continue, which lets it commit on one volume."
        )),
        Reason::AwaitsVoters { voters, is_limited } => {
            let names = voters.iter().map(|name| name.0.as_str()).collect::<Vec<_>>().join(" and ");
            let next = if *is_limited {
                "It does so for at most a few minutes, because whenShort is continue.".to_owned()
            } else {
                format!(
                    "Bring that back with its volume. If that is impossible, `kubectl matriarch promote {member} -n {namespace} --allow-data-loss` gives those commits up."
                )
            };
            Some(format!(
                "No member accepts writes. The election waits for {names}, which may have commits that {member} lacks. {next}"
            ))
        }
        _ => None,
    })
}
