//! The condition `AgentOutdated`, which says how members get the current agent.

use api::{
    AgentRevision, PostgresCluster,
    conditions::{reasons, types},
    names,
};
use kube::ResourceExt as _;
use kubernetes::conditions::WantedCondition;

use super::inputs::StatusInputs;
use crate::validate::hold::Hold;

/// This condition exists only while a member may run an earlier revision.
pub(super) fn agent_outdated(inputs: &StatusInputs<'_>) -> Option<WantedCondition> {
    let outdated =
        |reason, message: String| WantedCondition::new(types::AGENT_OUTDATED, true, reason, message);
    if let Some(hold) = &inputs.hold {
        return Some(outdated(reasons::AGENT_TOO_OLD, describe_hold(hold)));
    }
    let choices = inputs.choices.as_ref().filter(|it| it.oldest_agent() < AgentRevision::CURRENT)?;
    let (oldest, current) = (choices.oldest_agent(), AgentRevision::CURRENT);
    let next = if choices.own_agent_revision.unwrap_or(choices.agent_revision) >= current {
        "this ends when all members are ready with the new agent".to_owned()
    } else if choices.own_agent_revision.is_some() {
        how_to_update_own_image()
    } else {
        how_to_replace(&inputs.observed.cluster)
    };
    let message = format!("members have an agent of revision {oldest}, the operator's has {current}; {next}");
    Some(outdated(reasons::OLDER_REVISION, message))
}

pub(super) fn describe_hold(hold: &Hold) -> String {
    let next = match hold.unfinished {
        _ if hold.choices.own_agent_revision.is_some_and(|it| !it.is_supported()) => {
            format!("set `instances: 0`, {}, and start the cluster", how_to_update_own_image())
        }
        Some(operation) => format!(
            "`instances: 0` waits for the end of the {operation}; if that does not come, finish it and restart the \
             members under the operator's last release"
        ),
        None => {
            "set `instances: 0`, wait for the phase Stopped, and set it back, which gives them the current \
                 agent; to avoid that pause, restart them under the operator's last release instead"
                .to_owned()
        }
    };
    format!(
        "members have an agent of revision {}, and this operator needs {} or later, so it changes nothing but \
         certificates and the size of volumes; {next}",
        hold.choices.oldest_agent(),
        AgentRevision::PREVIOUS
    )
}

fn how_to_update_own_image() -> String {
    format!(
        "update the agent's image in spec.podTemplate, and write its revision into the annotation {}",
        names::labels::AGENT_REVISION
    )
}

fn how_to_replace(cluster: &PostgresCluster) -> String {
    format!(
        "replace the members: kubectl annotate postgrescluster {} -n {} {}=\"$(date -u +%FT%TZ)\" \
         --overwrite",
        cluster.name_any(),
        cluster.namespace().unwrap_or_default(),
        names::labels::RESTARTED_AT
    )
}
