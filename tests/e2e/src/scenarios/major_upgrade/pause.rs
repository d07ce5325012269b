//! `bench upgrade` compares the pause that a client of the proxy sees with the time of plain `pg_upgrade --link`.
//!
//! The plain server has the same tables, in the client's pod. It is upgraded just before the cluster, which then rests.

use std::time::Duration;

use anyhow::{Context, Result};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use super::writers::{Workload, Writers, measure_pause};
use super::{create, upgrade};
use crate::scenarios::proxy::PROXIED;
use crate::steps::restricted_pod_spec;
use crate::wait;
use crate::workbench::Workbench;
use crate::world::E2eWorld;

const FROM: i32 = 15;
const TO: i32 = 17;
const TARGET_SURCHARGE: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_mins(20);
const ROWS_PER_MEGABYTE: u32 = 512;

/// Runs in the old image. Without `llvmjit.so`, the server does without JIT and its libraries.
const COPY_PROGRAMS: &str =
    "mkdir copied && cp -RL --parents /usr/lib/postgresql /usr/share/postgresql/$PG_MAJOR . &&
    rm -f usr/lib/postgresql/*/lib/llvmjit.so && ldd $(which postgres) | awk '/=>/ {print $3}' | xargs cp -t copied";
/// The old programs bring along only the libraries that the new image lacks.
const PRUNE_LIBRARIES: &str = "(cd copied && ls /usr/lib/*-linux-gnu | xargs rm -f) && mv copied libraries";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Each as TABLES:MEGABYTES.
    #[arg(long, value_delimiter = ',', value_parser = parse_size, default_value = "100:200,1000:200,100:2000")]
    sizes: Vec<DatabaseSize>,
    /// The number of upgrades of each size.
    #[arg(long, default_value_t = 3)]
    reps: u32,
}

#[derive(Clone, Copy)]
struct DatabaseSize {
    tables: std::num::NonZeroU32,
    megabytes: u32,
}

fn parse_size(text: &str) -> Result<DatabaseSize> {
    let (tables, megabytes) = text.split_once(':').context("write a size such as 100:200")?;
    Ok(DatabaseSize { tables: tables.parse()?, megabytes: megabytes.parse()? })
}

pub(crate) async fn measure(world: &E2eWorld, arguments: &Arguments) -> Result<()> {
    let mut rows = Vec::new();
    for size in (0..arguments.reps).flat_map(|_| &arguments.sizes) {
        let row = Box::pin(compare(world, *size)).await?;
        world.say(&row);
        rows.push(row);
    }
    println!("| tables | MB | plain `pg_upgrade --link` | target | pause | estimate of the check |");
    println!("|---|---|---|---|---|---|\n{}", rows.join("\n"));
    Ok(())
}

async fn compare(world: &E2eWorld, size: DatabaseSize) -> Result<String> {
    let cluster = create(world, &json!({"version": FROM, "storage": {"size": "50Gi"}})).await?;
    let bench = Workbench::start_as(world, &cluster, pod_with_both_versions()?).await?;
    fill(&bench, size, &bench.uri("libpq-uri").await?).await?;
    let plain = upgrade_plain_server(&bench, size).await?;

    let writers = Writers::start(&bench, &bench.uri(PROXIED).await?, Workload::Inserts).await?;
    let status = upgrade(world, &cluster, TO, &json!({"withoutBackup": true})).await?;
    let pause = measure_pause(world, &cluster, TO).await?;
    writers.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await?;
    let estimate = status.estimated_pause_ms.map(|it| Duration::from_millis(it.unsigned_abs()));
    let times = [Some(plain), Some(plain + TARGET_SURCHARGE), Some(pause), estimate]
        .map(|time| time.map_or("?".to_owned(), |it| format!("{:.1} s", it.as_secs_f64())));
    Ok(format!("| {} | {} | {} |", size.tables, size.megabytes, times.join(" | ")))
}

/// Each table has a primary key and a TOAST table.
async fn fill(bench: &Workbench<'_>, size: DatabaseSize, database: &str) -> Result<()> {
    let (tables, rows) = (size.tables, size.megabytes.saturating_mul(ROWS_PER_MEGABYTE) / size.tables);
    let create = format!(
        "DO $$ BEGIN FOR n IN 1..{tables} LOOP
            EXECUTE format('CREATE TABLE t%s (id int PRIMARY KEY, filler text)', n);
            EXECUTE format('INSERT INTO t%s SELECT generate_series(1, {rows}), $1', n) USING repeat('x', 1900);
            COMMIT;
        END LOOP; END $$"
    );
    run_timed(bench, &["psql", "-Xc", &create, database]).await?;
    run_timed(bench, &["psql", "-Xc", "VACUUM ANALYZE", database]).await.map(drop)
}

async fn upgrade_plain_server(bench: &Workbench<'_>, size: DatabaseSize) -> Result<Duration> {
    let old = format!("/plain/usr/lib/postgresql/{FROM}/bin");
    let (old_initdb, pg_ctl) = (format!("{old}/initdb"), format!("{old}/pg_ctl"));
    bench.run(&["sh", "-c", PRUNE_LIBRARIES]).await?;
    for (initdb, directory) in [(old_initdb.as_str(), "old"), ("initdb", "new")] {
        run_timed(bench, &[initdb, "--locale=C.UTF-8", "--data-checksums", directory]).await?;
    }
    run_timed(bench, &[&pg_ctl, "start", "--pgdata=old", "--log=log", "--options=-k /plain -h ''"]).await?;
    bench.run(&["createdb", "app"]).await?;
    fill(bench, size, "app").await?;
    run_timed(bench, &[&pg_ctl, "stop", "--pgdata=old", "--timeout=600"]).await?;
    run_timed(bench, &["sync", "--file-system", "."]).await?;
    run_timed(
        bench,
        &["pg_upgrade", "--link", "--old-bindir", &old, "--old-datadir=old", "--new-datadir=new"],
    )
    .await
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
