//! Reports what the members' agent is too old for, according to the table in [`api::agent_revision`].

use api::{
    AgentRevision, OlderMembers, PostgresCluster,
    conditions::{reasons, types},
    names,
};
use kube::ResourceExt as _;
use kubernetes::conditions::WantedCondition;

use crate::dereference::choices::Choices;

/// This condition exists only while a member may run an agent that lacks a capability.
pub(super) fn agent_outdated(cluster: &PostgresCluster, choices: &Choices) -> Option<WantedCondition> {
    let (oldest, current) = (choices.oldest_agent(), AgentRevision::CURRENT);
    oldest.lacking().next()?;
    let mut message = format!("members have an agent of revision {oldest}, the operator's has {current}");
    let lacking = oldest.lacking().filter(|row| row.older_members != OlderMembers::Unaffected);
    let lacking: Vec<&str> = lacking.map(|row| row.description).collect();
    if !lacking.is_empty() {
        message = format!("{message}; the older agent cannot yet {}", lacking.join(", "));
    }
    let ignored: Vec<&str> = oldest.ignored_fields(&cluster.spec).into_iter().map(|(it, _)| it).collect();
    if !ignored.is_empty() {
        message = format!("{message}; so the members ignore {}", ignored.join(", "));
    }
    let next = if choices.agent_revision >= current {
        "this ends when all members are ready with the new agent".to_owned()
    } else {
        how_to_replace(cluster)
    };
    let reason = if ignored.is_empty() { reasons::OLDER_REVISION } else { reasons::AGENT_TOO_OLD };
    Some(WantedCondition::new(types::AGENT_OUTDATED, true, reason, format!("{message}; {next}")))
}

/// The message for `SpecValid`, if the spec sets a field that has no effect until a user replaces the members.
pub(super) fn find_ignored(cluster: &PostgresCluster, choices: &Choices) -> Option<String> {
    let ignored = choices.agent_revision.ignored_fields(&cluster.spec).into_iter();
    let reported = ignored.filter(|(_, policy)| *policy == OlderMembers::Reported);
    let fields: Vec<&str> = reported.map(|(field, _)| field).collect();
    (!fields.is_empty()).then(|| {
        format!(
            "not in effect, because the members' agent is older than the field: {}; {}",
            fields.join(", "),
            how_to_replace(cluster)
        )
    })
}

pub(super) fn how_to_replace(cluster: &PostgresCluster) -> String {
    format!(
        "replace the members: kubectl annotate postgrescluster {} -n {} {}=\"$(date -u +%FT%TZ)\" \
         --overwrite",
        cluster.name_any(),
        cluster.namespace().unwrap_or_default(),
        names::labels::RESTARTED_AT
    )
}
