//! Tests three members of which one has a volume that goes back in time or damages a byte. Afterwards every
//! member must have every acknowledged row.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use libtest_mimic::Trial;
use postgres::Session;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;

use crate::member::LocalMember;
use crate::objects::LONG_TIMEOUT;
use crate::suite::{NETWORK, trial, unless_hanging};
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT, until};

pub(crate) fn trials() -> Vec<Trial> {
    let long = [
        on_three("rolled-back-standby", async |it| roll_back(it, &["pg-1"], Some("pg-2")).await),
        on_three("snapshots", async |it| roll_back(it, &["pg-0", "pg-1"], Some("pg-1")).await),
        on_three("bad-wal-beside-leader", bad_wal_beside_leader),
        on_three("bad-wal-twice", bad_wal_on_both_standbys),
        on_three("bad-page-standby", async |it| bad_page(it, "pg-1").await),
        on_three("bad-page-leader", async |it| bad_page(it, "pg-0").await),
        on_three("interrupted-repair", interrupted_repair),
        on_three("refused-writes", refused_writes),
        on_three("restarted-agents", restarted_agents_do_not_wait),
    ];
    let short = [
        on_three("rolled-back-leader", async |it| roll_back(it, &["pg-0"], None).await),
        on_three("bad-wal-byte", bad_wal_in_failover),
    ];
    short.into_iter().chain(long.map(|it| it.with_kind("long"))).collect()
}

fn on_three(name: &str, test: impl AsyncFnOnce(&TestCluster) -> Result<()> + Send + 'static) -> Trial {
    trial(&format!("disks::{name}"), async |binaries| {
        let cluster = TestCluster::with_members(NETWORK, binaries, 3).await;
        let run = async {
            cluster.start_first().await?;
            cluster.members[1..].iter().for_each(LocalMember::start);
            cluster.wait_for_two_voters().await?;
            wait_for_commits(&cluster).await?;
            test(&cluster).await
        };
        unless_hanging(run).await.inspect_err(|_| cluster.print_logs())
    })
}

/// All members fail, and those in `rolled_back` return with older volumes. `lagging` has missed the commits
/// since then. The members that have them return last.
async fn roll_back(cluster: &TestCluster, rolled_back: &[&str], lagging: Option<&str>) -> Result<()> {
    cluster.change_settings(&json!({"failover": {"shrinkAfterMs": 60_000}}));
    let snapshot = |name: &str| cluster.root().join(format!("snapshot-of-{name}"));
    for name in rolled_back {
        let member = cluster.member(name);
        member.signal_postgres(Signal::STOP);
        ensure!(
            Command::new("cp").arg("-a").arg(member.layout.volume()).arg(snapshot(name)).status()?.success()
        );
        member.signal_postgres(Signal::CONT);
    }
    if let Some(name) = lagging {
        cluster.member(name).kill();
    }
    wait_for_commits(cluster).await?;
    cluster.members.iter().rev().for_each(LocalMember::kill);
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000, "shrinkAfterMs": 1500}}));
    for name in rolled_back {
        fs::remove_dir_all(cluster.member(name).layout.volume())?;
        fs::rename(snapshot(name), cluster.member(name).layout.volume())?;
    }
    let is_short = |it: &&LocalMember| rolled_back.contains(&&*it.name) || lagging == Some(&it.name);
    cluster.members.iter().filter(is_short).for_each(LocalMember::start);
    sleep(Duration::from_secs(5)).await;
    cluster.members.iter().filter(|it| !is_short(it)).for_each(LocalMember::start);
    wait_for_commits(cluster).await?;
    verify_all(cluster).await
}

/// Not every broken volume answers with EIO: a stale mount of NFS gives ESTALE, and one of Ceph gives EACCES.
async fn refused_writes(cluster: &TestCluster) -> Result<()> {
    let probe = cluster.member("pg-1").layout.state_directory().join("probe");
    until("the first probe", || fs::metadata(&probe).map(drop).map_err(|error| error.to_string())).await?;
    fs::set_permissions(&probe, Permissions::from_mode(0o000))?;
    wait_for_fault(cluster, "pg-1", Some("IoError")).await?;
    ensure!(cluster.member("pg-1").log(true).contains("Permission denied"), "the log lacks the error");
    fs::set_permissions(&probe, Permissions::from_mode(0o600))?;
    wait_for_fault(cluster, "pg-1", None).await?;
    verify_all(cluster).await
}

async fn bad_wal_in_failover(cluster: &TestCluster) -> Result<()> {
    damage_backlog(cluster, &["pg-1"]).await?;
    kill_leader(cluster);
    until("a new leader", || cluster.status_from("pg-1").or(cluster.status_from("pg-2")).map(drop)).await?;
    cluster.member("pg-0").start();
    verify_all(cluster).await
}

async fn bad_wal_beside_leader(cluster: &TestCluster) -> Result<()> {
    damage_backlog(cluster, &["pg-1"]).await?;
    for name in ["pg-1", "pg-2"] {
        sql(cluster.member(name), "SELECT pg_wal_replay_resume()::text").await?;
    }
    verify_all(cluster).await?;
    ensure!(leader(cluster)?.name == "pg-0");
    Ok(())
}

async fn bad_wal_on_both_standbys(cluster: &TestCluster) -> Result<()> {
    damage_backlog(cluster, &["pg-1", "pg-2"]).await?;
    kill_leader(cluster);
    wait_for_fault(cluster, "pg-1", Some("WalDamaged")).await?;
    wait_for_fault(cluster, "pg-2", Some("WalDamaged")).await?;
    ensure!(cluster.status_from("pg-0").is_ok(), "a damaged member has served");
    let epoch = cluster.record().context("no record")?.epoch;
    cluster.change_settings(&json!({"promote": {"member": "pg-1", "epoch": epoch}}));
    cluster.wait_for_roles("the forced promotion", "pg-1", Some("pg-2")).await?;
    let loss = cluster.record().and_then(|record| record.data_loss?.known_bytes);
    ensure!(loss > Some(1 << 20), "the reported loss is {loss:?}");
    wait_for_fault(cluster, "pg-1", None).await
}

/// Leaves both standbys with a backlog that ends with acknowledged rows, and damages a byte in it.
async fn damage_backlog(cluster: &TestCluster, names: &[&str]) -> Result<()> {
    let primary = cluster.member("pg-0");
    for standby in &cluster.members[1..] {
        sql(standby, "SELECT pg_wal_replay_pause()::text").await?;
    }
    sql(primary, "CREATE TABLE public.before AS SELECT generate_series(1, 500000)").await?;
    let place = "SELECT file_name || ' ' || file_offset FROM pg_walfile_name_offset((
                   SELECT pg_logical_emit_message(true, 'x', repeat('x', 5000)) - 2500))";
    let place = sql(primary, place).await?;
    sql(primary, "CREATE TABLE public.behind AS SELECT generate_series(1, 100000)").await?;
    wait_for_commits(cluster).await?;
    cluster.writer.stop();
    let flushed = "SELECT count(*)::text FROM pg_stat_replication WHERE flush_lsn = pg_current_wal_lsn()";
    wait_for_answer(primary, flushed, "2").await?;
    cluster.wait_for_two_voters().await?;
    let (file, offset) = place.split_once(' ').context("no position")?;
    // This keeps clear of a page's header.
    let offset = offset.parse::<u64>()? / 64 * 64 + 63;
    names.iter().try_for_each(|name| flip_byte(&cluster.member(name).layout.wal().join(file), offset))
}

const COUNT: &str = "SELECT count(*)::text FROM public.pages";

async fn damage_page(cluster: &TestCluster, name: &str) -> Result<()> {
    let (primary, member) = (cluster.member("pg-0"), cluster.member(name));
    sql(primary, "CREATE TABLE public.pages AS SELECT generate_series(1, 1000000)").await?;
    sql(primary, "VACUUM FREEZE ANALYZE public.pages").await?;
    // Writing more than `shared_buffers` pushes the table's pages out.
    sql(primary, "CREATE TABLE public.other (i int)").await?;
    sql(primary, "INSERT INTO public.other SELECT generate_series(1, 1500000)").await?;
    wait_for_answer(member, "SELECT count(*)::text FROM public.other", "1500000").await?;
    let file = sql(member, "SELECT pg_relation_filepath('public.pages')").await?;
    flip_byte(&member.layout.data().join(file), 86_000)?;
    ensure!(sql(member, COUNT).await.is_err(), "the page is not damaged");
    Ok(())
}

async fn interrupted_repair(cluster: &TestCluster) -> Result<()> {
    let member = cluster.member("pg-1");
    let has_partial_copy = || member.layout.unfinished_data().exists();
    damage_page(cluster, "pg-1").await?;
    until("the clone", || has_partial_copy().then_some(()).ok_or("not begun".to_owned())).await?;
    member.kill();
    ensure!(has_partial_copy(), "the clone was too fast to interrupt");
    // Without a leader, no new clone can begin and remove the partial copy.
    let others = [cluster.member("pg-2"), cluster.member("pg-0")];
    others.into_iter().for_each(LocalMember::kill);
    member.start();
    until("free space", || (!has_partial_copy()).then_some(()).ok_or("a partial copy".to_owned())).await?;
    others.into_iter().for_each(LocalMember::start);
    wait_for_answer(member, COUNT, "1000000").await?;
    verify_all(cluster).await
}

async fn bad_page(cluster: &TestCluster, name: &str) -> Result<()> {
    damage_page(cluster, name).await?;
    wait_for_fault(cluster, name, Some("PagesDamaged")).await?;
    for member in &cluster.members {
        wait_for_answer(member, COUNT, "1000000").await?;
    }
    wait_for_fault(cluster, name, None).await?;
    ensure!(leader(cluster)?.name != name);
    verify_all(cluster).await
}

async fn restarted_agents_do_not_wait(cluster: &TestCluster) -> Result<()> {
    cluster.members[1..].iter().for_each(LocalMember::kill_agent);
    kill_leader(cluster);
    wait_for_commits(cluster).await?;
    for member in &cluster.members[1..] {
        ensure!(!member.log(true).contains("the positions of all voters"), "{} has waited", member.name);
    }
    cluster.member("pg-0").start();
    verify_all(cluster).await
}

fn kill_leader(cluster: &TestCluster) {
    cluster.member("pg-0").kill();
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
}

fn flip_byte(path: &Path, offset: u64) -> Result<()> {
    let (file, mut byte) = (File::options().read(true).write(true).open(path)?, [0]);
    file.read_exact_at(&mut byte, offset)?;
    Ok(file.write_all_at(&[!byte[0]], offset)?)
}

async fn verify_all(cluster: &TestCluster) -> Result<()> {
    cluster.writer.verify_rows(&leader(cluster)?.layout, Some(Duration::from_secs(5))).await?;
    for member in &cluster.members {
        cluster.writer.verify_rows(&member.layout, Some(WAIT_TIMEOUT)).await.context(member.name.clone())?;
    }
    cluster.wait_for_two_voters().await
}

fn leader(cluster: &TestCluster) -> Result<&LocalMember> {
    Ok(cluster.member(&cluster.record().and_then(|record| record.leader).context("no leader")?.name.0))
}

async fn wait_for_commits(cluster: &TestCluster) -> Result<()> {
    let wanted = cluster.writer.acknowledged() + 10;
    until("commits", || (cluster.writer.acknowledged() >= wanted).then_some(()).ok_or("too few".to_owned()))
        .await
}

async fn wait_for_fault(cluster: &TestCluster, name: &str, fault: Option<&str>) -> Result<()> {
    until("the fault in the status", || {
        let members = &cluster.status()["members"];
        let mut all = members.as_array().into_iter().flatten();
        all.any(|it| it["name"] == name && it["volumeFault"].as_str() == fault)
            .then_some(())
            .ok_or(members.to_string())
    })
    .await
}

async fn wait_for_answer(member: &LocalMember, query: &'static str, wanted: &str) -> Result<()> {
    let began = Instant::now();
    loop {
        match sql(member, query).await {
            Ok(answer) if answer == wanted => return Ok(()),
            other => ensure!(began.elapsed() < WAIT_TIMEOUT, "{}: {query}: {other:?}", member.name),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn sql(member: &LocalMember, query: &'static str) -> Result<String> {
    let session = Session::open_database(&member.layout, "app", LONG_TIMEOUT).await?;
    Ok(session.rows("run a statement", query, &[]).await?.first().map_or_default(|row| row.get(0)))
}
