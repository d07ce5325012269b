//! Tests that a member which was away, or has diverged, follows the leader again.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::PoolRole;
use libtest_mimic::Trial;
use postgres::Session;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::faults::load::execute;
use crate::member::LocalMember;
use crate::pools::checks::{holds, wait_for_writes, wait_until_current, wait_until_holds};
use crate::suite::{NETWORK, on_new_cluster, trial, unless_hanging};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, pool_member, until};

const FILL_SEGMENTS: &str = "\
SELECT pg_logical_emit_message(true, 'test', ''), pg_switch_wal() FROM generate_series(1, 3)";
/// Longer than the pause between two updates of a standby's slots.
const SLOT_UPDATE: Duration = Duration::from_secs(13);

pub(crate) fn trials() -> Vec<Trial> {
    let forks = trial("rejoin-forks-in-one-segment", async |binaries| {
        let cluster = TestCluster::with_pools(NETWORK, binaries, &[("away", PoolRole::Reporting)]).await;
        unless_hanging(it_follows_forks_in_one_segment(&cluster)).await.inspect_err(|_| cluster.print_logs())
    });
    let all = [
        forks,
        on_new_cluster("rejoin-undone-parameters", it_replays_past_undone_parameters),
        on_new_cluster("rejoin-by-rewind", it_is_rewound_to_a_long_checkpoint),
        on_new_cluster("rejoin-by-clone", it_is_cloned_if_the_redo_point_is_gone),
    ];
    all.into_iter().map(|trial| trial.with_kind("long")).collect()
}

async fn it_follows_forks_in_one_segment(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let away = cluster.member(&pool_member("away"));
    away.start();
    wait_until_current(cluster, away).await?;
    away.kill();
    switch_over(cluster, "pg-0", "pg-1").await?;
    let successor = cluster.member("pg-1");
    let middle = query(successor, "SELECT pg_walfile_name(pg_current_wal_lsn())").await?;
    // With archiving on, a clean stop would begin a new segment (P23).
    successor.signal_postgres(Signal::KILL);
    cluster.wait_for_roles("the failover", "pg-0", Some("pg-1")).await?;
    wait_until_current(cluster, successor).await?;
    let last = query(cluster.member("pg-0"), "SELECT pg_walfile_name(pg_current_wal_lsn())").await?;
    ensure!(middle.get(8..) == last.get(8..), "the forks are in {middle} and {last}");
    // A promotion renames the file like this if archiving is on, and a rewind copies that name.
    let file = successor.layout.wal().join(middle);
    let partial = file.with_extension("partial");
    if file.exists() {
        fs::rename(&file, &partial)?;
    }
    ensure!(partial.exists(), "pg-1 lacks the segment of the forks");
    switch_over(cluster, "pg-0", "pg-1").await?;
    away.start();
    wait_until_current(cluster, away).await?;
    ensure!(successes(away, "reclone") == 0, "it was cloned anew");
    Ok(())
}

/// The control file holds only the latest values, so two parameters are raised in turn (P19).
async fn it_replays_past_undone_parameters(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    let primary = cluster.member("pg-0");
    let standby = cluster.member("pg-1");
    wait_until_current(cluster, standby).await?;
    standby.kill();
    cluster.wait_for_roles("the leader is alone", "pg-0", None).await?;
    let needed = primary.layout.wal().join(query(primary, "SELECT pg_walfile_name(pg_switch_wal())").await?);
    execute(primary, "CHECKPOINT").await?;
    for (connections, workers) in [("40", "4"), ("30", "6"), ("35", "4"), ("30", "4")] {
        restart_with(cluster, &json!({"max_connections": connections, "max_worker_processes": workers}))
            .await?;
    }
    // An agent resumes replay when it begins to follow, which would hide the pause. So the WAL comes later.
    fs::set_permissions(&needed, Permissions::from_mode(0o000))?;
    let before = successes(standby, "follow");
    standby.start();
    wait_for_success(standby, "follow", before).await?;
    fs::set_permissions(&needed, Permissions::from_mode(0o600))?;
    wait_until_current(cluster, standby).await?;
    ensure!(successes(standby, "restart") > 0, "its replay has never paused");
    Ok(())
}

async fn restart_with(cluster: &TestCluster, parameters: &Value) -> Result<()> {
    let primary = cluster.member("pg-0");
    let before = successes(primary, "restart");
    // A restart waits for all electable members.
    let members = json!({"pg-1": {"electable": false}});
    cluster.change_settings(
        &json!({"postgres": {"parameters": parameters}, "restart": ["pg-0"], "members": members}),
    );
    wait_for_success(primary, "restart", before).await?;
    cluster.change_settings(&json!({"restart": [], "members": {"pg-1": {"electable": true}}}));
    wait_for_writes(cluster).await
}

async fn it_is_rewound_to_a_long_checkpoint(cluster: &TestCluster) -> Result<()> {
    diverge_after_a_long_checkpoint(cluster).await?;
    ensure!(count_clones_at_return(cluster).await? == 0, "it was cloned anew");
    Ok(())
}

async fn it_is_cloned_if_the_redo_point_is_gone(cluster: &TestCluster) -> Result<()> {
    let checkpoint = diverge_after_a_long_checkpoint(cluster).await?;
    let advance =
        "SELECT pg_replication_slot_advance(slot_name, greatest(restart_lsn, $1::text::pg_lsn))::text
                     FROM pg_replication_slots";
    let session = Session::open(&cluster.member("pg-1").layout, WAIT_TIMEOUT).await?;
    session.rows("give up the redo point", advance, &[&checkpoint]).await?;
    ensure!(count_clones_at_return(cluster).await? == 1, "it was not cloned once");
    Ok(())
}

/// Kills `pg-0` with WAL that its successor lacks. Their last common checkpoint spans several segments.
/// Returns the position of that checkpoint's record.
async fn diverge_after_a_long_checkpoint(cluster: &TestCluster) -> Result<String> {
    let parameters = json!({"wal_keep_size": "0", "max_wal_size": "32GB", "checkpoint_timeout": "1h",
        "max_slot_wal_keep_size": "1GB"});
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}}));
    cluster.start_both().await?;
    let primary = cluster.member("pg-0");
    execute(primary, "CREATE TABLE public.pages AS SELECT repeat('x', 900) FROM generate_series(1, 400)")
        .await?;
    // A spread checkpoint writes ten pages a second.
    let fill = async {
        let has_begun = "SELECT bool_or(wait_event = 'CheckpointWriteDelay') FROM pg_stat_activity";
        wait_until_holds(primary, has_begun).await?;
        execute(primary, FILL_SEGMENTS).await
    };
    tokio::try_join!(execute(primary, "SELECT pg_backup_start('test', false)"), fill)?;
    let is_long = "SELECT pg_walfile_name(checkpoint_lsn) > redo_wal_file FROM pg_control_checkpoint()";
    ensure!(holds(primary, is_long).await?, "the checkpoint lies within one segment");
    let checkpoint = query(primary, "SELECT checkpoint_lsn::text FROM pg_control_checkpoint()").await?;
    execute(primary, FILL_SEGMENTS).await?;
    tokio::time::sleep(SLOT_UPDATE).await;

    let session = Session::open(&primary.layout, WAIT_TIMEOUT).await?;
    let walsender = primary.process(": walsender").and_then(Pid::from_raw).context("no walsender")?;
    kill_process(walsender, Signal::STOP)?;
    session.batch("diverge", "DELETE FROM public.pages").await?;
    primary.kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    Ok(checkpoint)
}

async fn count_clones_at_return(cluster: &TestCluster) -> Result<usize> {
    execute(cluster.member("pg-1"), "CHECKPOINT").await?;
    let former = cluster.member("pg-0");
    former.start();
    cluster.wait_for_roles("the former leader follows", "pg-1", Some("pg-0")).await?;
    wait_until_current(cluster, former).await?;
    ensure!(successes(former, "rewind") == 1, "it was not rewound once");
    Ok(successes(former, "reclone"))
}

async fn switch_over(cluster: &TestCluster, from: &str, to: &str) -> Result<()> {
    cluster.change_settings(&json!({"handoverAway": [from]}));
    until("the switchover", || cluster.status_from(to).map(drop)).await?;
    cluster.change_settings(&json!({"handoverAway": []}));
    cluster.wait_for_roles("the former leader follows", to, Some(from)).await?;
    wait_until_current(cluster, cluster.member(from)).await
}

pub(crate) fn successes(member: &LocalMember, act: &str) -> usize {
    member.log(true).matches(&format!(r#"succeeded","act":"{act}""#)).count()
}

async fn wait_for_success(member: &LocalMember, act: &str, before: usize) -> Result<()> {
    until(act, || if successes(member, act) > before { Ok(()) } else { Err("no success".to_owned()) }).await
}

async fn query(member: &LocalMember, query: &'static str) -> Result<String> {
    Ok(Session::open(&member.layout, WAIT_TIMEOUT).await?.value("run a test's query", query, &[]).await?)
}
