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
const SCRIPT: &str = include_str!("pause.sh");
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(1200);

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
    let (tables, megabytes) = (size.tables.to_string(), size.megabytes.to_string());
    let direct = bench.uri("libpq-uri").await?;
    let job =
        bench.spawn(r#"bash -c "$@""#, &[SCRIPT, "bash", "compare", &tables, &megabytes, &direct]).await?;
    let output = wait::until("the plain upgrade", SCRIPT_TIMEOUT, async || {
        // Each look costs processor time, which `pg_upgrade` would lack.
        tokio::time::sleep(Duration::from_secs(5)).await;
        job.final_output().await
    })
    .await?;
    let millis = output.lines().find_map(|line| line.strip_prefix("milliseconds: "));
    let plain = Duration::from_millis(millis.with_context(|| output.clone())?.parse()?);

    let writers = Writers::start(&bench, &bench.uri(PROXIED).await?, Workload::Inserts).await?;
    let status = upgrade(world, &cluster, TO, &json!({"withoutBackup": true})).await?;
    let pause = measure_pause(world, &cluster, TO).await?;
    writers.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await?;
    let estimate = status.estimated_pause_ms.map(|it| Duration::from_millis(it.unsigned_abs()));
    let times = [Some(plain), Some(plain + TARGET_SURCHARGE), Some(pause), estimate]
        .map(|time| time.map_or("?".to_owned(), |it| format!("{:.1} s", it.as_secs_f64())));
    Ok(format!("| {tables} | {megabytes} | {} |", times.join(" | ")))
}

fn pod_with_both_versions() -> Result<Pod> {
    let container = |name: &str, major: i32, command: &[&str]| {
        json!({
            "name": name, "image": format!("rig.test/pg:{major}"), "command": command,
            "volumeMounts": [{"name": "plain", "mountPath": "/plain"}],
            "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
        })
    };
    let spec = restricted_pod_spec(&json!({
        "initContainers": [container("old", FROM, &["bash", "-c", SCRIPT, "bash", "copy_programs"])],
        "containers": [container(names::CONTAINER, TO, &["sleep", "3600"])],
        "volumes": [{"name": "plain", "emptyDir": {}}],
    }));
    Ok(serde_json::from_value(json!({"metadata": {}, "spec": spec}))?)
}
