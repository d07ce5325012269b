//! Compares the pause that a client of the proxy sees in a major upgrade with the time of `pg_upgrade --link --jobs`.
//!
//! The plain server has the same tables, in the client's pod. It is upgraded just before the cluster, which then rests.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::catalog::{UPGRADE, UPGRADE_BY_HAND};
use super::data::{Input, Rows, run_in};
use super::round::Round;
use crate::cluster::Cluster;
use crate::scenarios::major_upgrade::writers::{Workload, Writers, measure_pause};
use crate::scenarios::major_upgrade::{create, upgrade};
use crate::scenarios::proxy::PROXIED;
use crate::steps::{restricted_pod_spec, sql};
use crate::wait;
use crate::workbench::Workbench;
use crate::world::now;

const FROM: i32 = 15;
const TO: i32 = 17;
const COMMAND_TIMEOUT: Duration = Duration::from_mins(20);
/// They share the input equally. A new cluster has the first one.
const DATABASES: [&str; 5] = ["app", "second", "third", "fourth", "fifth"];
/// The tables of each database in the small input.
const SMALL_TABLES: u32 = 100;

/// Runs in the old image. Without `llvmjit.so`, the server does without JIT and its libraries.
const COPY_PROGRAMS: &str =
    "mkdir copied && cp -RL --parents /usr/lib/postgresql /usr/share/postgresql/$PG_MAJOR . &&
    rm -f usr/lib/postgresql/*/lib/llvmjit.so && ldd $(which postgres) | awk '/=>/ {print $3}' | xargs cp -t copied";
/// The old programs bring along only the libraries that the new image lacks.
const PRUNE_LIBRARIES: &str = "(cd copied && ls /usr/lib/*-linux-gnu | xargs rm -f) && mv copied libraries";

pub(super) async fn measure(round: &Round<'_>) -> Result<()> {
    let (world, size) = (round.world, round.conditions.size);
    let cluster = Box::pin(create(world, &json!({"version": FROM, "storage": {"size": "50Gi"}}))).await?;
    let bench = Workbench::start_as(world, &cluster, pod_with_both_versions()?).await?;
    let input = Input::new(round, size.megabytes() / 5, size.scale(SMALL_TABLES));
    let mut loaded = Vec::new();
    if round.wants(UPGRADE) {
        let leader = cluster.leader(world).await?;
        for database in &DATABASES[1..] {
            run_in(round, &cluster, &leader, &["createdb", "--username=postgres", *database]).await?;
        }
        for database in DATABASES {
            loaded.push(input.load(round, &cluster, database).await?);
        }
    }
    if round.wants(UPGRADE_BY_HAND) {
        // A failure is recorded, and does not affect the cluster.
        let _ = round.record(UPGRADE_BY_HAND, &cluster.namespace, upgrade_plain_server(&bench, &input)).await;
    }
    if round.wants(UPGRADE) {
        round.record(UPGRADE, &cluster.namespace, upgrade_cluster(round, &cluster, &bench, &loaded)).await?;
    }
    Ok(())
}

/// Returns the period from the old version's last row to the new one's first.
async fn upgrade_cluster(
    round: &Round<'_>,
    cluster: &Cluster,
    bench: &Workbench<'_>,
    loaded: &[Rows],
) -> Result<Range<u64>> {
    let world = round.world;
    let writers = Writers::start(bench, &bench.uri(PROXIED).await?, Workload::Inserts).await?;
    let status = upgrade(world, cluster, TO, &json!({"withoutBackup": true})).await?;
    if let Some(estimate) = status.estimated_pause_ms {
        world.say(format!("the check estimated a pause of {estimate} ms"));
    }
    let pause = measure_pause(world, cluster, TO).await?;
    let query =
        format!("SELECT (extract(epoch FROM min(at)) * 1e6)::bigint FROM pgbench_history WHERE major = {TO}");
    let read = async || sql(world, cluster, &query).await.map(Ok);
    let end: u64 = round.until("the first new row is read", read).await?.parse()?;
    writers.finish(world, cluster).await?;
    for rows in loaded {
        rows.expect_on(round, cluster, 0).await?;
    }
    period_before(end, pause)
}

async fn upgrade_plain_server(bench: &Workbench<'_>, input: &Input) -> Result<Range<u64>> {
    let old = format!("/plain/usr/lib/postgresql/{FROM}/bin");
    let (old_initdb, pg_ctl) = (format!("{old}/initdb"), format!("{old}/pg_ctl"));
    let superuser = "--username=postgres";
    bench.run(&["sh", "-c", PRUNE_LIBRARIES]).await?;
    for (initdb, directory) in [(old_initdb.as_str(), "old"), ("initdb", "new")] {
        run_timed(bench, &[initdb, superuser, "--locale=C.UTF-8", "--data-checksums", directory]).await?;
    }
    run_timed(bench, &[&pg_ctl, "start", "--pgdata=old", "--log=log", "--options=-k /plain -h ''"]).await?;
    for database in DATABASES {
        bench.run(&["createdb", superuser, database]).await?;
        run_timed(bench, &input.command(database)).await?;
    }
    run_timed(bench, &[&pg_ctl, "stop", "--pgdata=old", "--timeout=600"]).await?;
    run_timed(bench, &["sync", "--file-system", "."]).await?;
    let jobs = format!("--jobs={}", std::thread::available_parallelism()?);
    let mut command = vec!["pg_upgrade", "--link", jobs.as_str(), superuser];
    command.extend(["--old-bindir", old.as_str(), "--old-datadir=old", "--new-datadir=new"]);
    let took = run_timed(bench, &command).await?;
    period_before(now(), took)
}

fn period_before(end: u64, length: Duration) -> Result<Range<u64>> {
    Ok(end.saturating_sub(length.as_micros().try_into()?)..end)
}

/// The pod takes the time, so that looking for the end can be rare and costs the command little.
async fn run_timed(bench: &Workbench<'_>, command: &[&str]) -> Result<Duration> {
    let script = r#"began=$(date +%s%3N); "$@" && echo "milliseconds: $(($(date +%s%3N) - began))""#;
    let job = bench.spawn(script, command).await?;
    let output = wait::until("the command ends", COMMAND_TIMEOUT, async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        job.final_output().await
    })
    .await?;
    let millis = output.lines().find_map(|line| line.strip_prefix("milliseconds: "));
    Ok(Duration::from_millis(millis.with_context(|| format!("{command:?}: {output}"))?.parse()?))
}

fn pod_with_both_versions() -> Result<Pod> {
    let container = |name: &str, major: i32, command: &[&str]| {
        json!({
            "name": name, "image": format!("rig.test/pg:{major}"), "command": command, "workingDir": "/plain",
            "env": [{"name": "LD_LIBRARY_PATH", "value": "/plain/libraries"}, {"name": "PGHOST", "value": "/plain"}],
            "volumeMounts": [{"name": "plain", "mountPath": "/plain"}],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        })
    };
    let spec = restricted_pod_spec(&json!({
        "initContainers": [container("old", FROM, &["sh", "-c", COPY_PROGRAMS])],
        "containers": [container(names::CONTAINER, TO, &["sleep", "3600"])],
        "volumes": [{"name": "plain", "emptyDir": {}}],
    }));
    Ok(serde_json::from_value(json!({"metadata": {}, "spec": spec}))?)
}
