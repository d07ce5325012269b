//! Upgrades to a new major version of PostgreSQL, and the steps that their scenarios share.

pub(crate) mod kills;
pub(crate) mod manual;
pub(crate) mod writers;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::PostgresCluster;
use api::major_upgrade::{ObstacleCode, UpgradeStatus, UpgradeStep};
use api::names::labels;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use serde_json::{Value, json};

use self::writers::{Workload, Writers};
use super::failover::switch_over;
use super::proxy::{PROXIED, wait_for_proxies};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::faults::exec;
use crate::snapshot::ClusterSnapshot;
use crate::steps::{sql, sql_on};
use crate::workbench::Workbench;
use crate::world::E2eWorld;
use crate::{diagnose, wait};

/// Only a hang exceeds this `maxPause`.
const MAX_PAUSE_SECONDS: u64 = 240;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Relations of each kind that a standby links or unpacks.
const RELATIONS: &str = "CREATE EXTENSION amcheck;
    CREATE TABLE kept (id int PRIMARY KEY, toasted text);
    INSERT INTO kept SELECT 1, string_agg(md5(n::text), '') FROM generate_series(1, 1000) n;
    CREATE UNLOGGED TABLE scratch (id serial PRIMARY KEY);
    SELECT lo_from_bytea(7, 'large')";
const USE_RELATIONS: &str = "INSERT INTO scratch DEFAULT VALUES;
    SELECT length(reverse(toasted)), encode(lo_get(7), 'escape') FROM kept";

/// Fails if pgbench sees an error or loses a row, if a standby is cloned, or if its data is damaged.
pub(crate) async fn under_load(world: &E2eWorld, from: i32, targets: &[i32]) -> Result<()> {
    let cluster = create(world, &json!({"version": from})).await?;
    sql(world, &cluster, RELATIONS).await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let uri = bench.uri(PROXIED).await?;
    let writers = Writers::start(&bench, &uri, Workload::Standard).await?;
    let files = identify_files(world, &cluster).await?;
    for to in targets {
        upgrade(world, &cluster, *to, &json!({"withoutBackup": true})).await?;
        writers::measure_pause(world, &cluster, *to).await?;
        let settled = wait_until_settled(world, &cluster).await?;
        verify_leader(world, &cluster).await?;
        for standby in settled.standbys() {
            switch_over(world, &cluster, Some(standby.name.clone())).await?;
            verify_leader(world, &cluster).await?;
        }
        ensure_same_files(world, &cluster, &files).await?;
    }
    writers.finish(world, &cluster).await
}

/// Makes a cluster whose proxies outlast any pause.
pub(crate) async fn create(world: &E2eWorld, spec: &Value) -> Result<Cluster> {
    let mut change = json!({"spec": {"storage": {"size": "4Gi"}}});
    merge(&mut change["spec"], spec);
    let cluster = Cluster::minimal(world, &world.namespace("major").await?, &change).await?;
    cluster.wait_until_whole(world, cluster.electable(world).await?, FORM_TIMEOUT).await?;
    // Proxies that start before the members wait until DNS forgets that their name was unknown.
    cluster.patch(world, &json!({"spec": {"proxy": {"holdTimeout": "10m"}}})).await?;
    wait_for_proxies(world, &cluster).await?;
    Ok(cluster)
}

/// Returns at `Done`, before the roll-out that removes the container `next`.
pub(crate) async fn upgrade(
    world: &E2eWorld,
    cluster: &Cluster,
    to: i32,
    options: &Value,
) -> Result<UpgradeStatus> {
    request(world, cluster, to, options).await?;
    wait_for_step(world, cluster, UpgradeStep::Done).await
}

/// `options` are further fields of `update.major`.
pub(crate) async fn request(world: &E2eWorld, cluster: &Cluster, to: i32, options: &Value) -> Result<()> {
    if to > 17 {
        forget_column_versions(world, cluster).await?;
    }
    let mut major = json!({"to": to, "maxPause": format!("{MAX_PAUSE_SECONDS}s"), "checkOnly": false});
    merge(&mut major, options);
    cluster.patch(world, &json!({"spec": {"version": to, "update": {"major": major}}})).await
}

/// PostgreSQL 15.20 and 17.12 give columns the option `pg_attver`. The rig's 18 and 19 were released earlier and
/// refuse it, also in a plain `pg_upgrade`. Remove this when they have caught up.
pub(crate) async fn forget_column_versions(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let forget = "UPDATE pg_attribute SET attoptions = NULL WHERE attrelid >= 16384 AND attoptions::text LIKE '{pg_attver=%'";
    let leader = cluster.leader(world).await?;
    for database in sql(world, cluster, "SELECT datname FROM pg_database WHERE datallowconn").await?.lines() {
        exec(world, &cluster.namespace, &leader, &["psql", "--username=postgres", "-Xc", forget, database])
            .await?;
    }
    Ok(())
}

/// Prints each step. Fails as soon as the upgrade ends otherwise, and then prints the last step's logs.
pub(crate) async fn wait_for_step(
    world: &E2eWorld,
    cluster: &Cluster,
    wanted: UpgradeStep,
) -> Result<UpgradeStatus> {
    let (mut shown, mut changed, mut step_began) = (None, Instant::now(), Timestamp::now());
    loop {
        let object = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?;
        let status = object.status.filter(|it| it.operator.observed_generation == object.metadata.generation);
        let upgrade =
            status.and_then(|it| it.operator.upgrade).filter(|it| Some(it.to) == object.spec.version);
        let has_ended = upgrade.as_ref().is_some_and(|it| it.step != wanted && is_final(it));
        if has_ended || changed.elapsed() > HEAL_TIMEOUT {
            diagnose::explain(world, &(step_began..Timestamp::now())).await;
            anyhow::bail!("the upgrade does not reach {wanted:?}: {upgrade:?}");
        }
        if let Some(upgrade) = upgrade {
            let why = upgrade.obstacles.first().map_or(&upgrade.message, |it| &it.message);
            let line = format!("{:?}: {why}", upgrade.step);
            if shown.as_ref() != Some(&line) {
                world.say(format!("{:.1?} {line}", cluster.applied.elapsed()));
                (shown, changed, step_began) = (Some(line), Instant::now(), Timestamp::now());
            }
            if upgrade.step == wanted {
                return Ok(upgrade);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A member that comes back and a running backup block an upgrade only for a while.
fn is_final(upgrade: &UpgradeStatus) -> bool {
    let lasts = |code| !matches!(code, ObstacleCode::Member | ObstacleCode::Backup);
    match upgrade.step {
        UpgradeStep::Blocked => upgrade.obstacles.iter().any(|it| lasts(it.code)),
        step => matches!(step, UpgradeStep::Failed | UpgradeStep::Done),
    }
}

/// Waits until no pod has the container `next`, and the cluster is whole.
pub(crate) async fn wait_until_settled(world: &E2eWorld, cluster: &Cluster) -> Result<ClusterSnapshot> {
    let with_next =
        ListParams::default().labels(&format!("{}={},{}", labels::CLUSTER, cluster.name, labels::NEXT));
    wait::until("the container next is removed", 2 * HEAL_TIMEOUT, async || {
        let left = world.api::<Pod>(&cluster.namespace).list(&with_next).await?.items.len();
        wait::when(left == 0, || format!("{left} pods have it"))
    })
    .await?;
    cluster.wait_until_whole(world, cluster.electable(world).await?, HEAL_TIMEOUT).await
}

/// The inode and the time of creation of each member's file of the table `kept`. A clone has others.
async fn identify_files(world: &E2eWorld, cluster: &Cluster) -> Result<Vec<String>> {
    let path = sql(world, cluster, "SELECT pg_relation_filepath('kept')").await?;
    let path = format!("{}/{path}", api::names::paths::PGDATA);
    let mut files = Vec::new();
    // A list of the pods would lack the member that the roll-out after an upgrade is replacing.
    for ordinal in 0..cluster.electable(world).await? {
        let member = format!("{}-{ordinal}", cluster.name);
        let stat = async || {
            exec(world, &cluster.namespace, &member, &["stat", "--format=%i %W", &path]).await.map(Ok)
        };
        files.push(wait::until("the member has the table's file", HEAL_TIMEOUT, stat).await?);
    }
    Ok(files)
}

async fn ensure_same_files(world: &E2eWorld, cluster: &Cluster, before: &[String]) -> Result<()> {
    let after = identify_files(world, cluster).await?;
    ensure!(after == before, "a member has not kept its files: {before:?} became {after:?}");
    Ok(())
}

async fn verify_leader(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader(world).await?;
    let read = sql_on(world, cluster, &leader, USE_RELATIONS).await?;
    ensure!(read == "32000|large", "{leader} has {read}");
    exec(
        world,
        &cluster.namespace,
        &leader,
        &["pg_amcheck", "--username=postgres", "--heapallindexed", "app"],
    )
    .await?;
    world.say(format!("{leader} leads, and passes pg_amcheck"));
    Ok(())
}
