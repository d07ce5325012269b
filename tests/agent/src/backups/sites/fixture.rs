//! Two sites with their stores, and the steps that their tests share.

use std::ops::Deref;

use anyhow::{Context as _, Result};
use api::names;
use ha::{Epoch, Record};
use kubernetes::record::RECORD_ANNOTATION;
use postgres::{Binaries, Session};
use serde_json::{Value, json};

use super::shared_store::SharedStore;
use crate::backups::store::SECRET;
use crate::member::LocalMember;
use crate::objects::{CLUSTER, LONG_TIMEOUT};
use crate::suite::NETWORK;
use crate::test_cluster::{TestCluster, until};
use crate::writer::{RowWriter, primary_address};

#[derive(Clone, Copy)]
pub(super) struct Size {
    /// The number of members at each site.
    pub(super) members: u8,
    pub(super) stores: usize,
}

/// The flags of `kubectl matriarch site promote`.
#[derive(Clone, Copy)]
pub(super) struct PromoteFlags {
    pub(super) stop_partner: bool,
    pub(super) skip_wait: bool,
}

pub(super) struct Sites {
    pub(super) writer: RowWriter,
    pub(super) stores: Vec<SharedStore>,
    pub(super) east: TestSite,
    pub(super) west: TestSite,
}

pub(super) struct TestSite {
    /// Also the cluster's UID.
    pub(super) name: &'static str,
    cluster: TestCluster,
}

impl Deref for TestSite {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.cluster
    }
}

impl Sites {
    /// Both manifests may create the data, so that only the protocol prevents a second database.
    pub(super) async fn new(binaries: &Binaries, size: Size) -> Result<Self> {
        let east = TestSite::new("east", 0, binaries, size.members).await;
        let west = TestSite::new("west", 1, binaries, size.members).await;
        let stores = SharedStore::create(size.stores, &east);
        for store in &stores {
            store.resume().await?;
        }
        let writer = RowWriter::start_at_any(vec![east.api.clone(), west.api.clone()]);
        let sites = Self { writer, stores, east, west };
        for (site, partner) in [(&sites.east, "west"), (&sites.west, "east")] {
            sites.connect(site);
            site.change_settings(&json!({"site": {
                "name": site.name, "partner": partner, "createsData": true, "archiveTimeout": "3s",
            }}));
        }
        Ok(sites)
    }

    pub(super) fn both(&self) -> [&TestSite; 2] {
        [&self.east, &self.west]
    }

    /// Gives the site all stores as its repositories.
    pub(super) fn connect(&self, site: &TestSite) {
        site.api.put("secrets", self.east.api.get("secrets", SECRET).unwrap());
        let repositories: Vec<Value> = self.stores.iter().map(|store| store.repository(site)).collect();
        site.change_settings(&json!({"backup": {"repositories": repositories, "schedules": []}}));
    }

    pub(super) async fn start(&self) -> Result<()> {
        self.east.start();
        self.east.wait_for_backup().await?;
        self.west.start();
        self.wait_until_current().await
    }

    pub(super) async fn wait_until_current(&self) -> Result<()> {
        for site in self.both() {
            site.wait_for_status("role", if site.is_standby() { "Standby" } else { "Active" }).await?;
            site.wait_for_status("state", "Current").await?;
        }
        Ok(())
    }

    /// The active site, and then the other.
    pub(super) fn by_role(&self) -> [&TestSite; 2] {
        if self.east.is_standby() { [&self.west, &self.east] } else { self.both() }
    }

    /// Returns whether the sites have changed their roles.
    pub(super) async fn try_switchover(&self) -> Result<bool> {
        let [from, to] = self.by_role();
        from.ask(json!({"kind": "switchover"})).await?;
        (if from.is_standby() { to } else { from }).wait_until_serving().await?;
        Ok(from.is_standby())
    }

    pub(super) async fn switch_over(&self) -> Result<()> {
        anyhow::ensure!(self.try_switchover().await?, "the switchover was refused or given up");
        Ok(())
    }

    pub(super) async fn wait_for_writes(&self) -> Result<()> {
        let before = self.writer.acknowledged();
        until("a write", || (self.writer.acknowledged() > before).then_some(()).ok_or_else(String::new)).await
    }

    /// Every member of both sites must get every acknowledged row.
    pub(super) async fn verify_rows(&self) -> Result<()> {
        self.wait_for_writes().await?;
        self.writer.stop();
        for site in self.both() {
            for member in &site.members {
                self.writer
                    .verify_rows(&member.layout, Some(LONG_TIMEOUT))
                    .await
                    .with_context(|| format!("{} at {}", member.name, site.name))?;
            }
        }
        Ok(())
    }
}

impl TestSite {
    pub(super) async fn new(name: &'static str, index: u8, binaries: &Binaries, members: u8) -> Self {
        let cluster = TestCluster::with_members(NETWORK + index, binaries, members).await;
        cluster.writer.stop();
        let mut lease = cluster.api.get("leases", &names::lease(CLUSTER)).unwrap();
        lease["metadata"]["annotations"][RECORD_ANNOTATION] =
            json!(Record::uninitialised(name)).to_string().into();
        cluster.api.put("leases", lease);
        cluster.change_settings(&json!({"cluster": {"identity": name}}));
        Self { name, cluster }
    }

    pub(super) fn start(&self) {
        self.members.iter().for_each(|member| member.start_with(&[("CLUSTER_UID", self.name.to_owned())]));
    }

    pub(super) fn kill(&self) {
        self.members.iter().for_each(LocalMember::kill);
    }

    /// Shuts all members down cleanly, as the deletion of their pods does.
    pub(super) async fn stop(&self) -> Result<()> {
        self.members.iter().for_each(LocalMember::terminate);
        until("the site's stop", || match self.members.iter().find(|member| member.has_processes()) {
            Some(member) => Err(format!("{} runs", member.name)),
            None => Ok(()),
        })
        .await?;
        self.kill();
        Ok(())
    }

    pub(super) fn is_standby(&self) -> bool {
        self.record().unwrap().is_standby_site()
    }

    pub(super) fn leader(&self) -> &LocalMember {
        self.member(&self.record().unwrap().leader.unwrap().name.0)
    }

    /// Makes a request for the current epoch, and returns that epoch. The request stays, as in a manifest.
    pub(super) fn request(&self, mut order: Value) -> Epoch {
        let epoch = self.record().unwrap().epoch;
        order["epoch"] = json!(epoch);
        self.change_settings(&json!({"siteOrder": order}));
        epoch
    }

    /// Like [`Self::request`]. A second call changes the flags of a promotion that is under way.
    pub(super) fn request_promotion(&self, flags: PromoteFlags) -> Epoch {
        self.request(
            json!({"kind": "promote", "stopPartner": flags.stop_partner, "skipWait": flags.skip_wait}),
        )
    }

    /// Waits until the request for `epoch` is carried out or refused. Both end that epoch.
    pub(super) async fn wait_for_answer(&self, epoch: Epoch) -> Result<()> {
        self.wait_for_record("the answer to a request", |record| record.epoch > epoch).await
    }

    pub(super) async fn ask(&self, order: Value) -> Result<()> {
        self.wait_for_answer(self.request(order)).await
    }

    /// Promotes the site with `--stop-partner`, and waits until it accepts writes.
    pub(super) async fn promote(&self) -> Result<()> {
        let epoch = self.request_promotion(PromoteFlags { stop_partner: true, skip_wait: false });
        self.wait_for_answer(epoch).await?;
        self.wait_until_serving().await
    }

    /// Finishes the leader's current segment, and returns its name.
    pub(super) async fn switch_wal(&self) -> Result<String> {
        // `pg_switch_wal()` does nothing if the current segment is empty.
        query(self.leader(), "SELECT pg_logical_emit_message(false, 'test', '')::text").await?;
        query(self.leader(), "SELECT pg_walfile_name(pg_switch_wal() - 1)").await
    }

    /// Takes a full backup into this store, and waits until the status lists it.
    pub(super) async fn take_backup(&self, store: &SharedStore) -> Result<()> {
        let uid = format!("backup-{}", jiff::Timestamp::now().as_millisecond());
        let requests = json!([{"uid": uid, "repository": store.name, "type": "full"}]);
        let mut map = self.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
        map["data"][names::BACKUPS_KEY] = requests.to_string().into();
        self.api.put("configmaps", map);
        until("the requested backup", || {
            let reports = self.repository_reports();
            let is_listed = reports.iter().any(|report| report["backups"].to_string().contains(&uid));
            is_listed.then_some(()).ok_or_else(|| json!(reports).to_string())
        })
        .await
    }

    fn repository_reports(&self) -> Vec<Value> {
        self.status()["backup"]["repositories"].as_array().cloned().unwrap_or_default()
    }

    pub(super) async fn wait_for_record(&self, what: &str, holds: impl Fn(&Record) -> bool) -> Result<()> {
        until(what, || self.record().filter(&holds).map(drop).ok_or_else(|| json!(self.record()).to_string()))
            .await
    }

    pub(super) async fn wait_until_serving(&self) -> Result<()> {
        self.wait_for_record("a primary", |record| {
            record.fence_xid.is_some()
                && self.status()["epoch"] == json!(record.epoch)
                && primary_address(&self.api).is_some()
        })
        .await
    }

    /// Waits until every store has a backup of the present tenure.
    pub(super) async fn wait_for_backup(&self) -> Result<()> {
        self.wait_for_record("a backup", |record| {
            let report = &self.status()["backup"];
            let has_backup = |repository: &Value| repository["lastBackup"].is_object();
            report["clusterUid"] == record.backup_directory().to_string()
                && report["repositories"]
                    .as_array()
                    .is_some_and(|all| !all.is_empty() && all.iter().all(has_backup))
        })
        .await
    }

    /// Waits until a field of `status.site` contains `words`.
    pub(super) async fn wait_for_status(&self, field: &str, words: &str) -> Result<()> {
        until(&format!("{words} at {}", self.name), || {
            let site = &self.status()["site"];
            site[field].to_string().contains(words).then_some(()).ok_or_else(|| site.to_string())
        })
        .await
    }

    /// Waits until every member gives this answer.
    pub(super) async fn expect(&self, sql: &'static str, wanted: &str) -> Result<()> {
        let began = std::time::Instant::now();
        for member in &self.members {
            loop {
                match query(member, sql).await {
                    Ok(found) if found == wanted => break,
                    other => anyhow::ensure!(
                        began.elapsed() < LONG_TIMEOUT,
                        "{} at {}: {other:?} instead of {wanted}",
                        member.name,
                        self.name
                    ),
                }
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            }
        }
        Ok(())
    }
}

pub(super) async fn query(member: &LocalMember, sql: &'static str) -> Result<String> {
    Ok(Session::open_database(&member.layout, "app", LONG_TIMEOUT).await?.value("look", sql, &[]).await?)
}

pub(super) async fn execute(member: &LocalMember, sql: &str) -> Result<()> {
    Ok(Session::open_database(&member.layout, "app", LONG_TIMEOUT).await?.batch("write", sql).await?)
}
