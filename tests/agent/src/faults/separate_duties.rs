//! Tests that a duty of the leader that keeps failing does not hold up its other duties.

use anyhow::Result;
use libtest_mimic::Trial;
use postgres::Session;

use crate::objects::READ_SLICE;
use crate::pools::checks::{wait_for_label, wait_for_writes, wait_until_current};
use crate::suite::{NETWORK, on_new_cluster, trial, unless_hanging};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

const TAKE_ALL_SLOTS: &str = "SELECT pg_create_physical_replication_slot('leaked_' || n) \
    FROM generate_series((SELECT count(*) + 1 FROM pg_replication_slots), \
    current_setting('max_replication_slots')::bigint) n";

pub(crate) fn trials() -> Vec<Trial> {
    let slots = trial("no-free-slot", async |binaries| {
        let cluster = TestCluster::with_members(NETWORK, binaries, 3).await;
        unless_hanging(lose_standby_without_free_slot(&cluster)).await.inspect_err(|_| cluster.print_logs())
    });
    vec![on_new_cluster("refused-labels", report_despite_refusals).with_kind("long"), slots.with_kind("long")]
}

async fn report_despite_refusals(cluster: &TestCluster) -> Result<()> {
    cluster.api.refuse_writes_of(&["pg-0", READ_SLICE]);
    cluster.start_both().await?;
    until("the status", || cluster.status_from("pg-0").map(drop)).await?;
    wait_for_label(cluster, "pg-1", Some("replica")).await?;
    wait_for_leaders_problem(cluster, |it| it.contains("pg-pgread") && it.contains("Forbidden")).await?;
    cluster.api.refuse_writes_of(&["pg-0"]);
    wait_for_leaders_problem(cluster, |it| it.contains("label") && !it.contains("pg-pgread")).await?;
    cluster.api.refuse_writes_of(&[]);
    wait_for_label(cluster, "pg-0", Some("master")).await?;
    wait_for_leaders_problem(cluster, str::is_empty).await
}

async fn lose_standby_without_free_slot(cluster: &TestCluster) -> Result<()> {
    cluster.change_settings(&serde_json::json!({"durability": {"whenShort": "continue"}}));
    cluster.start_both().await?;
    let session = Session::open(&cluster.member("pg-0").layout, WAIT_TIMEOUT).await?;
    session.batch("take all slots", TAKE_ALL_SLOTS).await?;
    cluster.member("pg-2").start();
    wait_for_leaders_problem(cluster, |it| it.contains("all replication slots are in use")).await?;
    cluster.member("pg-1").kill();
    wait_for_writes(cluster).await?;
    // A new agent prepares both peers in one act, of which only one has a slot.
    cluster.member("pg-0").kill_agent();
    cluster.member("pg-1").start();
    wait_until_current(cluster, cluster.member("pg-1")).await?;
    cluster.wait_for_roles("the standby's return", "pg-0", Some("pg-1")).await
}

async fn wait_for_leaders_problem(cluster: &TestCluster, is_expected: fn(&str) -> bool) -> Result<()> {
    until("the problem of pg-0", || {
        let status = cluster.status_from("pg-0")?;
        let problem = status["members"][0]["problem"].as_str().unwrap_or_default();
        if is_expected(problem) { Ok(()) } else { Err(status.to_string()) }
    })
    .await
}
