//! Explains the pause of a major upgrade, in which nobody serves although no member is lost.

use api::PostgresCluster;
use api::major_upgrade::image_command;
use api::names::{self, labels};
use ha::Record;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use crate::members;
use crate::show::evidence::Evidence;

/// Reads the record and the pods, because the status stays behind while the operator is away.
pub(super) fn describe_pause(
    cluster: &PostgresCluster,
    record: &Record,
    evidence: Evidence<'_>,
) -> Option<String> {
    let leader = &record.leader.as_ref().filter(|_| evidence.serving_member().is_none())?.name.0;
    let leader_answers = evidence.agents.view(leader).is_some();
    if let Some(upgrade) = &record.upgrade {
        return leader_answers.then(|| format!(
            "Writes pause while {leader} converts the data to PostgreSQL {}. If that fails or exceeds maxPause, the old version starts again.",
            upgrade.major
        ));
    }
    let major = record.upgraded.as_ref().filter(|it| it.epoch == record.epoch)?.major.to_string();
    match evidence.pods.iter().find_map(|pod| awaited_image(pod, &major)) {
        Some(image) => Some(format!(
            "The data is converted to PostgreSQL {major}, and writes pause until the operator gives the pods the new image. If it is down, run `{}`.",
            image_command(&cluster.namespace().unwrap_or_default(), &cluster.name_any(), image)
        )),
        None => leader_answers.then(|| format!("The data is converted, and PostgreSQL {major} is starting.")),
    }
}

fn awaited_image<'a>(pod: &'a Pod, major: &str) -> Option<&'a str> {
    let next = members::image(pod, names::NEXT_CONTAINER)?;
    (pod.labels().get(labels::NEXT)? == major && members::image(pod, names::CONTAINER)? != next)
        .then_some(next)
}
