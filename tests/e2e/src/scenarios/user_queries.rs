//! `spec.monitoring.queries` with the manual's example, and with mistakes beside it.

use anyhow::{Context, Result};
use api::names::{self, ports};
use k8s_openapi::api::{core::v1::ConfigMap, events::v1::Event};
use kube::api::{ListParams, PostParams};
use serde_json::json;

use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::plugin::PluginUser;
use crate::steps::sql;
use crate::wait;
use crate::world::{E2eWorld, merge_patch};

const MANUAL: &str = include_str!("../../../../docs/monitoring.md");
const WRONG: &str = "
typo: {query: SELECT 1 AS n FROM nowhere, metrics: [n: {usage: GAUGE}]}
huge: {query: \"SELECT repeat('x', 100000000)::int AS n\", metrics: [n: {usage: GAUGE}]}
pg_wal: {query: SELECT 1 AS segments, metrics: [segments: {usage: GAUGE}]}
partly: {query: SELECT count(*) FROM public.orders, target_databases: ['*'], metrics: [count: {usage: GAUGE}]}
";
const OF_CLOUDNATIVE_PG: &str = "
old: {name: made, runonserver: '<14.0.0', query: SELECT nothing, metrics: [at: {usage: GAUGE}]}
new:
  name: made
  runonserver: '>=14.0.0'
  target_databases: ['*']
  predicate_query: SELECT to_regclass('public.orders') IS NOT NULL
  query: SELECT DISTINCT current_database() AS datname, to_timestamp(90) AS at FROM public.orders
  metrics: [datname: {usage: LABEL}, at: {usage: GAUGE}]
";
const SAMPLE: &str = "orders_count{state=\"open\"} 2";

pub(crate) async fn run(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("queries").await?;
    let cluster = Cluster::minimal(
        world,
        &namespace,
        &json!({"spec": {"instances": 2, "durability": {"whenShort": "block"}}}),
    )
    .await?;
    let before = cluster.wait_until_whole(world, 2, FORM_TIMEOUT).await?;
    let block = |words| {
        let mut blocks = MANUAL.split("```").skip(1).step_by(2).filter_map(|it| Some(it.split_once('\n')?.1));
        blocks.find(|it| it.contains(words)).with_context(|| format!("the manual has no block with {words}"))
    };
    let maps = world.api::<ConfigMap>(&namespace);
    maps.create(&PostParams::default(), &serde_yaml::from_str(block("kind: ConfigMap")?)?).await?;
    merge_patch(
        &maps,
        "shop-metrics",
        &json!({"data": {"wrong.yaml": WRONG, "cnpg.yaml": OF_CLOUDNATIVE_PG}}),
    )
    .await?;
    sql(world, &cluster, "CREATE TABLE orders AS SELECT 'open' AS state FROM generate_series(1, 2)").await?;
    sql(world, &cluster, block("GRANT")?).await?;
    cluster.patch(world, &serde_yaml::from_str(block("  monitoring:")?)?).await?;

    let expect = async |line: &str, is_there: bool| {
        for pod in [0, 1].map(|ordinal| names::pod(&cluster.name, ordinal)) {
            let page = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{}/proxy/metrics", ports::HTTP);
            wait::until(&format!("{pod} exports {line}: {is_there}"), HEAL_TIMEOUT, async || {
                let text = world.get(&page).await?;
                wait::when(text.lines().any(|it| it == line) == is_there, || "not yet".to_owned())
            })
            .await?;
        }
        anyhow::Ok(())
    };
    expect(SAMPLE, true).await?;
    expect("made_at{datname=\"app\"} 90", true).await?;
    expect("partly_count 2", true).await?;
    expect("matriarch_agent_failed_queries 4", true).await?;
    let user = PluginUser::new(world, &namespace, "edit").await?;
    world.say(user.expect_words(0, "status", "the query partly: it fails in 1 of 2 databases").await?);
    let notes = wait::until("an Event for each wrong query", HEAL_TIMEOUT, async || {
        let events = world.api::<Event>(&namespace).list(&ListParams::default()).await?;
        let failed = events.into_iter().filter(|it| it.reason.as_deref() == Some("MonitoringQueryFailed"));
        let notes = failed.filter_map(|it| it.note).collect::<Vec<_>>().join("\n");
        let has_all =
            ["\"nowhere\" does not exist", "256 KiB", "pg_wal_segments"].iter().all(|it| notes.contains(it));
        Ok(if has_all { Ok(notes) } else { Err(notes) })
    })
    .await?;
    world.say(notes);
    merge_patch(&maps, "shop-metrics", &json!({"data": {"wrong.yaml": null}})).await?;
    expect("matriarch_agent_failed_queries 0", true).await?;
    cluster.patch(world, &json!({"spec": {"monitoring": null}})).await?;
    expect(SAMPLE, false).await?;
    cluster.wait_until_whole(world, 2, HEAL_TIMEOUT).await?.ensure_untouched_since(&before)?;
    world.remove_namespace(&namespace).await
}
