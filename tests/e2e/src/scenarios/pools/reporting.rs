//! Reporting members let long queries finish, and passive members never get in the way of the others.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::requests::{Request as _, Restart};
use serde_json::json;

use super::{
    REPORTING, REPORTING_URI, SHADOW, changed, create, ensure_answer, reporting, set_pools, shadow,
    wait_for_answer, whole,
};
use crate::cluster::{HANG_LIMIT, HEAL_TIMEOUT};
use crate::faults::{self, Fault, Victim};
use crate::scenarios::failover::{run_fault_on, start_bystander, wait_for_next_epoch};
use crate::snapshot::ClusterSnapshot;
use crate::steps::{expect_condition, sql};
use crate::workbench::{Job, Workbench};
use crate::world::{E2eWorld, now};

const QUERY_TIME: Duration = Duration::from_secs(600);
const TABLE: &str = "SET ROLE app; CREATE TABLE stock AS SELECT generate_series(1, 10000) AS id, 1 AS amount";
const SUM: &str = "SELECT sum(amount) FROM stock";
const RUNNING: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

/// Starts one statement that reads the table before and after a sleep, with the same snapshot.
async fn start_report<'a>(bench: &'a Workbench<'_>, time: Duration) -> Result<Job<'a>> {
    let query = format!("SELECT 'report', ({SUM}), pg_sleep({}), ({SUM} WHERE id > 0)", time.as_secs());
    bench.spawn(r#"psql -XAtc "$2" "$1""#, &[&bench.uri(REPORTING_URI).await?, &query]).await
}

pub(crate) async fn run_long_query(world: &E2eWorld) -> Result<()> {
    let feedback = json!({"parameters": {"hot_standby_feedback": "on"}});
    let cluster =
        create(world, &json!({"instances": 1, "postgres": feedback, "pools": [reporting()]})).await?;
    sql(world, &cluster, &format!("{TABLE}; RESET ROLE; CREATE EXTENSION pgstattuple")).await?;
    wait_for_answer(world, &cluster, REPORTING, SUM, "10000").await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let report = start_report(&bench, QUERY_TIME).await?;
    wait_for_answer(world, &cluster, REPORTING, RUNNING, "1").await?;
    let (start, mut rounds) = (Instant::now(), 0);
    while start.elapsed() < QUERY_TIME {
        sql(world, &cluster, "UPDATE stock SET amount = amount + 1").await?;
        sql(world, &cluster, "VACUUM stock").await?;
        let dead = sql(world, &cluster, "SELECT dead_tuple_count FROM pgstattuple('stock')").await?;
        ensure!(dead == "0", "VACUUM has left {dead} dead rows after {:?}", start.elapsed());
        let seen = cluster.snapshot(world).await?;
        ensure!(seen.member(REPORTING).is_some_and(|pod| pod.ready), "unready during the query: {seen}");
        rounds += 1;
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
    report.wait_for("report|10000||10000").await?;
    world
        .say(format!("the query of {QUERY_TIME:?} has finished beside {rounds} rounds of UPDATE and VACUUM"));
    wait_for_answer(world, &cluster, REPORTING, SUM, &(10000 * (rounds + 1)).to_string()).await?;
    world.remove_namespace(&cluster.namespace).await
}

pub(crate) async fn stay_passive(world: &E2eWorld) -> Result<()> {
    let pools = [reporting(), shadow("1h")];
    // With `block`, the measured gap would last until the second member has returned.
    let cluster =
        create(world, &json!({"instances": 2, "durability": {"whenShort": "continue"}, "pools": pools}))
            .await?;
    let senders = "SELECT string_agg(sync_state, ',' ORDER BY sync_state) FROM pg_stat_replication";
    ensure_answer(world, &cluster, &cluster.leader(world).await?, senders, "async,async,quorum").await?;

    // A query that blocks replay keeps the member from a new leader, so the agent ends it.
    sql(world, &cluster, TABLE).await?;
    wait_for_answer(world, &cluster, REPORTING, SUM, "10000").await?;
    let bench = Workbench::start(world, &cluster, None).await?;
    let report = start_report(&bench, QUERY_TIME).await?;
    wait_for_answer(world, &cluster, REPORTING, RUNNING, "1").await?;
    sql(world, &cluster, "TRUNCATE stock; INSERT INTO stock VALUES (1, 7)").await?;
    run_fault_on(world, &cluster, Fault::Postmaster, 2).await?;
    report.wait_until_ended().await?;
    wait_for_answer(world, &cluster, REPORTING, SUM, "7").await?;

    // Without the members that can lead, nobody does.
    let before = whole(world, &cluster).await?;
    for member in &before.members {
        faults::freeze(world, &Victim::of(&cluster, member)?).await?;
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    // The kubelet may have restarted the frozen members meanwhile.
    let seen = cluster.snapshot(world).await?;
    ensure!(
        before.members.iter().any(|it| seen.leader() == Some(&it.name)),
        "a passive member leads: {seen}"
    );
    for pod in [REPORTING, SHADOW] {
        ensure_answer(world, &cluster, pod, "SELECT pg_is_in_recovery()", "t").await?;
    }
    faults::end_all(world).await?;

    let before = whole(world, &cluster).await?;
    let client = start_bystander(world, &cluster, &before).await?;
    for member in &before.passive {
        faults::freeze(world, &Victim::of(&cluster, member)?).await?;
    }
    let since = now();
    Fault::Delete.inject(world, &cluster, before.leader_pod()?).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    client.wait_until_resumed(world, now()).await?;
    client.report_gap(world, "gap with frozen passive members", since, Fault::Delete.target()).await?;
    faults::end_all(world).await?;
    whole(world, &cluster).await?;

    // Passive members that no node takes hold up no roll-out.
    let nowhere = json!({"scheduling": {"nodeSelector": {"matriarch.dev/e2e": "nowhere"}}});
    set_pools(
        world,
        &cluster,
        &[
            pools[0].clone(),
            pools[1].clone(),
            changed(json!({"name": "lost", "role": "reporting"}), &nowhere),
        ],
    )
    .await?;
    expect_condition(world, &cluster, Kind::Degraded, "True", "pg--lost-0").await?;
    let before = cluster.snapshot(world).await?;
    cluster.patch(world, &Restart(now().to_string()).patch()).await?;
    let problem = |seen: &ClusterSnapshot| {
        let old = seen.members.iter().find(|pod| before.pods().any(|old| old.uid == pod.uid));
        old.map(|pod| format!("{} is not replaced", pod.name)).or_else(|| seen.electable_deficiency(2))
    };
    let after = cluster.wait_while(world, "the roll-out", HEAL_TIMEOUT + HANG_LIMIT, problem).await?;
    ensure!(!after.member("pg--lost-0").context("the pod is missing")?.ready, "it runs: {after}");
    expect_condition(world, &cluster, Kind::Ready, "True", "").await?;
    client.finish(world, &cluster).await?;
    world.remove_namespace(&cluster.namespace).await
}
