//! Restores through a store that is slow, and that fails for minutes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::{Kind, Reason};
use api::{PostgresCluster, names};
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{DeleteParams, LogParams, PostParams};
use serde_json::json;

use super::{
    RESTORE_TIMEOUT, archive_all, begin_restore, expect_condition, request_backup, sql, start_cluster, store,
};
use crate::cluster::Cluster;
use crate::faults;
use crate::policies::Denial;
use crate::world::E2eWorld;

const DRILL_TIME: Duration = Duration::from_secs(300);
const OUTAGE: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if progress is reported as a failure, or if the progress in the condition stands still.
pub(crate) async fn drill_slowly(world: &E2eWorld) -> Result<()> {
    let cluster = start_cluster(world, "restore-slow", 1).await?;
    let namespace = &cluster.namespace;
    sql(world, &cluster, &random_table("orders")).await?;
    let stored = request_backup(world, &cluster, "full").await?.stored_size;
    limit_rate(world, namespace, u64::try_from(stored)? / DRILL_TIME.as_secs()).await?;
    let drill = json!({"cron": "* * * * *", "sql": ["select count(*) = 45000 from orders"]});
    cluster.patch(world, &json!({"spec": {"backup": {"restoreDrill": drill}}})).await?;

    let (clusters, temporary) =
        (world.api::<PostgresCluster>(namespace), names::restore_drill(&cluster.name));
    let (began, mut messages) = (Instant::now(), BTreeSet::new());
    let last = loop {
        ensure!(began.elapsed() < 3 * DRILL_TIME, "the drill does not end: {messages:?}");
        messages.extend(read_ready(world, namespace, &temporary).await?.map(|ready| ready.message));
        let status = clusters.get(&cluster.name).await?.status;
        if let Some(last) = status.and_then(|status| status.restore_drill?.last) {
            break last;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    ensure!(last.passed && last.duration.as_std() >= DRILL_TIME, "{last:?}");
    let steps = messages.iter().filter(|message| message.contains("copying the backup: ")).count();
    ensure!(steps >= 10, "the progress stands still: {messages:?}");
    world.say(format!("the drill passed after {}, and showed {steps} steps of its copy", last.duration));
    world.remove_namespace(namespace).await
}

/// Fails if the restore begins again, ends early, or is reported as failed.
pub(crate) async fn restore_through_outages(world: &E2eWorld) -> Result<()> {
    const SUM: &str =
        "SELECT count(*), sum(hashtext(pad)) FROM (TABLE copied UNION ALL TABLE replayed) AS rows";
    let original = start_cluster(world, "restore-outages", 1).await?;
    let namespace = &original.namespace;
    sql(world, &original, &random_table("copied")).await?;
    request_backup(world, &original, "full").await?;
    sql(world, &original, &random_table("replayed")).await?;
    archive_all(world, &original).await?;
    limit_rate(world, namespace, 600_000).await?;
    let copy = begin_restore(world, &original, "copy", store::s3(), &json!({})).await?;

    expect_condition(world, &copy, Kind::Ready, "False", "copying the backup: ").await?;
    faults::block_store(world, namespace, Denial::Reject).await?;
    watch_outage(world, &copy, "copying the backup").await?;
    faults::end_all(world).await?;

    expect_condition(world, &copy, Kind::Ready, "False", "replaying the archive: ").await?;
    let services = world.api::<Service>(namespace);
    let mut service = services.get("s3").await?;
    services.delete("s3", &DeleteParams::default()).await.context("remove the name of the store")?;
    watch_outage(world, &copy, "replaying the archive").await?;
    (service.metadata.resource_version, service.metadata.uid) = (None, None);
    services.create(&PostParams::default(), &service).await.context("bring back the name of the store")?;

    copy.wait_until_whole(world, 1, RESTORE_TIMEOUT).await?;
    let (written, restored) = (sql(world, &original, SUM).await?, sql(world, &copy, SUM).await?);
    ensure!(written == restored, "the original has {written:?}, the restored cluster {restored:?}");
    let container = LogParams { container: Some(names::CONTAINER.to_owned()), ..LogParams::default() };
    let log = world.api::<Pod>(namespace).logs(&names::pod(&copy.name, 0), &container).await?;
    let beginnings = log.matches(r#""restoring""#).count();
    ensure!(beginnings == 1, "the restore began {beginnings} times");
    world.remove_namespace(namespace).await
}

/// About 22 MB that cannot be compressed.
fn random_table(name: &str) -> String {
    let pad = format!("SELECT string_agg(md5('{name}' || i || '.' || j), '') FROM generate_series(1, 30) j");
    format!("SET ROLE app; CREATE TABLE {name} AS SELECT ({pad}) pad FROM generate_series(1, 45000) i")
}

/// Watches the restore for the time of an outage. It must end up waiting for the store in this `step`.
async fn watch_outage(world: &E2eWorld, copy: &Cluster, step: &str) -> Result<()> {
    let (began, mut message) = (Instant::now(), String::new());
    while began.elapsed() < OUTAGE {
        message = read_ready(world, &copy.namespace, &copy.name).await?.context("no condition")?.message;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    world.say(&message);
    ensure!(message.contains(step) && message.contains("once the repository can be read again"), "{message}");
    Ok(())
}

/// Reads the condition `Ready`, and fails if it reports a failed restore.
async fn read_ready(world: &E2eWorld, namespace: &str, name: &str) -> Result<Option<Condition>> {
    let status = world.api::<PostgresCluster>(namespace).get_opt(name).await?.and_then(|it| it.status);
    let ready =
        status.and_then(|status| status.operator.conditions.into_iter().find(|it| it.type_ == Kind::Ready));
    ensure!(ready.as_ref().is_none_or(|it| it.reason != Reason::CannotInitialise), "{ready:?}");
    Ok(ready)
}

async fn limit_rate(world: &E2eWorld, namespace: &str, bytes_per_second: u64) -> Result<()> {
    let limit =
        format!("tc qdisc replace dev eth0 root tbf rate {bytes_per_second}bps burst 16kb latency 400ms");
    store::run_beside(world, namespace, &limit).await
}
