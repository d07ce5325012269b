//! A cluster whose pods have the container `next`. While a test waits, this plays the operator and the kubelets.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use agent_tests::next_image::{NextImage, RunningNext};
use anyhow::{Context as _, Result, bail, ensure};
use api::major_upgrade::{ObstacleCode, UpgradeReport};
use ha::Record;
use postgres::verification::amcheck::check_database;
use postgres::{Binaries, Session};
use serde_json::{Value, json};

use crate::api_server::merge;
use crate::member::LocalMember;
use crate::objects::LONG_TIMEOUT;
use crate::suite::NETWORK;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TABLES: &str = "
    CREATE INDEX ON public.t (i);
    CREATE TABLE public.kept AS SELECT generate_series(1, 1000) AS i;
    CREATE UNLOGGED TABLE public.unlogged (i serial PRIMARY KEY, t text)";
/// Debian's 15.20 and 17.12 give every table a column option that its 18.6 and 19rc1 reject.
pub(crate) const REMOVE_NEWER_OPTIONS: &str = "UPDATE pg_attribute SET attoptions = NULL WHERE attrelid >= 16384 AND attoptions::text LIKE '{pg_attver=%'";

pub(super) struct UpgradingCluster {
    next: RefCell<BTreeMap<String, RunningNext>>,
    pub(super) cluster: Arc<TestCluster>,
    pub(super) old_major: u16,
    image: NextImage,
    /// Counts the user's edits, and serves as their digest.
    edits: Cell<u32>,
    started: Instant,
}

impl UpgradingCluster {
    pub(super) async fn new(binaries: &Binaries, members: u8) -> Self {
        let cluster = TestCluster::with_members(NETWORK, binaries, members).await;
        cluster.change_settings(&json!({"failover": {"detectionMs": 10_000}}));
        Self {
            next: RefCell::default(),
            cluster: cluster.into(),
            old_major: binaries.major().0,
            image: NextImage::from_environment(),
            edits: Cell::new(0),
            started: Instant::now(),
        }
    }

    pub(super) async fn start(&self) -> Result<()> {
        self.start_containers();
        self.wait_for_writes().await?;
        self.execute(TABLES).await?;
        self.execute(REMOVE_NEWER_OPTIONS).await?;
        self.verify_members(self.old_major).await
    }

    /// Starts all that do not run.
    pub(super) fn start_containers(&self) {
        for member in &self.cluster.members {
            self.next
                .borrow_mut()
                .entry(member.name.clone())
                .or_insert_with(|| self.image.start_beside(member));
            if !member.runs() {
                member.start();
            }
        }
    }

    pub(super) fn kill_next(&self, member: &LocalMember) {
        self.next.borrow_mut().remove(&member.name);
    }

    pub(super) fn processes_of_next(&self, member: &LocalMember) -> Vec<(i32, String)> {
        self.next.borrow()[&member.name].processes()
    }

    pub(super) fn record(&self) -> Record {
        self.cluster.record().unwrap()
    }

    pub(super) fn leader(&self) -> Result<&LocalMember> {
        Ok(self.cluster.member(&self.record().leader.context("nobody leads")?.name.0))
    }

    /// The leader's report about the last edit.
    pub(super) fn report(&self) -> Option<UpgradeReport> {
        let report: UpgradeReport =
            serde_json::from_value(self.cluster.status()["upgradeReport"].clone()).ok()?;
        (report.digest == self.edits.get().to_string()).then_some(report)
    }

    pub(super) fn print_logs(&self) {
        self.cluster.print_logs();
        println!("the status: {}", self.cluster.status());
    }

    /// Asks for an upgrade. `changes` is a patch of [`api::major_upgrade::UpgradeSettings`].
    pub(super) fn request(&self, changes: &Value) {
        self.edits.set(self.edits.get() + 1);
        let mut upgrade = json!({"to": self.image.major, "image": "next", "digest": self.edits.get().to_string(),
            "maxPauseMs": 90_000, "withoutBackup": true, "acceptCollationChange": true, "check": true,
            "mayBegin": true, "consent": null});
        merge(&mut upgrade, changes);
        self.cluster.writer.take_longest_pause();
        self.cluster.change_settings(&json!({"upgrade": upgrade}));
    }

    pub(super) async fn check(&self) -> Result<UpgradeReport> {
        self.request(&json!({"mayBegin": false}));
        self.wait_for("the check ends", || self.report().filter(|it| it.checked_at.is_some())).await
    }

    pub(super) async fn cancel(&self) -> Result<()> {
        self.cluster.change_settings(&json!({"upgrade": null}));
        self.wait_until_tidy().await
    }

    pub(super) async fn until(&self, what: &str, is_done: impl Fn() -> bool) -> Result<()> {
        self.wait_for(what, || is_done().then_some(())).await
    }

    pub(super) async fn wait_for<T>(&self, what: &str, mut find: impl FnMut() -> Option<T>) -> Result<T> {
        let start = Instant::now();
        loop {
            if let Some(found) = find() {
                println!("{:5.1} s: {what}", self.started.elapsed().as_secs_f32());
                return Ok(found);
            }
            ensure!(
                start.elapsed() < WAIT_TIMEOUT,
                "{what}: not within {WAIT_TIMEOUT:?}: {:?}",
                self.report()
            );
            self.reconcile().with_context(|| what.to_owned())?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn reconcile(&self) -> Result<()> {
        let record = self.record();
        if record.upgraded.is_some() {
            self.patch_images();
        }
        let Some(settings) = self.cluster.settings().upgrade.filter(|it| it.may_begin) else { return Ok(()) };
        if record.upgrade.is_none() && record.attempted_upgrade == Some(settings.digest) {
            self.cluster
                .change_settings(&json!({"upgrade": {"mayBegin": false, "check": false, "consent": null}}));
        } else if let Some(report) = self.report().filter(|_| record.upgrade.is_none()) {
            if let Some(obstacle) = report.obstacles.iter().find(|it| it.code != ObstacleCode::Member) {
                bail!("the upgrade is blocked: {}", obstacle.message);
            }
            self.cluster.change_settings(&json!({"upgrade": {"consent": report.request}}));
        }
        Ok(())
    }

    fn patch_images(&self) {
        for member in self.cluster.members.iter().filter(|it| it.runs() && !it.has_new_image()) {
            self.cluster.change_settings(&json!({"version": self.image.major}));
            if member.has_processes() {
                member.terminate();
            } else {
                member.kill();
                member.set_image(&self.image);
                member.start();
            }
        }
    }

    /// A commit that was under way may still be acknowledged by a lost leader, so this waits for several.
    pub(super) async fn wait_for_writes(&self) -> Result<()> {
        let wanted = self.cluster.writer.acknowledged() + 5;
        self.until("the client writes", || self.cluster.writer.acknowledged() >= wanted).await
    }

    pub(super) async fn wait_for_failure(&self) -> Result<()> {
        self.until("no attempt is under way", || self.record().upgrade.is_none()).await?;
        ensure!(self.record().upgraded.is_none(), "the upgrade was committed");
        Ok(())
    }

    pub(super) async fn verify_on_old_version(&self) -> Result<()> {
        self.wait_for_failure().await?;
        self.verify_members(self.old_major).await?;
        let is_converted = |member: &LocalMember| member.layout.upgrade_marker().exists();
        self.until("no member is converted", || !self.cluster.members.iter().any(is_converted)).await
    }

    pub(super) async fn verify_on_new_version(&self) -> Result<()> {
        let has_ended = |report: &UpgradeReport| report.finished.is_some() || report.failure.is_some();
        let report = self.wait_for("the upgrade ends", || self.report().filter(has_ended)).await?;
        ensure!(report.finished == Some(self.image.major.into()) && report.failure.is_none(), "{report:?}");
        self.until("all have the new image", || self.cluster.members.iter().all(LocalMember::has_new_image))
            .await?;
        self.verify_members(self.image.major).await?;
        println!("writes paused for {:.1?}: {report:?}", self.cluster.writer.take_longest_pause());
        self.cluster.change_settings(&json!({"upgrade": null}));
        self.wait_until_tidy().await
    }

    /// Every member runs this version, follows the leader and has exactly the client's rows.
    async fn verify_members(&self, major: u16) -> Result<()> {
        self.wait_for_writes().await?;
        for member in &self.cluster.members {
            let rows = self.cluster.writer.verify_rows(&member.layout, Some(LONG_TIMEOUT));
            rows.await.with_context(|| format!("the rows of {}", member.name))?;
            let query = "SELECT current_setting('server_version_num')::int / 10000";
            let found: i32 = session(member).await?.value("read the version", query, &[]).await?;
            ensure!(found == i32::from(major), "{} runs PostgreSQL {found}", member.name);
        }
        let has_next = |member: &LocalMember| UnixStream::connect(member.tls().join("next/version")).is_ok();
        self.until("every `next` listens", || self.cluster.members.iter().all(has_next)).await?;
        let standbys = self.cluster.members.len() - 1;
        let is_whole = || matches!(&self.record().electorates[..], [only] if only.members.len() == standbys);
        self.until("all standbys are in the electorate", is_whole).await
    }

    /// Switches over to this member, and checks its files.
    pub(super) async fn verify_as_leader(&self, member: &LocalMember) -> Result<()> {
        let leads = || self.leader().is_ok_and(|it| it.name == member.name);
        if !leads() {
            let switchover = json!({"epoch": self.record().epoch, "to": member.name});
            self.cluster.change_settings(&json!({"switchover": switchover}));
        }
        self.until(&format!("{} leads", member.name), leads).await?;
        self.verify_members(self.image.major).await?;
        self.execute("INSERT INTO public.unlogged DEFAULT VALUES").await?;
        Ok(check_database(&member.layout, b"app", &[]).await?)
    }

    async fn wait_until_tidy(&self) -> Result<()> {
        let has_leftovers = |it: &LocalMember| {
            postgres::upgrade::has_leftovers(&it.layout) || it.layout.former_data().exists()
        };
        self.until("nothing is left on the volumes", || !self.cluster.members.iter().any(has_leftovers)).await
    }

    pub(super) async fn execute(&self, sql: &str) -> Result<()> {
        Ok(session(self.leader()?).await?.batch("change the tables", sql).await?)
    }

    /// The inode of one table on each member. A clone changes it.
    pub(super) async fn inodes(&self) -> Result<Vec<u64>> {
        let mut inodes = Vec::new();
        for member in &self.cluster.members {
            let query = "SELECT pg_relation_filepath('public.kept')";
            let path: String = session(member).await?.value("find the table", query, &[]).await?;
            inodes.push(member.layout.data().join(path).metadata()?.ino());
        }
        Ok(inodes)
    }
}

pub(super) async fn session(member: &LocalMember) -> Result<Session> {
    Ok(Session::open_database(&member.layout, "app", LONG_TIMEOUT).await?)
}
