//! Tests that the size of a database and its WAL do not make a failover or a return slower than necessary.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use postgres::Session;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use throttle::Throttle;

use crate::member::LocalMember;
use crate::pools::checks::{holds, wait_for_writes, wait_until_current, wait_until_holds};
use crate::suite::{NETWORK, on_new_cluster, trial, unless_hanging};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

/// PostgreSQL prepares one file ahead by itself.
const HAS_SPARE_WAL: &str = "SELECT count(*) > 2 FROM pg_ls_waldir()
    WHERE name ~ '^[0-9A-F]{24}$' AND substr(name, 9) > (SELECT max(substr(name, 9)) FROM pg_ls_waldir(),
        LATERAL pg_split_walfile_name(name) WHERE name ~ '^[0-9A-F]{24}$'
         AND segment_number * pg_size_bytes(current_setting('wal_segment_size')) <=
             CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - '0/0')";

pub(crate) fn trials() -> Vec<Trial> {
    let slow_record = trial("load::slow-record", async |binaries| {
        let cluster = TestCluster::with_members(NETWORK, binaries, 3).await;
        unless_hanging(election_waits_for_a_slow_record(&cluster)).await.inspect_err(|_| cluster.print_logs())
    });
    vec![
        slow_record.with_kind("long"),
        on_new_cluster("load::spare-wal", only_a_primary_with_all_members_keeps_spare_wal)
            .with_kind("long major=17"),
        on_new_cluster("load::one-recovery", former_primary_recovers_once).with_kind("long"),
        on_new_cluster("load::replay-backlog", standby_with_a_backlog_stops_no_commit).with_kind("long"),
    ]
}

/// Both standbys need longer for one record than an idle database would be given.
async fn election_waits_for_a_slow_record(cluster: &TestCluster) -> Result<()> {
    const STALL: Duration = Duration::from_secs(6);
    const BOTH_VOTE: &str = "SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'";
    cluster.change_settings(&json!({"postgres": {"parameters": rare_checkpoints()}}));
    cluster.start_both().await?;
    cluster.member("pg-2").start();
    let (leader, standbys) = cluster.members.split_first().context("no members")?;
    wait_until_holds(leader, BOTH_VOTE).await?;
    write_wal(leader, 1024).await?;
    for standby in standbys {
        wait_until_current(cluster, standby).await?;
    }
    // On a busy machine, the standbys fall behind during the writes, and leave the electorate for a while.
    cluster.wait_for_two_voters().await?;
    wait_until_holds(leader, BOTH_VOTE).await?;
    let replayers: Vec<_> =
        standbys.iter().filter_map(|it| it.process(": startup").and_then(Pid::from_raw)).collect();
    ensure!(replayers.len() == 2);
    replayers.iter().try_for_each(|pid| kill_process(*pid, Signal::STOP))?;
    let epoch = cluster.record().context("no record")?.epoch;
    leader.signal_postgres(Signal::KILL);
    tokio::time::sleep(STALL).await;
    let explained = until("the status names the slow record", || {
        let status = cluster.status().to_string();
        status.contains("slow WAL record").then_some(()).ok_or(status)
    })
    .await;
    ensure!(cluster.record().is_some_and(|it| it.epoch == epoch), "the crashed leader has not waited");
    replayers.iter().try_for_each(|pid| kill_process(*pid, Signal::CONT)).context("a standby was killed")?;
    explained?;
    until("a new leader", || cluster.status_from("pg-1").or(cluster.status_from("pg-2")).map(drop)).await?;
    wait_for_writes(cluster).await?;
    for standby in standbys {
        ensure!(!standby.log(true).contains("does not stop"), "{} was killed", standby.name);
        cluster.writer.verify_rows(&standby.layout, Some(WAIT_TIMEOUT)).await?;
    }
    Ok(())
}

/// A promotion removes spare files one by one, and `pg_rewind` copies them.
async fn only_a_primary_with_all_members_keeps_spare_wal(cluster: &TestCluster) -> Result<()> {
    let parameters = json!({"min_wal_size": "1GB", "max_wal_size": "2GB", "wal_keep_size": "0",
        "max_slot_wal_keep_size": "2GB", "checkpoint_timeout": "1h"});
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}}));
    cluster.start_both().await?;
    let (first, second) = (cluster.member("pg-0"), cluster.member("pg-1"));
    wait_until_holds(first, "SELECT current_setting('wal_recycle')::bool").await?;
    write_wal(first, 64).await?;
    let old = old_wal_file(first)?;
    let both_have_removed_it = async {
        while [first, second].iter().any(|it| it.layout.wal().join(&old).exists()) {
            write_wal(first, 1).await?;
            wait_until_current(cluster, second).await?;
            execute(first, "CHECKPOINT").await?;
            wait_until_current(cluster, second).await?;
            execute(second, "CHECKPOINT").await?;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(WAIT_TIMEOUT, both_have_removed_it).await.context("old WAL stays")??;
    ensure!(holds(first, HAS_SPARE_WAL).await?, "the primary does not recycle");
    ensure!(!holds(second, HAS_SPARE_WAL).await?, "the standby has spare files");

    write_wal(first, 64).await?;
    wait_until_current(cluster, second).await?;
    cluster.wait_for_roles("the standby votes", "pg-0", Some("pg-1")).await?;
    diverge(first).await?;
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    // As if the slot had been advanced just before the failover, so that the next checkpoint frees files.
    let advance = "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn() - 32e6) FROM pg_replication_slots";
    execute(second, advance).await?;
    execute(second, "CHECKPOINT").await?;
    ensure!(!holds(second, HAS_SPARE_WAL).await?, "a rewind would copy spare files");

    first.start();
    cluster.wait_for_roles("the former leader follows", "pg-1", Some("pg-0")).await?;
    wait_until_current(cluster, first).await?;
    wait_until_holds(second, "SELECT current_setting('wal_recycle')::bool").await?;

    // A leader that has handed over is not rewound. Its spare files belong to the old timeline.
    write_wal(second, 64).await?;
    wait_until_current(cluster, first).await?;
    execute(second, "CHECKPOINT").await?;
    ensure!(holds(second, HAS_SPARE_WAL).await?, "the new primary does not recycle");
    cluster.change_settings(&json!({"handoverAway": ["pg-1"]}));
    until("the switchover", || cluster.status_from("pg-0").map(drop)).await?;
    cluster.change_settings(&json!({"handoverAway": []}));
    cluster.wait_for_roles("the former leader follows", "pg-0", Some("pg-1")).await?;
    wait_until_current(cluster, second).await?;
    ensure!(!holds(second, HAS_SPARE_WAL).await?, "the former primary has spare files");
    Ok(())
}

/// A diverged member is not stopped in its crash recovery, which would have to be repeated before the rewind.
async fn former_primary_recovers_once(cluster: &TestCluster) -> Result<()> {
    cluster.change_settings(&json!({"postgres": {"parameters": rare_checkpoints()}}));
    cluster.start_both().await?;
    let former = cluster.member("pg-0");
    write_wal(former, 400).await?;
    wait_until_current(cluster, cluster.member("pg-1")).await?;
    // A standby that falls behind the burst leaves the electorate for a moment.
    cluster.wait_for_roles("the standby votes", "pg-0", Some("pg-1")).await?;
    diverge(former).await?;
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    let before = former.log(true).len();
    former.start();
    let began = std::time::Instant::now();
    let replayer = loop {
        if let Some(pid) = former.process(": startup") {
            break pid;
        }
        ensure!(began.elapsed() < WAIT_TIMEOUT, "no recovery begins");
        tokio::time::sleep(Duration::from_millis(2)).await;
    };
    let _throttle = Throttle::process(replayer, 20 << 20);
    cluster.wait_for_roles("the former leader follows", "pg-1", Some("pg-0")).await?;
    let log = former.log(true).split_off(before);
    let (before_rewind, _) = log.split_once(r#""message":"rewound""#).context("it was not rewound")?;
    ensure!(before_rewind.contains("consistent recovery state reached"), "its recovery was given up");
    cluster.writer.verify_rows(&former.layout, Some(WAIT_TIMEOUT)).await
}

/// Joining the electorate ends a standby's stream, and PostgreSQL reconnects only when it has replayed its WAL.
async fn standby_with_a_backlog_stops_no_commit(cluster: &TestCluster) -> Result<()> {
    const STREAMS: &str = "SELECT count(*) = 1 FROM pg_stat_replication WHERE state = 'streaming'";
    cluster.start_both().await?;
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    execute(leader, "CREATE TABLE public.contended ()").await?;
    wait_until_current(cluster, standby).await?;
    let reader = Session::open(&standby.layout, WAIT_TIMEOUT).await?;
    reader.batch("block the replay", "BEGIN; LOCK public.contended IN ACCESS SHARE MODE").await?;
    let receiver = standby.process(": walreceiver").and_then(Pid::from_raw).context("no walreceiver")?;
    kill_process(receiver, Signal::STOP)?;
    cluster.wait_for_roles("the standby leaves the electorate", "pg-0", None).await?;
    wait_until_holds(leader, "SELECT count(*) = 0 FROM pg_stat_replication").await?;
    execute(leader, "DROP TABLE public.contended").await?;
    write_wal(leader, 32).await?;
    kill_process(receiver, Signal::CONT)?;
    wait_until_holds(leader, STREAMS).await?;
    tokio::time::sleep(Duration::from_secs(8)).await;
    let streams = holds(leader, STREAMS).await;
    reader.batch("let the replay go on", "COMMIT").await?;
    ensure!(streams?, "the stream was ended, so commits waited for a standby that could not reconnect");
    cluster.wait_for_roles("the standby joins after its replay", "pg-0", Some("pg-1")).await?;
    wait_until_current(cluster, standby).await
}

pub(crate) fn rare_checkpoints() -> serde_json::Value {
    json!({"max_wal_size": "32GB", "max_slot_wal_keep_size": "32GB", "checkpoint_timeout": "1h"})
}

/// Kills a primary with WAL that its standby lacks.
pub(crate) async fn diverge(primary: &LocalMember) -> Result<()> {
    let session = Session::open(&primary.layout, WAIT_TIMEOUT).await?;
    let walsender = primary.process(": walsender").and_then(Pid::from_raw).context("no walsender")?;
    kill_process(walsender, Signal::STOP)?;
    session.batch("diverge", "CREATE TABLE public.diverged ()").await?;
    primary.kill();
    Ok(())
}

pub(crate) async fn write_wal(primary: &LocalMember, megabytes: i32) -> Result<()> {
    const WRITE: &str =
        "SELECT count(pg_logical_emit_message(true, 'x', repeat('x', 1048576))) FROM generate_series(1, $1)";
    Session::open(&primary.layout, WAIT_TIMEOUT).await?.rows("write WAL", WRITE, &[&megabytes]).await?;
    Ok(())
}

pub(crate) async fn execute(member: &LocalMember, statement: &str) -> Result<()> {
    Ok(Session::open(&member.layout, WAIT_TIMEOUT).await?.batch("run a test's SQL", statement).await?)
}

/// The tenth file, so that its removal frees several.
fn old_wal_file(member: &LocalMember) -> Result<String> {
    let names =
        fs::read_dir(member.layout.wal())?.flatten().filter_map(|it| it.file_name().into_string().ok());
    let names: std::collections::BTreeSet<_> = names.filter(|name| name.len() == 24).collect();
    names.into_iter().nth(10).context("too few WAL files")
}
