//! A test cluster of two members, with its own API server and a client that writes continuously.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api::settings::MemberSettings;
use api::{PoolRole, names};
use ha::Record;
use postgres::Binaries;
use serde_json::{Value, json};

use crate::api_server::{self, FakeApiServer};
use crate::member::LocalMember;
use crate::objects::{self, CLUSTER, NAMESPACE, TestSettings};
use crate::scratch::Scratch;
use crate::state;
use crate::steps::Steps;
use crate::writer::RowWriter;

pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Dropping the cluster kills all its processes.
pub(crate) struct TestCluster {
    pub(crate) number: u8,
    pub(crate) members: Vec<LocalMember>,
    pub(crate) api: FakeApiServer,
    pub(crate) steps: Steps,
    pub(crate) writer: RowWriter,
    major: u16,
    addresses: BTreeMap<String, Ipv4Addr>,
    root: Scratch,
}

impl TestCluster {
    /// Creates two stopped members with empty volumes in the loopback network `127.1.<number>.0/24`.
    pub(crate) async fn new(number: u8, binaries: &Binaries) -> Self {
        Self::with_members(number, binaries, 2).await
    }

    pub(crate) async fn with_members(number: u8, binaries: &Binaries, count: u8) -> Self {
        let (binaries, major) = (binaries.directory(), binaries.major().0);
        let root = Scratch::new_in(&std::env::temp_dir(), "w").unwrap();
        let at = |host: u8| Ipv4Addr::new(127, 1, number, host);
        let api = FakeApiServer::start((at(10), 8001).into()).await;
        let addresses: BTreeMap<String, Ipv4Addr> =
            (0..count).map(|it| (names::pod(CLUSTER, it.into()), at(it + 1))).collect();
        objects::create_all(&api, major, &addresses);
        let members = addresses
            .iter()
            .map(|(name, address)| {
                LocalMember::new(root.path(), name, *address, &api.at.to_string(), binaries)
            })
            .collect();
        let steps = Steps::listen(root.path(), api.clone());
        let writer = RowWriter::start(api.clone());
        Self { number, members, api, steps, writer, major, addresses, root }
    }

    /// Like [`Self::new`], with one more stopped member `pg--<pool>-0` for each pool. Change the settings of
    /// such a cluster by [`Self::change_settings`], because [`Self::apply_settings`] removes the pools.
    pub(crate) async fn with_pools(number: u8, binaries: &Binaries, pools: &[(&str, PoolRole)]) -> Self {
        let mut cluster = Self::new(number, binaries).await;
        for (host, (pool, role)) in (3..10).zip(pools) {
            let (name, address) = (pool_member(pool), Ipv4Addr::new(127, 1, number, host));
            objects::put_pod(&cluster.api, &name, address);
            let api = cluster.api.at.to_string();
            cluster.members.push(LocalMember::new(
                cluster.root(),
                &name,
                address,
                &api,
                binaries.directory(),
            ));
            cluster.set_pool_role(pool, *role);
        }
        cluster
    }

    /// Gives the stopped member of `pool` this role. It keeps its volume, as when a pool is added again.
    pub(crate) fn set_pool_role(&mut self, pool: &str, role: PoolRole) {
        let name = pool_member(pool);
        self.members.iter_mut().find(|it| it.name == name).unwrap().join_pool(pool, role);
        let plan = json!({"pool": pool, "electable": !role.is_passive(), "servesReads": false,
            "host": names::member_host(CLUSTER, NAMESPACE, &name)});
        let delay_ms = (role == PoolRole::Delayed).then_some(3_600_000);
        let settings = json!({"storageBytes": 1 << 30, "delayMs": delay_ms});
        self.change_settings(&json!({"members": {name: plan}, "pools": {pool: settings}}));
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    pub(crate) fn print_logs(&self) {
        for member in &self.members {
            println!("the log of {}:\n{}", member.name, member.log(true));
        }
        println!("the last steps:\n  {}", self.steps.last(40).join("\n  "));
        println!("the record: {}", serde_json::to_string(&self.record()).unwrap_or_default());
    }

    pub(crate) fn member(&self, name: &str) -> &LocalMember {
        self.members.iter().find(|it| it.name == name).unwrap()
    }

    pub(crate) fn record(&self) -> Option<Record> {
        state::record(self.api.get("leases", &names::lease(CLUSTER))?)
    }

    pub(crate) fn record_with_roles(&self, leader: &str, standby: Option<&str>) -> Result<Record, String> {
        match self.record() {
            Some(record) if has_roles(&record, leader, standby) => Ok(record),
            record => Err(format!("{record:?}")),
        }
    }

    pub(crate) async fn wait_for_roles(
        &self,
        what: &str,
        leader: &str,
        standby: Option<&str>,
    ) -> anyhow::Result<()> {
        until(what, || self.record_with_roles(leader, standby).map(drop)).await
    }

    /// Waits until the record has one electorate, with two standbys. While an earlier electorate without standbys
    /// is still recorded, they cannot elect a leader, even if PostgreSQL already counts both.
    pub(crate) async fn wait_for_two_voters(&self) -> anyhow::Result<()> {
        until("two synchronous standbys", || match self.record().map(|it| it.electorates).as_deref() {
            Some([only]) if only.members.len() == 2 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await
    }

    /// Returns when `pg-0` leads. Under `block`, it serves only once a standby has joined.
    pub(crate) async fn start_first(&self) -> anyhow::Result<()> {
        self.member("pg-0").start();
        if self.settings().durability.when_short == api::WhenShort::Continue {
            return self.wait_for_roles("the first leader", "pg-0", None).await;
        }
        until("the first leader", || self.record().and_then(|it| it.leader).map(drop).ok_or_else(String::new))
            .await
    }

    pub(crate) async fn start_both(&self) -> anyhow::Result<()> {
        self.start_first().await?;
        self.member("pg-1").start();
        self.wait_for_roles("its standby", "pg-0", Some("pg-1")).await
    }

    pub(crate) fn status(&self) -> Value {
        self.api.get("postgresclusters", CLUSTER).unwrap_or_default()["status"].clone()
    }

    pub(crate) fn status_from(&self, leader: &str) -> Result<Value, String> {
        let status = self.status();
        if status["master"] == leader { Ok(status) } else { Err(format!("{} leads", status["master"])) }
    }

    pub(crate) fn settings(&self) -> MemberSettings {
        let map = self.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
        MemberSettings::from_json(map["data"][names::SETTINGS_KEY].as_str().unwrap()).unwrap()
    }

    /// Changes the members' settings by a merge patch, as the operator does after an edit of the spec.
    pub(crate) fn change_settings(&self, patch: &Value) {
        let mut wanted = serde_json::to_value(self.settings()).unwrap();
        api_server::merge(&mut wanted, patch);
        let mut map = self.api.get("configmaps", &names::settings(CLUSTER)).unwrap();
        map["data"][names::SETTINGS_KEY] = wanted.to_string().into();
        self.api.put("configmaps", map);
    }

    /// Call this before the members start, and [`Self::apply_settings`] no more.
    pub(crate) fn enable_logical_replication(&self) {
        self.change_settings(&json!({"logicalReplication": true}));
    }

    /// Replaces the members' settings, as the operator does.
    pub(crate) fn apply_settings(&self, settings: TestSettings<'_>) {
        objects::put_settings(&self.api, self.major, &self.addresses, settings);
    }
}

/// The name of the only member of a pool.
pub(crate) fn pool_member(pool: &str) -> String {
    names::pod(&names::pool(CLUSTER, pool), 0)
}

pub(crate) fn postgres_binaries() -> Binaries {
    let directory = PathBuf::from(std::env::var_os("MATRIARCH_POSTGRES").expect("the directory of programs"));
    Binaries::at(&directory).expect("the programs of a server")
}

/// Whether the record names this leader and exactly this standby. False while a promotion or a change of the
/// electorate is unfinished.
pub(crate) fn has_roles(record: &Record, leader: &str, standby: Option<&str>) -> bool {
    let leads = record.leader.as_ref().is_some_and(|it| it.name.0 == leader);
    let [electorate] = record.electorates.as_slice() else { return false };
    let members: BTreeSet<&str> = electorate.members.iter().map(|it| it.name.0.as_str()).collect();
    leads && members == standby.into_iter().collect() && record.fence_xid.is_some()
}

pub(crate) async fn until(what: &str, check: impl Fn() -> Result<(), String>) -> anyhow::Result<()> {
    let start = Instant::now();
    while let Err(why) = check() {
        anyhow::ensure!(start.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}: {why}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
