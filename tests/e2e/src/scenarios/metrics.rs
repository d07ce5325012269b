//! Compares a member's metrics with those of `postgres_exporter`, and measures what a scrape costs.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::names::ports;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::{Cluster, FORM_TIMEOUT};
use crate::faults::exec;
use crate::plugin::PluginUser;
use crate::scenarios::prometheus;
use crate::steps::{peak_of_agent_kib, sql};
use crate::wait;
use crate::world::E2eWorld;

const SCRAPES: usize = 11;

/// Fails if the exporter lacks one of our names, or has another value for the server or for a quiet database.
pub(crate) async fn compare(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("metrics").await?;
    let cluster = Cluster::minimal(
        world,
        &namespace,
        &json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}}}),
    )
    .await?;
    let leader = cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?.leader_pod()?.name.clone();
    let page = format!("/api/v1/namespaces/{namespace}/pods/{leader}:{}/proxy/metrics", ports::HTTP);
    sql(world, &cluster, "CREATE ROLE exporter LOGIN PASSWORD 'test' IN ROLE pg_monitor").await?;
    sql(world, &cluster, "CREATE DATABASE quiet").await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    let work = "CREATE TABLE t AS SELECT generate_series(1, 100) AS n; UPDATE t SET n = 0 WHERE n < 9; DELETE FROM t WHERE n > 97";
    user.expect(0, &["psql", "--", "quiet", "-c", work]).await?;
    let _holder = user.start(&["psql", "--", "quiet", "-c", "SELECT pg_sleep(300) FROM t"])?;

    let forward = user.start(&["forward", "--port", "0"])?;
    let forwarded = forward.wait_for(" leads to ").await?;
    let address = format!("127.0.0.1:{}", prometheus::free_port()?);
    let mut exporter = prometheus::program("prometheus-postgres-exporter")?;
    let server = forwarded.split(' ').next().unwrap_or_default();
    exporter.env("DATA_SOURCE_NAME", format!("postgresql://exporter:test@{server}/postgres?sslmode=require"));
    exporter.args([
        "--collector.postmaster",
        "--collector.database_wraparound",
        "--collector.stat_checkpointer",
    ]);
    let exporter = exporter.arg(format!("--web.listen-address={address}")).stderr(Stdio::null()).spawn()?;
    let compared = wait::until("both have the same metrics", Duration::from_secs(90), async || {
        let ours = world.get(&page).await?;
        let mut stream = tokio::net::TcpStream::connect(&address).await?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        let mut theirs = String::new();
        stream.read_to_string(&mut theirs).await?;
        Ok(compare_samples(&ours, &theirs))
    })
    .await?;
    world.say(compared);
    drop(exporter);

    measure(world, &cluster, &leader, &page).await?;
    world.remove_namespace(&namespace).await
}

/// The name, the labels and the value of each of PostgreSQL's samples. No label of this scenario has a comma.
fn samples(text: &str) -> Vec<(&str, BTreeSet<&str>, f64)> {
    let lines = text.lines().filter(|line| line.starts_with("pg_")).filter_map(|line| line.rsplit_once(' '));
    lines
        .filter_map(|(series, value)| {
            let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
            Some((name, labels.split_terminator(',').collect(), value.parse().ok()?))
        })
        .collect()
}

fn compare_samples(ours: &str, theirs: &str) -> Result<String, String> {
    let (ours, theirs) = (samples(ours), samples(theirs));
    let (mut names, mut values, mut differences) = (BTreeSet::new(), 0, Vec::new());
    for (name, labels, value) in &ours {
        names.insert(*name);
        if labels.iter().any(|it| it.starts_with("datname=") && *it != r#"datname="quiet""#) {
            continue;
        }
        // The exporter splits some series by further labels.
        let same: Vec<f64> =
            theirs.iter().filter(|it| it.0 == *name && it.1.is_superset(labels)).map(|it| it.2).collect();
        let tolerance = if name.ends_with("_duration") { 5.0 } else { 0.001 };
        values += 1;
        if same.is_empty() || (same.iter().sum::<f64>() - value).abs() > tolerance {
            differences.push(format!("{name}{labels:?}: {value} and {same:?}"));
        }
    }
    let is_complete =
        ["pg_database_size_bytes", "pg_stat_replication_pg_wal_lsn_diff"].iter().all(|it| names.contains(it));
    if differences.is_empty() && is_complete {
        Ok(format!("{values} values of {} metrics are those of postgres_exporter", names.len()))
    } else {
        Err(format!("{} metrics; {}", names.len(), differences.join("\n")))
    }
}

/// Alternates whole scrapes with scrapes of the agent alone, which show the cost of the way through the API server.
async fn measure(world: &E2eWorld, cluster: &Cluster, leader: &str, page: &str) -> Result<()> {
    let tables =
        "DO $$BEGIN FOR n IN 1..100 LOOP EXECUTE format('CREATE TABLE t%s AS SELECT 1', n); END LOOP; END$$";
    sql(world, cluster, "CREATE DATABASE model").await?;
    exec(world, &cluster.namespace, leader, &["psql", "-U", "postgres", "-d", "model", "-c", tables]).await?;
    for number in 1..100 {
        sql(world, cluster, &format!("CREATE DATABASE d{number} TEMPLATE model STRATEGY file_copy")).await?;
    }
    let (mut whole, mut alone, mut text) = (Vec::new(), Vec::new(), String::new());
    for _ in 0..SCRAPES {
        // The agent answers from its last reading for a second.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let start = Instant::now();
        text = world.get(page).await?;
        whole.push(start.elapsed());
        let start = Instant::now();
        world.get(&format!("{page}?{}", ports::ONLY_AGENT_METRICS)).await?;
        alone.push(start.elapsed());
    }
    ensure!(text.contains(r#"datname="d99""#) && text.contains("pg_exporter_last_scrape_error 0"), "{text}");
    whole.sort();
    alone.sort();
    let peak = peak_of_agent_kib(world, &cluster.namespace, leader).await?;
    world.say(format!(
        "{} samples; median of {SCRAPES} scrapes {:.0?} (at most {:.0?}), of the agent alone {:.0?}; the agent's peak is {:.1} MiB",
        samples(&text).len(), whole[SCRAPES / 2], whole[SCRAPES - 1], alone[SCRAPES / 2], crate::world::kib_to_mib(peak)
    ));
    Ok(())
}
