//! A test cluster with a store, and the steps that the backup tests share.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use api::{RepositoryStatus, names};
use postgres::{Binaries, Session};
use serde_json::{Value, json};

use super::store::Store;
use crate::objects::{CLUSTER, LONG_TIMEOUT};
use crate::test_cluster::{TestCluster, until};

/// The `prefix` with which each test begins.
pub(super) const PREFIX: &str = "first";
const FIRST_PORT: u16 = 7000;

pub(super) struct BackedUpCluster {
    pub(super) store: Store,
    cluster: TestCluster,
}

impl Deref for BackedUpCluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl BackedUpCluster {
    pub(super) async fn new(network: u8, binaries: &Binaries) -> Self {
        let cluster = TestCluster::new(network, binaries).await;
        let store = Store::new(cluster.root().join("store"), FIRST_PORT + u16::from(network), &cluster.api);
        Self { store, cluster }
    }

    /// Starts the store and one or both members, and waits for the first backup. `pg-0` leads.
    pub(super) async fn start(&self, members: usize) -> anyhow::Result<()> {
        self.store.start().await?;
        self.use_prefix(PREFIX);
        if members == 1 {
            self.member("pg-0").start();
        } else {
            self.start_both().await?;
        }
        self.wait_for_backups(1).await.map(drop)
    }

    pub(super) fn use_prefix(&self, prefix: &str) {
        let repositories = [self.store.repository(prefix)];
        self.change_settings(&json!({"backup": {"repositories": repositories, "schedules": []}}));
    }

    pub(super) fn request_backup(&self, uid: &str, kind: &str) {
        self.set_backup_requests(&json!([{"uid": uid, "repository": "main", "type": kind}]));
    }

    pub(super) fn set_backup_requests(&self, requests: &Value) {
        let mut map = self.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
        map["data"][names::BACKUPS_KEY] = requests.to_string().into();
        self.api.put("configmaps", map);
    }

    pub(super) async fn switch_over(&self, from: &str, to: &str) -> anyhow::Result<()> {
        self.change_settings(&json!({"handoverAway": [from]}));
        until("the switchover", || self.status_from(to).map(drop)).await?;
        self.change_settings(&json!({"handoverAway": []}));
        self.wait_for_roles("the former leader follows", to, Some(from)).await
    }

    /// Kills all members, and removes their report from the status, so that the next one is certainly new.
    pub(super) fn kill_all(&self) {
        self.members.iter().for_each(crate::member::LocalMember::kill);
        self.forget_status();
    }

    pub(super) fn forget_status(&self) {
        let mut object = self.api.get("postgresclusters", CLUSTER).unwrap();
        object["status"] = json!({});
        self.api.put("postgresclusters", object);
    }

    /// Waits until the leader's report on the repository satisfies `holds`, and returns the report.
    pub(super) async fn wait_for_report(
        &self,
        what: &str,
        holds: impl Fn(&RepositoryStatus) -> bool,
    ) -> anyhow::Result<RepositoryStatus> {
        let found = std::cell::OnceCell::new();
        until(what, || match serde_json::from_value(self.status()["backup"]["repositories"][0].clone()) {
            Ok(report) if holds(&report) => found.set(report).map_err(|_| "it was found before".to_owned()),
            other => Err(format!("{other:?}")),
        })
        .await?;
        found.into_inner().context("there is no report")
    }

    /// Waits until the repository is healthy and has exactly `count` backups.
    pub(super) async fn wait_for_backups(&self, count: usize) -> anyhow::Result<RepositoryStatus> {
        self.wait_for_report(&format!("a healthy repository with {count} backups"), |it| {
            it.problem.is_none() && it.gap.is_none() && it.backups.as_ref().map(Vec::len) == Some(count)
        })
        .await
    }

    pub(super) async fn wait_for_problem(&self, words: &str) -> anyhow::Result<String> {
        let has_words = |it: &RepositoryStatus| it.problem.as_ref().is_some_and(|it| it.contains(words));
        Ok(self.wait_for_report(words, has_words).await?.problem.unwrap_or_default())
    }

    /// Waits until the status has all these words, as it does for what a first start waits for.
    pub(super) async fn wait_for_words(&self, words: &[&str]) -> anyhow::Result<()> {
        until(&format!("a status with {words:?}"), || {
            let status = self.status().to_string();
            if words.iter().all(|it| status.contains(it)) { Ok(()) } else { Err(status) }
        })
        .await
    }

    pub(super) async fn query(&self, member: &str, sql: &'static str) -> anyhow::Result<String> {
        let session = Session::open_database(&self.member(member).layout, "app", LONG_TIMEOUT).await?;
        Ok(session.value("look", sql, &[]).await?)
    }

    /// Finishes the current segment, and returns its name.
    pub(super) async fn switch_wal(&self, leader: &str) -> anyhow::Result<String> {
        // Write a WAL record first, because `pg_switch_wal()` does nothing if the current segment is empty.
        self.query(leader, "SELECT pg_logical_emit_message(false, 'test', '')::text").await?;
        self.query(leader, "SELECT pg_walfile_name(pg_switch_wal() - 1)").await
    }

    /// Finishes the current segment, waits until it is archived, and returns its name.
    pub(super) async fn archive_all(&self, leader: &str) -> anyhow::Result<String> {
        let segment = self.switch_wal(leader).await?;
        self.wait_for_mark(leader, &format!("{segment}.done")).await?;
        Ok(segment)
    }

    /// Waits for a file in the member's `archive_status`, and returns its path.
    pub(super) async fn wait_for_mark(&self, member: &str, mark: &str) -> anyhow::Result<PathBuf> {
        let path = self.member(member).layout.wal().join("archive_status").join(mark);
        until(mark, || if path.exists() { Ok(()) } else { Err(format!("{member} lacks it")) }).await?;
        Ok(path)
    }
}

/// Replaces the directory `to` with a copy of `from`.
pub(super) fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    postgres::files::durable::remove_tree(to)?;
    std::fs::create_dir_all(to.parent().context("the root has no parent")?)?;
    let status = Command::new("cp").args(["-R", "--preserve=mode,timestamps"]).args([from, to]).status()?;
    ensure!(status.success(), "cannot copy {}", from.display());
    Ok(())
}
