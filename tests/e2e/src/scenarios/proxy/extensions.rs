//! The examples of `docs/reference/extensions.md`, with Debian's packages.

use anyhow::{Context, Result, ensure};
use api::{PostgresDatabase, ProxyMode};
use serde_json::json;

use super::{PROXIED, PROXIED_READS, wait_for_proxies};
use crate::cluster::{Cluster, FORM_TIMEOUT, HANG_LIMIT, HEAL_TIMEOUT, merge};
use crate::faults::Fault;
use crate::scenarios::databases::create_and_wait;
use crate::scenarios::failover::{switch_over, wait_for_next_epoch};
use crate::steps::sql;
use crate::wait;
use crate::workbench::{Session, Workbench};
use crate::world::E2eWorld;

const PAGE: &str = include_str!("../../../../../docs/reference/extensions.md");
const IMAGE: &str = "rig.test/pg-extensions:17";
const PLACES: &str = "
CREATE TABLE places (id int, spot geography, embedding vector(2));
CREATE INDEX ON places USING gist (spot);
CREATE INDEX ON places USING hnsw (embedding vector_l2_ops);
INSERT INTO places SELECT -n, ST_Point(-n, 0, 4326), ARRAY[-n, 0] FROM generate_series(1, 50) n;";
/// The index returns only `hnsw.ef_search` rows, so their number shows that both are in effect.
const SEARCHES: &str = "
SET enable_seqscan = off;
SET hnsw.ef_search = 7;
PREPARE alike(vector) AS SELECT max(id), count(*) FROM (SELECT id FROM places ORDER BY embedding <-> $1 LIMIT 30) s;
PREPARE near(geography) AS SELECT id, round(ST_X(ST_Transform(spot::geometry, 3857)) / 111319)
    FROM places WHERE ST_DWithin(spot, $1, 1000);";

/// Fails if an extension stops working after a change of primary, or costs a session its connection or state.
pub(crate) async fn follow_manual(world: &E2eWorld) -> Result<()> {
    for mode in [ProxyMode::Session, ProxyMode::Transaction] {
        let cluster = create(world, mode).await?;
        Box::pin(change_primaries(world, &cluster)).await.with_context(|| format!("in the mode {mode:?}"))?;
        world.remove_namespace(&cluster.namespace).await?;
    }
    Ok(())
}

fn block(words: &str) -> Result<&'static str> {
    let mut blocks = PAGE.split("```").skip(1).step_by(2).filter_map(|it| Some(it.split_once('\n')?.1));
    blocks.find(|it| it.contains(words)).with_context(|| format!("the manual has no block with {words}"))
}

async fn create(world: &E2eWorld, mode: ProxyMode) -> Result<Cluster> {
    let namespace = world.namespace("extensions").await?;
    let mut change = serde_yaml::from_str(block("sharedPreloadLibraries")?)?;
    merge(&mut change, &json!({"spec": {"image": IMAGE, "proxy": {"mode": mode}}}));
    let cluster = Cluster::minimal(world, &namespace, &change).await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    let database: PostgresDatabase = serde_yaml::from_str(block("kind: PostgresDatabase")?)?;
    create_and_wait(world, &world.api(&namespace), &database, |it| it.status.as_ref()).await?;
    sql(world, &cluster, block("GRANT")?).await?;
    wait_for_proxies(world, &cluster).await?;
    Ok(cluster)
}

async fn change_primaries(world: &E2eWorld, cluster: &Cluster) -> Result<()> {
    let bench = Workbench::start(world, cluster, None).await?;
    // The proxy does not carry a session that has called `create_parent`, as the page says.
    let migration = bench.open_session(&bench.uri(PROXIED).await?).await?;
    migration.run(&block("create_parent")?.replace("@hourly", "1 seconds")).await?;
    migration.close().await?;
    let writer = bench.open_session(&bench.uri(PROXIED).await?).await?;
    writer.run(PLACES).await?;
    writer.run(SEARCHES).await?;
    let reader = bench.open_session(&bench.uri(PROXIED_READS).await?).await?;
    wait_for_answer(&reader, "SELECT to_regclass('places');", "places").await?;
    reader.run(SEARCHES).await?;
    use_extensions(&writer, &reader, 1).await?;

    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    Fault::Postmaster.inject(world, cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, cluster, &before).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let former = before.leader_pod()?.name.clone();
    ensure!(cluster.leader(world).await? != former, "{former} still leads");
    use_extensions(&writer, &reader, 2).await.context("after the failover")?;

    switch_over(world, cluster, Some(former)).await?;
    use_extensions(&writer, &reader, 3).await.context("after the switchover")?;
    let runs = "SELECT status, return_message, count(*) FROM cron.job_run_details GROUP BY 1, 2;";
    world.say(format!("runs of the job: {}", writer.run(runs).await?));
    bench.delete().await
}

/// Each round needs a partition that only the job can make, and finds a new row by both indexes.
async fn use_extensions(writer: &Session<'_>, reader: &Session<'_>, round: u8) -> Result<()> {
    let days = 10 * round;
    writer.run(&format!("UPDATE partman.part_config SET premake = {days};")).await?;
    writer.run("INSERT INTO events VALUES (now());").await?;
    let exists = format!(
        "SELECT to_regclass('events_p' || to_char(now() + '{} days', 'YYYYMMDD')) IS NOT NULL;",
        days - 2
    );
    wait_for_answer(writer, &exists, "t").await?;

    let (spot, embedding) = (format!("'POINT({round} 0)'"), format!("'[{round},0]'"));
    writer.run(&format!("INSERT INTO places VALUES ({round}, {spot}, {embedding});")).await?;
    for session in [writer, reader] {
        wait_for_answer(session, &format!("EXECUTE near({spot});"), &format!("{round}|{round}")).await?;
        wait_for_answer(session, &format!("EXECUTE alike({embedding});"), &format!("{round}|7")).await?;
        session.check().await?;
    }
    Ok(())
}

async fn wait_for_answer(session: &Session<'_>, query: &str, expected: &str) -> Result<()> {
    wait::until(&format!("{query} gives {expected}"), HANG_LIMIT, async || {
        let answer = session.run(query).await?;
        wait::when(answer == expected, || answer)
    })
    .await
}
