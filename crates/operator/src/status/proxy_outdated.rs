//! The condition `ProxyOutdated`. It only informs: nothing is replaced or restarted because of it.

use api::{
    AgentRevision, Capability, PostgresCluster, ProxyRevisions,
    conditions::{reasons, types},
    names,
};
use kube::ResourceExt as _;
use kubernetes::conditions::WantedCondition;

use super::{agent_revision::how_to_replace, inputs::StatusInputs};
use crate::dereference::{ObservedCluster, choices::Choices};

const SAFE: AgentRevision = AgentRevision::OLDEST_SAFE_PROXY;

/// This condition exists only while the members serve proxies.
pub(super) fn proxy_outdated(inputs: &StatusInputs<'_>) -> Option<WantedCondition> {
    let ObservedCluster { cluster, objects, .. } = inputs.observed;
    let may_run = objects.proxy.as_ref()?.may_run();
    if inputs.is_stopped() || cluster.spec.proxy.is_none() && !may_run {
        return None;
    }
    let (choices, status) = (inputs.choices.as_ref(), cluster.status.as_ref());
    let report = status.and_then(|status| status.proxies.as_ref());
    let reported = report.and_then(|report| report.oldest);
    // An older leader reports nothing, but the Deployment runs the image of the oldest agent.
    let agent = choices.map(Choices::oldest_agent).or_else(|| Some(status?.pinned.as_ref()?.oldest_agent));
    let deployed = reported.or(agent.filter(|agent| may_run && agent.supports(Capability::Proxy)));

    let mut remedies = Vec::new();
    if deployed.is_some_and(|revision| revision < SAFE) {
        remedies.push(deployment_remedy(cluster, choices));
    }
    if report.map_or(!remedies.is_empty(), |it| it.oldest_sidecar.is_some_and(|revision| revision < SAFE)) {
        remedies.push(sidecar_remedy(report, choices));
    }
    Some(if !remedies.is_empty() {
        let message = format!(
            "proxies before revision {SAFE} can report a lost transaction as committed; {}",
            remedies.join("; ")
        );
        WantedCondition::new(types::PROXY_OUTDATED, true, reasons::MAY_LOSE_COMMITS, message)
    } else if reported.is_some() {
        let message = format!("every proxy and side-car that the leader hears has revision {SAFE} or later");
        WantedCondition::new(types::PROXY_OUTDATED, false, reasons::PROXIES_UP_TO_DATE, message)
    } else {
        let message = "the leader has not reported the revisions of the proxies; if that lasts, see the conditions ProxyReady and AgentOutdated";
        WantedCondition::unknown(types::PROXY_OUTDATED, reasons::REVISION_UNKNOWN, message)
    })
}

fn deployment_remedy(cluster: &PostgresCluster, choices: Option<&Choices>) -> String {
    let next = if cluster.spec.proxy.is_none() {
        "end within five minutes".to_owned()
    } else if choices.is_some_and(|choices| choices.agent_revision >= SAFE) {
        "are replaced when all members are ready with the new agent".to_owned()
    } else {
        format!("follow when you {}", how_to_replace(cluster))
    };
    format!("{} has such proxies, which {next}", names::proxy(&cluster.name_any()))
}

fn sidecar_remedy(report: Option<&ProxyRevisions>, choices: Option<&Choices>) -> String {
    let image = choices
        .filter(|choices| choices.agent_revision >= SAFE)
        .map_or_else(|| "the operator's image".to_owned(), |it| format!("the image {}", it.agent_image));
    // An older leader does not list side-cars that it takes for safe.
    let which = report.filter(|report| !report.outdated_sidecars.is_empty()).map_or_else(
        || "the leader does not report side-cars yet".to_owned(),
        |report| format!("pods with such a side-car include {}", report.outdated_sidecars.join(", ")),
    );
    format!("{which}; the operator does not update side-cars, so give each {image}")
}
