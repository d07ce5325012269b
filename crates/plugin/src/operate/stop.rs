//! `stop` and `start`, which set `spec.instances`.

use anyhow::{Context, Result, ensure};
use api::health::{Kind, Reason};
use api::names::labels::INSTANCES_BEFORE_STOP;
use api::{Phase, PostgresCluster};
use kube::ResourceExt as _;
use serde_json::json;

use super::ensure_not_paused;
use super::follow::{Progress, follow};
use crate::connection::Connection;
use crate::outcome::Outcome;
use crate::{cli, members};

pub(crate) async fn stop(connection: &Connection, arguments: &cli::Operation) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.cluster).await?;
    ensure_not_paused(&cluster.object)?;
    let instances = cluster.object.spec.instances;
    if instances > 0 {
        let annotations = json!({INSTANCES_BEFORE_STOP: instances.to_string()});
        cluster.patch(json!({"metadata": {"annotations": annotations}, "spec": {"instances": 0}})).await?;
    }
    follow("the stop", arguments.waiting, async || {
        let (now, pods) = (cluster.reread().await?, cluster.pods().await?);
        let is_stopped = pods.is_empty()
            && now.status.as_ref().is_some_and(|it| it.operator.phase == Some(Phase::Stopped));
        Ok(match obstacle(&now, 0) {
            Some(obstacle) => obstacle,
            None if is_stopped => Progress::Done(format!("{} is stopped; its volumes stay", now.name_any())),
            None => Progress::of_condition(&now, Kind::Progressing),
        })
    })
    .await
}

pub(crate) async fn start(connection: &Connection, arguments: &cli::Start) -> Result<Outcome> {
    let cluster = connection.cluster(&arguments.operation.cluster).await?;
    ensure_not_paused(&cluster.object)?;
    let (name, running) = (cluster.name(), cluster.object.spec.instances);
    let instances = arguments.instances.or_else(|| usual_instances(&cluster.object));
    let instances =
        instances.with_context(|| format!("nothing says how many members {name} had; pass --instances"))?;
    ensure!(
        running == 0 || running == instances,
        "{name} is not stopped; change its size with `kubectl scale postgrescluster/{name}`"
    );
    let annotations = json!({INSTANCES_BEFORE_STOP: null});
    cluster
        .patch(json!({"metadata": {"annotations": annotations}, "spec": {"instances": instances}}))
        .await?;
    follow("the start", arguments.operation.waiting, async || {
        let now = cluster.reread().await?;
        Ok(match obstacle(&now, instances) {
            Some(obstacle) => obstacle,
            None if !members::has_status(&now, Kind::Ready, "True") => {
                Progress::of_condition(&now, Kind::Ready)
            }
            None if members::has_status(&now, Kind::Progressing, "True") => {
                Progress::of_condition(&now, Kind::Progressing)
            }
            None => match now.condition(Kind::Degraded).filter(|it| it.status == "True") {
                Some(it) if it.reason == Reason::MembersMissing => Progress::Running(it.message.clone()),
                Some(it) => Progress::Doubtful(format!("{name} accepts writes, but {}", it.message)),
                None => Progress::Done(format!("{name} accepts writes, and all members are ready")),
            },
        })
    })
    .await
}

/// `spec.instances`, or for a stopped cluster what it was before.
pub(super) fn usual_instances(cluster: &PostgresCluster) -> Option<i32> {
    let before = cluster.annotations().get(INSTANCES_BEFORE_STOP).and_then(|text| text.parse().ok());
    [Some(cluster.spec.instances), before].into_iter().flatten().find(|instances| *instances > 0)
}

fn obstacle(cluster: &PostgresCluster, wanted: i32) -> Option<Progress> {
    let instances = cluster.spec.instances;
    if instances != wanted {
        return Some(Progress::Failed(format!(
            "somebody, such as a GitOps tool, has set spec.instances to {instances}"
        )));
    }
    let needs_correction = [Reason::CannotInitialise, Reason::RestoreSkipped, Reason::ImportIncomplete];
    let stuck = cluster
        .condition(Kind::Ready)
        .filter(|it| wanted > 0 && needs_correction.iter().any(|reason| it.reason == *reason));
    Progress::of_obstacle(cluster).or_else(|| stuck.map(|it| Progress::Failed(it.message.clone())))
}
