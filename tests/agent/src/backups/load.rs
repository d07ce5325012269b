//! Tests that backups and clones spare the primary, and that members and restores keep the files that they have.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, getpriority_process, kill_process};
use serde_json::json;

use super::chain::Recreated;
use super::fixture::{BackedUpCluster, PREFIX};
use crate::crash_scenarios::remove_wal;
use crate::faults::load::{diverge, execute, rare_checkpoints, write_wal};
use crate::faults::rejoin::successes;
use crate::member::LocalMember;
use crate::pools::checks::{wait_for_writes, wait_until_current};
use crate::test_cluster::{WAIT_TIMEOUT, until};
use crate::under_test::TRACE;

/// 3000 pages from less than a megabyte of WAL. A spread checkpoint needs 300 s for them by itself.
const DIRTY_PAGES: &str = "DROP TABLE IF EXISTS public.dirty;
    CREATE TABLE public.dirty (x text) WITH (fillfactor = 10);
    INSERT INTO public.dirty SELECT repeat('x', 500) FROM generate_series(1, 3000)";
const QUIET_TABLE: &str = "CREATE TABLE public.quiet AS SELECT generate_series(1, 100000) AS a";

/// Neither a clone, a backup nor a failover writes the primary's dirty pages at full speed.
pub(super) async fn checkpoints_are_paced(cluster: &BackedUpCluster) -> Result<()> {
    let mut parameters = rare_checkpoints();
    parameters["shared_buffers"] = "64MB".into();
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}}));
    cluster.start(1).await?;
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    execute(leader, DIRTY_PAGES).await?;
    let before = leader.log(true).len();
    standby.start();
    cluster.wait_for_roles("the clone", "pg-0", Some("pg-1")).await?;
    ensure_paced(leader, before, "the clone")?;

    execute(leader, DIRTY_PAGES).await?;
    let before = leader.log(true).len();
    let checkpointer = leader.process(": checkpointer").and_then(Pid::from_raw).context("no checkpointer")?;
    kill_process(checkpointer, Signal::STOP)?;
    cluster.request_backup("second", "full");
    let yields = until("a backup that yields to PostgreSQL", || {
        let pid = leader.process_with("backup").ok_or("none runs")?;
        let score = fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap_or_default();
        let nice = getpriority_process(Pid::from_raw(pid));
        (score.trim() == "1000" && nice == Ok(10)).then_some(()).ok_or(format!("{score} {nice:?}"))
    });
    yields.await?;
    kill_process(checkpointer, Signal::CONT)?;
    cluster.wait_for_backups(2).await?;
    ensure_paced(leader, before, "the backup")?;

    execute(leader, DIRTY_PAGES).await?;
    wait_until_current(cluster, standby).await?;
    let before = standby.log(true).len();
    diverge(leader).await?;
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    leader.start();
    cluster.wait_for_roles("the rewind", "pg-1", Some("pg-0")).await?;
    ensure_paced(standby, before, "the failover")
}

fn ensure_paced(member: &LocalMember, since: usize, cause: &str) -> Result<()> {
    let log = member.log(true).split_off(since);
    let starts: Vec<_> = log.lines().filter(|line| line.contains("checkpoint starting:")).collect();
    // PostgreSQL 19 says `fast`.
    let is_forced = |line: &&str| line.contains("immediate") || line.contains(" fast");
    ensure!(!starts.is_empty() && !starts.iter().any(is_forced), "after {cause}: {starts:?}");
    Ok(())
}

/// The standby misses WAL of two timelines, which only the archive still has.
pub(super) async fn standby_catches_up_from_the_archive(cluster: &BackedUpCluster) -> Result<()> {
    keep_little_wal(cluster);
    cluster.start(2).await?;
    let (first, second) = (cluster.member("pg-0"), cluster.member("pg-1"));
    second.kill();
    cluster.wait_for_roles("the leader is alone", "pg-0", None).await?;
    remove_wal(cluster, "pg-0").await?;
    second.start();
    cluster.wait_for_roles("the standby's return", "pg-0", Some("pg-1")).await?;
    ensure!(successes(second, "reclone") == 0, "it was cloned anew");
    cluster.writer.verify_rows(&second.layout, Some(WAIT_TIMEOUT)).await?;

    // The former leader stops cleanly and then stays away.
    first.terminate();
    cluster.wait_for_roles("the switchover", "pg-1", None).await?;
    first.kill();
    remove_wal(cluster, "pg-1").await?;
    first.start();
    cluster.wait_for_roles("the former leader's return", "pg-1", Some("pg-0")).await?;
    ensure!(successes(first, "reclone") == 0, "the former leader was cloned anew");
    cluster.writer.verify_rows(&first.layout, Some(WAIT_TIMEOUT)).await
}

/// Neither the leader nor the archive has the WAL that the standby needs. The status says so.
pub(super) async fn backup_is_restored_over_the_copy(cluster: &BackedUpCluster) -> Result<()> {
    keep_little_wal(cluster);
    cluster.start(2).await?;
    cluster.change_settings(&json!({"backup": {"cloneFromSize": "1Mi"}}));
    let standby = cluster.member("pg-1");
    let file = create_quiet_table(cluster).await?;
    wait_until_current(cluster, standby).await?;
    execute(standby, "CHECKPOINT").await?;
    let same = Identity::of(standby.layout.data().join(&file), cluster)?;
    standby.kill();
    cluster.wait_for_roles("the leader is alone", "pg-0", None).await?;
    // As under load, a record begins in the last segment before the gap.
    write_wal(cluster.member("pg-0"), 10).await?;
    let lost = cluster.archive_all("pg-0").await?;
    remove_wal(cluster, "pg-0").await?;
    cluster.request_backup("second", "full");
    cluster.wait_for_backups(2).await?;
    fs::remove_file(cluster.store.find(PREFIX, &format!("{lost}-")).map_err(anyhow::Error::msg)?)?;
    standby.start();
    cluster.wait_for_roles("the standby's return", "pg-0", Some("pg-1")).await?;
    let log = standby.log(true);
    ensure!(log.contains("cloned from a backup"), "the leader was copied");
    ensure!(log.contains(&format!("lacks {lost}")), "nothing says why the archive has not helped");
    same.ensure_kept()?;
    cluster.writer.verify_rows(&standby.layout, Some(WAIT_TIMEOUT)).await
}

/// The archive lacks the file of one timeline, as it does if an election has skipped that number. Later it has another
/// cluster's file for the leader's timeline.
pub(super) async fn only_the_leaders_history_is_needed_and_followed(cluster: &BackedUpCluster) -> Result<()> {
    keep_little_wal(cluster);
    cluster.start(2).await?;
    cluster.change_settings(&json!({"backup": {"cloneFromSize": "1Mi"}}));
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    for (from, to) in [("pg-0", "pg-1"), ("pg-1", "pg-0")] {
        cluster.switch_over(from, to).await?;
        cluster.archive_all(to).await?;
    }
    standby.kill();
    cluster.wait_for_roles("the leader is alone", "pg-0", None).await?;
    fs::remove_dir_all(standby.layout.volume())?;
    fs::create_dir(standby.layout.volume())?;
    fs::remove_file(cluster.store.find(PREFIX, "00000002.history").map_err(anyhow::Error::msg)?)?;
    standby.start();
    cluster.wait_for_roles("the new standby", "pg-0", Some("pg-1")).await?;
    ensure!(standby.log(true).contains("cloned from a backup"), "the leader was copied");
    wait_until_current(cluster, standby).await?;

    standby.kill();
    cluster.wait_for_roles("the leader is alone again", "pg-0", None).await?;
    remove_wal(cluster, "pg-0").await?;
    let foreign = cluster.root().join("00000003.history");
    fs::write(&foreign, "1\t0/1000028\tof a copy\n")?;
    let mut push = Command::new(Path::new(api::names::paths::PGBACKREST).join("pgbackrest"));
    push.arg("--config").arg(leader.tls().join("pgbackrest/archive-main/pgbackrest.conf")).env_clear();
    ensure!(
        push.args(["--stanza=postgres", "archive-push"]).arg(foreign).status()?.success(),
        "the push fails"
    );
    let before = standby.log(true).len();
    standby.start();
    cluster.wait_for_roles("the standby's return", "pg-0", Some("pg-1")).await?;
    let log = standby.log(true).split_off(before);
    ensure!(successes(standby, "reclone") == 1, "the standby has followed the other history");
    ensure!(
        log.contains("is another cluster's") && !log.contains("cloned from a backup"),
        "the leader was not copied"
    );
    cluster.writer.verify_rows(&standby.layout, Some(WAIT_TIMEOUT)).await
}

/// A restore survives a restart and edits that do not change its data.
pub(super) async fn restore_keeps_its_copy(cluster: &BackedUpCluster) -> Result<()> {
    let recreated = Recreated::prepare(cluster).await?;
    recreated.live("0").await?;
    let file = create_quiet_table(cluster).await?;
    let member = cluster.member("pg-0");
    let tables = "DO $$ BEGIN FOR n IN 1..1500 LOOP
        EXECUTE format('CREATE TABLE public.t%s (k text PRIMARY KEY)', n); IF n % 100 = 0 THEN COMMIT; END IF; END LOOP; END $$";
    execute(member, tables).await?;
    cluster.request_backup("second", "full");
    cluster.wait_for_backups(2).await?;
    cluster.set_backup_requests(&json!([]));
    cluster.query("pg-0", "SELECT public.keep()").await?;
    cluster.archive_all("pg-0").await?;
    recreated.lose("second")?;
    cluster.change_settings(&json!({"restore": {"skipVerification": false, "processes": 2}}));

    member.start();
    let copy = member.layout.data().join(&file);
    until("the copy", || copy.exists().then_some(()).ok_or("it is incomplete".to_owned())).await?;
    member.kill();
    let same = Identity::of(copy, cluster)?;
    member.start();
    freeze_verification(member).await?;
    same.ensure_kept().context("after a restart in the replay")?;

    member.kill();
    let before = member.log(true).len();
    member.start();
    freeze_verification(member).await?;
    cluster.change_settings(&json!({"restore": {"skipVerification": true, "processes": 1}}));
    until("the verification's end", || {
        let is_over = member.log(true).contains("the verification is skipped");
        is_over.then_some(()).ok_or("it goes on".to_owned())
    })
    .await?;
    member.signal_postgres(Signal::CONT);
    cluster.wait_for_roles("the restored cluster", "pg-0", None).await?;
    ensure!(!member.log(true).split_off(before).contains(r#""message":"restoring""#), "it was copied again");
    ensure!(cluster.status()["restored"]["lsn"].is_string(), "the status lacks the restore's end");
    ensure!(cluster.query("pg-0", "SELECT count(*)::text FROM public.kept").await? == "3");
    same.ensure_kept()
}

async fn freeze_verification(member: &LocalMember) -> Result<()> {
    let began = std::time::Instant::now();
    loop {
        let maps = |pid| fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        if let Some(pid) = member.processes().into_iter().find(|pid| maps(*pid).contains("amcheck.so")) {
            return Ok(kill_process(Pid::from_raw(pid).context("no process")?, Signal::STOP)?);
        }
        ensure!(began.elapsed() < WAIT_TIMEOUT, "no verification runs");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// `strace` watches the thread that sends the heartbeat, through a clone, backups, a failover and a rewind.
pub(super) async fn main_thread_touches_no_volume(cluster: &BackedUpCluster) -> Result<()> {
    let traces = cluster.root().join("traces");
    fs::create_dir(&traces)?;
    let start = |name| cluster.member(name).start_with(&[(TRACE, traces.display().to_string())]);
    cluster.store.start().await?;
    cluster.use_prefix(PREFIX);
    start("pg-0");
    cluster.wait_for_backups(1).await?;
    start("pg-1");
    cluster.wait_for_roles("the standby", "pg-0", Some("pg-1")).await?;
    cluster.member("pg-1").kill_agent();
    cluster.switch_over("pg-0", "pg-1").await?;
    write_wal(cluster.member("pg-1"), 8).await?;
    diverge(cluster.member("pg-1")).await?;
    start("pg-1");
    cluster.wait_for_roles("the failover", "pg-0", Some("pg-1")).await?;
    wait_for_writes(cluster).await?;

    let mut calls = String::new();
    for trace in fs::read_dir(&traces)? {
        calls.push_str(&fs::read_to_string(trace?.path())?);
    }
    ensure!(calls.contains("/kubeconfig"), "nothing was traced");
    for member in &cluster.members {
        let volume = member.layout.volume().display().to_string();
        let found: std::collections::BTreeSet<_> = calls.lines().filter(|it| it.contains(&volume)).collect();
        ensure!(found.is_empty(), "the main thread has touched the volume: {found:#?}");
    }
    Ok(())
}

fn keep_little_wal(cluster: &BackedUpCluster) {
    let parameters = json!({"wal_keep_size": "0", "max_slot_wal_keep_size": "32MB"});
    cluster.change_settings(&json!({"postgres": {"parameters": parameters}}));
}

/// Returns the path of a file that no longer changes, relative to the data directory.
async fn create_quiet_table(cluster: &BackedUpCluster) -> Result<String> {
    let leader = cluster.member("pg-0");
    for statement in [QUIET_TABLE, "VACUUM FREEZE ANALYZE public.quiet", "CHECKPOINT"] {
        execute(leader, statement).await?;
    }
    let session = postgres::Session::open(&leader.layout, WAIT_TIMEOUT).await?;
    Ok(session.value("find the file", "SELECT pg_relation_filepath('public.quiet')", &[]).await?)
}

/// Recognises a file by a second link to it, which keeps its inode from being used again.
struct Identity {
    path: PathBuf,
    link: PathBuf,
}

impl Identity {
    fn of(path: PathBuf, cluster: &BackedUpCluster) -> Result<Self> {
        let link = cluster.root().join("link");
        fs::hard_link(&path, &link)?;
        Ok(Self { path, link })
    }

    fn ensure_kept(&self) -> Result<()> {
        ensure!(
            fs::metadata(&self.path)?.ino() == fs::metadata(&self.link)?.ino(),
            "the file was fetched again"
        );
        Ok(())
    }
}
