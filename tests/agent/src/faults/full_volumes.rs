//! Tests a cluster whose volumes are full. PostgreSQL keeps failing to start, but that must not cause endless
//! elections. The cluster must serve clients again as soon as there is space.
//!
//! The volume of each member is a small tmpfs. The test runs in its own user and mount namespaces, where it
//! is allowed to mount file systems.

use std::ffi::CStr;
use std::io::Read as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use libtest_mimic::Trial;
use postgres::files::durable_file::DurableFile;
use postgres::files::volume::VolumeSpace;
use postgres::{Binaries, Session};
use rustix::mount::{MountFlags, mount, mount_remount};

use crate::crash_scenarios::remove_wal;
use crate::objects::DEFAULT_SETTINGS;
use crate::pools::{self, Pools, reporting, shadow};
use crate::suite::{NETWORK, trial};
use crate::test_cluster::TestCluster;

/// This variable is set when this program starts itself inside the namespaces.
const INSIDE: &str = "MATRIARCH_MAY_MOUNT";
/// A volume's initial size, and its size after an administrator has expanded it.
const SMALL: &CStr = c"size=200m";
const GROWN: &CStr = c"size=500m";
/// A statement that fails on a full volume, without crashing the server.
const WRITE_DATA: &str = "CREATE TABLE IF NOT EXISTS public.junk (x text); \
                    INSERT INTO public.junk SELECT repeat('x', 1000) FROM generate_series(1, 4000)";
/// A statement that crashes the server on a full volume.
const WRITE_WAL: &str = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 2000000))";
/// A volume size with room for one copy of the leader's data, but not for an older copy as well.
const NARROW: &CStr = c"size=276m";
const WIDE: &CStr = c"size=1g";
/// Writes 230 MB.
const WRITE_LARGE_TABLE: &str = "CREATE TABLE public.much (x text);
                    INSERT INTO public.much SELECT repeat('x', 1000) FROM generate_series(1, 200000)";
/// Writes 115 MB.
const WRITE_TABLE: &str =
    "CREATE TABLE public.much AS SELECT repeat('x', 1000) FROM generate_series(1, 100000)";
const TIMEOUT: Duration = Duration::from_secs(90);
/// Elections count as over after this long without a new epoch. Several failed starts fit into this time.
const QUIET_TIME: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MOUNT_FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        with_own_mounts("full::both-members", &[], scenario).with_kind("long"),
        with_own_mounts("full::heals", &[], heals_by_itself),
        with_own_mounts("full::votes", &[], votes_on_full_volume),
        with_own_mounts("full::clone", &[], clone_without_room).with_kind("long"),
        with_own_mounts("full::shared-disk", &[], clone_on_shared_disk).with_kind("long"),
        with_own_mounts("full::reporting", pools::REPORTING, blocked_replay).with_kind("long"),
        with_own_mounts("full::shadow", pools::SHADOW, full_shadow).with_kind("long"),
    ]
}

fn with_own_mounts(
    name: &'static str,
    pools: Pools,
    test: impl AsyncFnOnce(&TestCluster) -> anyhow::Result<()> + Send + 'static,
) -> Trial {
    mounting_trial(name, async move |binaries| {
        let cluster = TestCluster::with_pools(NETWORK, binaries, pools).await;
        test(&cluster).await.inspect_err(|_| cluster.print_logs())
    })
}

/// A test that runs in namespaces in which it may mount file systems.
pub(crate) fn mounting_trial(
    name: &'static str,
    test: impl AsyncFnOnce(&Binaries) -> anyhow::Result<()> + Send + 'static,
) -> Trial {
    trial(name, async move |binaries| {
        if std::env::var_os(INSIDE).is_some() {
            return test(binaries).await;
        }
        let status = Command::new("unshare")
            .args(["--user", "--mount", "--keep-caps", "--map-current-user", "--"])
            .arg(std::env::current_exe()?)
            .args(["--exact", name])
            .env(INSIDE, "1")
            .status()?;
        anyhow::ensure!(status.success(), "{status}");
        Ok(())
    })
}

async fn blocked_replay(cluster: &TestCluster) -> anyhow::Result<()> {
    let volume = cluster.member(reporting::MEMBER).layout.volume();
    mount("tmpfs", volume, "tmpfs", MOUNT_FLAGS, GROWN)?;
    reporting::it_ends_queries_before_its_volume_is_full(cluster, || set_ballast(volume, true)).await
}

async fn full_shadow(cluster: &TestCluster) -> anyhow::Result<()> {
    let volume = cluster.member(shadow::MEMBER).layout.volume();
    mount("tmpfs", volume, "tmpfs", MOUNT_FLAGS, GROWN)?;
    shadow::it_never_replays_early_on_a_full_volume(cluster, |is_full| set_ballast(volume, is_full)).await
}

/// Writes a file that leaves a twelfth of the volume free, or empties that file.
fn set_ballast(volume: &Path, is_full: bool) -> anyhow::Result<()> {
    let space = VolumeSpace::of(volume)?;
    let mut ballast = std::io::repeat(0).take(if is_full { space.free - space.size / 12 } else { 0 });
    std::io::copy(&mut ballast, &mut std::fs::File::create(volume.join("ballast"))?)?;
    Ok(())
}

/// Writes a file until the volume is full.
fn fill_with(path: &Path) -> anyhow::Result<()> {
    let written = std::io::copy(&mut std::io::repeat(0).take(1 << 30), &mut std::fs::File::create(path)?);
    anyhow::ensure!(written.is_err_and(|error| error.kind() == std::io::ErrorKind::StorageFull), "not full");
    Ok(())
}

/// A lone member crashes on a full volume three times. It has no reserve while a query's temporary files and an
/// unlogged table take the space, and nothing but its reserve and old WAL in the end.
async fn heals_by_itself(cluster: &TestCluster) -> anyhow::Result<()> {
    const WRITE_UNLOGGED: &str =
        "CREATE UNLOGGED TABLE public.cache AS SELECT repeat('x', 1000) FROM generate_series(1, 50000)";
    let member = cluster.member("pg-0");
    let layout = &member.layout;
    mount("tmpfs", layout.volume(), "tmpfs", MOUNT_FLAGS, SMALL)?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    member.start();
    wait_for_rows(cluster, 1).await?;
    let crash_and_return = async |filler: &Path, has_reserve: bool| {
        until("the reserve", || layout.reserve().exists()).await?;
        member.kill();
        if !has_reserve {
            std::fs::remove_file(layout.reserve())?;
        }
        fill_with(filler)?;
        let rows = cluster.writer.acknowledged();
        member.start();
        wait_for_rows(cluster, rows + 3).await.with_context(|| format!("full of {}", filler.display()))
    };
    let (temporary, ballast) = (layout.data().join("base/pgsql_tmp"), layout.volume().join("ballast"));
    std::fs::create_dir_all(&temporary)?;
    crash_and_return(&temporary.join("pgsql_tmp1.0"), false).await?;

    Session::open(layout, TIMEOUT).await?.batch("write a cache", WRITE_UNLOGGED).await?;
    crash_and_return(&ballast, false).await?;

    crash_and_return(&layout.volume().join("more ballast"), true).await?;
    anyhow::ensure!(member.log(true).contains("a checkpoint removes old WAL"), "clients came first");
    cluster.writer.verify_rows(layout, None).await
}

/// A running standby's volume is full, as with a large query. It must still store its vote.
async fn votes_on_full_volume(cluster: &TestCluster) -> anyhow::Result<()> {
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    mount("tmpfs", standby.layout.volume(), "tmpfs", MOUNT_FLAGS, SMALL)?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    leader.start();
    wait_for_rows(cluster, 1).await?;
    standby.start();
    until("the standby", || has_standby(cluster)).await?;
    until("the reserve", || standby.layout.reserve().exists()).await?;
    let epoch = cluster.record().context("there is no record")?.epoch;
    leader.kill();
    fill_with(&standby.layout.volume().join("ballast"))?;
    leader.start();
    let promise = DurableFile::<ha::Promise>::new(standby.layout.promise());
    until("a newer promise", || promise.load().ok().flatten().is_some_and(|it| it.sealed_below > epoch)).await
}

/// A standby has to be cloned again, and its volume cannot hold two copies. It must delete its old copy.
async fn clone_without_room(cluster: &TestCluster) -> anyhow::Result<()> {
    let (leader, standby) = (cluster.member("pg-0"), cluster.member("pg-1"));
    mount("tmpfs", leader.layout.volume(), "tmpfs", MOUNT_FLAGS, WIDE)?;
    mount("tmpfs", standby.layout.volume(), "tmpfs", MOUNT_FLAGS, NARROW)?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    leader.start();
    wait_for_rows(cluster, 1).await?;
    standby.start();
    until("the standby", || has_standby(cluster)).await?;
    standby.kill();
    until("the leader alone", || !has_standby(cluster)).await?;
    Session::open(&leader.layout, TIMEOUT).await?.batch("write much", WRITE_LARGE_TABLE).await?;
    remove_wal(cluster, "pg-0").await?;
    standby.start();
    until("the end of the older copy", || standby.log(true).contains("no room for two copies")).await?;
    until("the standby's return", || has_standby(cluster)).await?;
    println!("full volumes: cloned where two copies have no room");
    Ok(())
}

/// Others have filled most of the disk, as on a node of kind or k3s. A second copy still fits, so the old one must
/// stay until the clone is complete.
async fn clone_on_shared_disk(cluster: &TestCluster) -> anyhow::Result<()> {
    let standby = cluster.member("pg-1");
    mount("tmpfs", standby.layout.volume(), "tmpfs", MOUNT_FLAGS, WIDE)?;
    let mut files_of_others = std::fs::File::create(standby.layout.volume().join("ballast"))?;
    std::io::copy(&mut std::io::repeat(0).take(600 << 20), &mut files_of_others)?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    cluster.member("pg-0").start();
    wait_for_rows(cluster, 1).await?;
    standby.start();
    until("the standby", || has_standby(cluster)).await?;
    standby.kill();
    until("the leader alone", || !has_standby(cluster)).await?;
    // The copy must last for longer than one look.
    Session::open(&cluster.member("pg-0").layout, TIMEOUT).await?.batch("write much", WRITE_TABLE).await?;
    remove_wal(cluster, "pg-0").await?;
    standby.start();
    until("the clone", || standby.layout.unfinished_data().exists()).await?;
    anyhow::ensure!(standby.layout.data().join("PG_VERSION").exists(), "the old copy was removed first");
    until("the standby's return", || has_standby(cluster)).await
}

async fn scenario(cluster: &TestCluster) -> anyhow::Result<()> {
    for member in &cluster.members {
        mount("tmpfs", member.layout.volume(), "tmpfs", MOUNT_FLAGS, SMALL)?;
    }
    cluster.apply_settings(DEFAULT_SETTINGS);
    cluster.member("pg-0").start();
    wait_for_rows(cluster, 1).await?;
    cluster.member("pg-1").start();
    until("the standby", || has_standby(cluster)).await?;

    fill(cluster, "data", WRITE_DATA).await;
    until("a warning", || cluster.members.iter().all(|it| it.log(true).contains("Raise spec.storage.size")))
        .await?;
    fill(cluster, "WAL", WRITE_WAL).await;
    // `pg-0` has crashed. `pg-1` leads for a moment, until its own volume is full.
    wait_for_elections_to_end(cluster).await?;

    let rows = cluster.writer.acknowledged();
    let grown = Instant::now();
    for member in &cluster.members {
        mount_remount(member.layout.volume(), MOUNT_FLAGS, GROWN)?;
    }
    wait_for_rows(cluster, rows + 3).await?;
    println!("full volumes: served {:.1} s after they had grown", grown.elapsed().as_secs_f64());
    let leader = cluster.record().and_then(|record| record.leader).context("there is no leader")?;
    cluster.writer.verify_rows(&cluster.member(&leader.name.0).layout, None).await
}

fn has_standby(cluster: &TestCluster) -> bool {
    cluster.record().is_some_and(|it| it.current_electorate().is_some_and(|it| !it.members.is_empty()))
}

async fn wait_for_elections_to_end(cluster: &TestCluster) -> anyhow::Result<()> {
    let epoch = || cluster.record().map(|record| record.epoch);
    let (start, mut last) = (Instant::now(), (epoch(), Instant::now()));
    while last.1.elapsed() < QUIET_TIME {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "elections go on: {:?}", last.0);
        tokio::time::sleep(POLL_INTERVAL).await;
        if epoch() != last.0 {
            last = (epoch(), Instant::now());
        }
    }
    println!("full volumes: the last epoch is {:?}", last.0);
    Ok(())
}

/// Repeats a statement on `pg-0` until it fails.
async fn fill(cluster: &TestCluster, what: &str, statement: &str) {
    let start = Instant::now();
    let once = async || {
        let session = Session::open(&cluster.member("pg-0").layout, TIMEOUT).await?;
        anyhow::Ok(session.batch("fill the volume", statement).await?)
    };
    while start.elapsed() < TIMEOUT {
        if let Err(error) = once().await {
            println!("full volumes: no room for {what}: {}", telemetry::report(&*error).replace('\n', " "));
            return;
        }
    }
}

async fn wait_for_rows(cluster: &TestCluster, rows: usize) -> anyhow::Result<()> {
    until("an acknowledged row", || cluster.writer.acknowledged() >= rows).await
}

async fn until(what: &str, seen: impl Fn() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !seen() {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
