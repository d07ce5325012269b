//! When volumes fill up, the cluster does not hold an election for each failed start, and serves clients again as soon
//! as there is space.
//!
//! The volume of each member is a small file system in memory. To mount it, this cluster runs in a process with its own
//! user namespace and mount namespace.

use std::ffi::CStr;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use ha::Record;
use postgres::{Binaries, Session};
use rustix::mount::{MountFlags, mount, mount_remount};

use crate::crash_scenarios::remove_wal;
use crate::objects::DEFAULT_SETTINGS;
use crate::test_cluster::TestCluster;

/// The argument that starts the process in these namespaces.
pub(crate) const INSIDE: &str = "full-inside";
/// A volume's initial size, and its size after an administrator has expanded it.
const SMALL: &CStr = c"size=200m";
const GROWN: &CStr = c"size=500m";
/// Fails on a full volume, and the server survives.
const DATA: &str = "CREATE TABLE IF NOT EXISTS public.junk (x text); \
                    INSERT INTO public.junk SELECT repeat('x', 1000) FROM generate_series(1, 4000)";
/// Ends the server on a full volume.
const WAL: &str = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 2000000))";
/// Has room for one copy of the leader's data, but not for an older copy as well.
const NARROW: &CStr = c"size=276m";
const WIDE: &CStr = c"size=1g";
/// Writes 230 MB.
const MUCH: &str = "CREATE TABLE public.much (x text);
                    INSERT INTO public.much SELECT repeat('x', 1000) FROM generate_series(1, 200000)";
/// Networks of the loopback that no other cluster has.
const NETWORK: u8 = 250;
const NARROW_NETWORK: u8 = 249;
/// Timeout of every wait.
const BOUND: Duration = Duration::from_secs(90);
/// Elections count as over after this long without one. PostgreSQL fails to start several times meanwhile.
const QUIET: Duration = Duration::from_secs(12);
const LOOK: Duration = Duration::from_millis(100);

/// Runs this cluster in namespaces of its own.
pub(crate) fn main() -> ExitCode {
    let (user, group) = (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw());
    let status = Command::new("unshare")
        .args(["--user", "--mount", "--keep-caps"])
        .args([format!("--map-user={user}"), format!("--map-group={group}")])
        .arg("--")
        .arg(std::env::current_exe().unwrap())
        .arg(INSIDE)
        .status()
        .unwrap();
    let passed = status.success();
    println!("{} passed, {} failed", u8::from(passed), u8::from(!passed));
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs this cluster in the namespaces of this process.
pub(crate) fn inside() -> ExitCode {
    let directory = PathBuf::from(std::env::var_os("MATRIARCH_POSTGRES").expect("the directory of programs"));
    let binaries = Binaries::at(&directory).expect("the programs of a server");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let cluster = TestCluster::new(NETWORK, binaries.directory(), binaries.major().0).await;
        if !went_well(&cluster, scenario(&cluster).await) {
            return ExitCode::FAILURE;
        }
        drop(cluster);
        let cluster = TestCluster::new(NARROW_NETWORK, binaries.directory(), binaries.major().0).await;
        let well = went_well(&cluster, clone_without_room(&cluster).await);
        if well { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    })
}

fn went_well(cluster: &TestCluster, told: anyhow::Result<()>) -> bool {
    let Err(error) = told else { return true };
    println!("full volumes: FAILED: {error:#}");
    for member in &cluster.members {
        println!("{} said last:\n{}", member.name, member.log(false));
    }
    false
}

/// A standby that has to be cloned anew gives up its older copy when the new one does not fit beside it.
async fn clone_without_room(cluster: &TestCluster) -> anyhow::Result<()> {
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("tmpfs", leader.layout.volume(), "tmpfs", flags, WIDE)?;
    mount("tmpfs", standby.layout.volume(), "tmpfs", flags, NARROW)?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    leader.start();
    acknowledged(cluster, 1).await?;
    standby.start();
    let follows = || {
        let record = cluster.record();
        record.is_some_and(|it| it.current_electorate().is_some_and(|it| !it.members.is_empty()))
    };
    until("the standby", follows).await?;
    standby.kill();
    until("the leader alone", || !follows()).await?;
    Session::open(&leader.layout, BOUND).await?.batch("write much", MUCH).await?;
    remove_wal(cluster, "pg-0").await?;
    standby.start();
    until("the end of the older copy", || standby.log(true).contains("no room for two copies")).await?;
    until("the standby's return", follows).await?;
    println!("full volumes: cloned where two copies have no room");
    Ok(())
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    for member in &cluster.members {
        mount("tmpfs", member.layout.volume(), "tmpfs", flags, SMALL)?;
    }
    cluster.apply_settings(DEFAULT_SETTINGS);
    cluster.member("pg-0").start();
    acknowledged(cluster, 1).await?;
    cluster.member("pg-1").start();
    let standby = |record: Record| record.current_electorate().is_some_and(|it| !it.members.is_empty());
    until("the standby", || cluster.record().is_some_and(standby)).await?;

    fill(cluster, "data", DATA).await;
    until("a warning", || cluster.members.iter().all(|it| it.log(true).contains("Raise spec.storage.size")))
        .await?;
    fill(cluster, "WAL", WAL).await;
    // The other member leads for a moment, until its own volume is full.
    elections_end(cluster).await?;

    let rows = cluster.writer.acknowledged();
    let grown = Instant::now();
    for member in &cluster.members {
        mount_remount(member.layout.volume(), flags, GROWN)?;
    }
    acknowledged(cluster, rows + 3).await?;
    println!("full volumes: served {:.1} s after they had grown", grown.elapsed().as_secs_f64());
    let leader = cluster.record().and_then(|record| record.leader).context("there is no leader")?;
    cluster.writer.judge(&cluster.member(&leader.name.0).layout, None).await
}

async fn elections_end(cluster: &TestCluster) -> anyhow::Result<()> {
    let epoch = || cluster.record().map(|record| record.epoch);
    let (start, mut last) = (Instant::now(), (epoch(), Instant::now()));
    while last.1.elapsed() < QUIET {
        anyhow::ensure!(start.elapsed() < BOUND, "elections go on: {:?}", last.0);
        tokio::time::sleep(LOOK).await;
        if epoch() != last.0 {
            last = (epoch(), Instant::now());
        }
    }
    println!("full volumes: the last epoch is {:?}", last.0);
    Ok(())
}

/// Repeats a statement on the first leader until that fails.
async fn fill(cluster: &TestCluster, what: &str, statement: &str) {
    let start = Instant::now();
    let once = async || {
        let session = Session::open(&cluster.member("pg-0").layout, BOUND).await?;
        anyhow::Ok(session.batch("fill the volume", statement).await?)
    };
    while start.elapsed() < BOUND {
        if let Err(error) = once().await {
            println!("full volumes: no room for {what}: {}", telemetry::report(&*error).replace('\n', " "));
            return;
        }
    }
}

async fn acknowledged(cluster: &TestCluster, rows: usize) -> anyhow::Result<()> {
    until("an acknowledged row", || cluster.writer.acknowledged() >= rows).await
}

async fn until(what: &str, seen: impl Fn() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !seen() {
        anyhow::ensure!(start.elapsed() < BOUND, "{what} does not come");
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}
