//! Two members with supervisors and agents, and the fake API server that they need.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use agent_tests::api_server::FakeApiServer;
use agent_tests::member::LocalMember;
use agent_tests::objects::{self, CLUSTER};
use anyhow::{Context, Result, ensure};
use api::names;
use api::settings::MemberSettings;
use ha::Record;
use kubernetes::record::RecordRead;
use postgres::{Binaries, Layout, Session};
use serde_json::{Value, json};

use super::{HANG_TIMEOUT, POLL_INTERVAL, QUERY_TIMEOUT};

/// Replaces the agent tests' PostgreSQL parameters, to allow enough clients and avoid frequent checkpoints.
const PARAMETERS: [(&str, &str); 8] = [
    // The default follows the free space of the host's disk, which differs from one start to the next.
    ("max_slot_wal_keep_size", "8GB"),
    ("shared_buffers", "256MB"),
    ("max_connections", "100"),
    ("max_worker_processes", "8"),
    ("min_wal_size", "512MB"),
    ("max_wal_size", "4GB"),
    ("wal_keep_size", "128MB"),
    ("checkpoint_timeout", "30min"),
];

/// Dropping this kills both members.
pub(super) struct AgentPair {
    pub(super) members: Vec<LocalMember>,
    api: FakeApiServer,
}

impl AgentPair {
    /// Creates two empty volumes under `root`, without starting any process.
    pub(super) async fn new(root: &Path, binaries: &Binaries) -> Result<Self> {
        let at = |host: u8| Ipv4Addr::new(127, 1, 1, host);
        let api = FakeApiServer::start((at(10), 8001).into()).await;
        let addresses: BTreeMap<String, Ipv4Addr> =
            [(names::pod(CLUSTER, 0), at(1)), (names::pod(CLUSTER, 1), at(2))].into();
        objects::create_all(&api, binaries.major().0, &addresses);
        override_settings(&api)?;
        let (api_at, programs) = (api.at.to_string(), binaries.directory());
        let members = addresses
            .iter()
            .map(|(name, address)| LocalMember::new(root, name, *address, &api_at, programs).unwatched())
            .collect();
        Ok(Self { members, api })
    }

    /// Starts both members. Returns the leader once the standby is in the leader's synchronous quorum.
    pub(super) async fn start(&self) -> Result<&LocalMember> {
        for member in &self.members {
            member.start();
        }
        let begun = Instant::now();
        loop {
            let why = match self.leader() {
                None => "nobody leads both".to_owned(),
                Some(leader) => match has_quorum(&leader.layout).await {
                    Ok(true) => return Ok(leader),
                    Ok(false) => "the standby is in no quorum".to_owned(),
                    Err(error) => format!("{error:#}"),
                },
            };
            ensure!(
                begun.elapsed() < HANG_TIMEOUT,
                "the pair does not come up: {why}; {:?}\n{}",
                self.record(),
                self.members.iter().map(|it| it.log(false)).collect::<Vec<_>>().join("\n")
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn member(&self, name: &str) -> Result<&LocalMember> {
        self.members.iter().find(|it| it.name == name).with_context(|| format!("{name} is no member"))
    }

    pub(super) fn standby(&self, primary: &str) -> Result<&LocalMember> {
        self.members.iter().find(|it| it.name != primary).context("the primary is alone")
    }

    /// Fails if `leader` no longer leads with the standby in its quorum, which makes a measurement invalid.
    pub(super) async fn ensure_healthy(&self, leader: &LocalMember) -> Result<()> {
        let leads = self.leader().is_some_and(|it| it.name == leader.name);
        ensure!(
            leads && has_quorum(&leader.layout).await?,
            "the pair fell apart meanwhile: {:?}",
            self.record()
        );
        Ok(())
    }

    /// Kills every process of both members, as a power cut would. The standby must die first: if it saw the
    /// primary die, it would clear its replication settings for an election. The benchmark needs those
    /// settings when it copies the standby's data directory.
    pub(super) fn kill(&self) {
        let leader = self.leader().map(|leader| leader.name.clone());
        let standbys = self.members.iter().filter(|member| Some(&member.name) != leader.as_ref());
        standbys.chain(&self.members).for_each(LocalMember::kill);
    }

    fn record(&self) -> Option<Record> {
        let lease = self.api.get("leases", &names::lease(CLUSTER))?;
        match RecordRead::of(serde_json::from_value(lease).ok()?) {
            RecordRead::Known(there) => Some(there.record().clone()),
            _ => None,
        }
    }

    fn leader(&self) -> Option<&LocalMember> {
        let record = self.record()?;
        let [electorate] = record.electorates.as_slice() else { return None };
        let whole = electorate.members.len() == 1 && electorate.acks == 1 && record.fence_xid.is_some();
        let leader = record.leader.as_ref().filter(|_| whole)?;
        self.members.iter().find(|member| member.name == leader.name.0)
    }
}

/// Whether the server in `layout` is a primary with exactly one standby streaming in its quorum.
pub(super) async fn has_quorum(layout: &Layout) -> Result<bool> {
    const QUORUM: &str = "SELECT NOT pg_is_in_recovery() AND (SELECT count(*) FROM pg_stat_replication \
        WHERE state = 'streaming' AND sync_state = 'quorum') = 1";
    let session = Session::open(layout, QUERY_TIMEOUT).await?;
    Ok(session.row("look for the quorum", QUORUM, &[]).await?.get(0))
}

/// Changes the settings ConfigMap before any agent has read it.
fn override_settings(api: &FakeApiServer) -> Result<()> {
    let mut map = api.get("configmaps", &names::settings(CLUSTER)).context("there are no settings")?;
    let text = map["data"][names::SETTINGS_KEY].as_str().context("there are no settings")?;
    let mut settings: Value = serde_json::from_str(text).context("read the settings")?;
    // Use the product's default timings. They set how often agents poll and send, and so affect overhead.
    settings["failover"] = json!({"detectionMs": 2000, "fenceMs": 3000, "shrinkAfterMs": 5000});
    settings["postgres"]["parameters"] =
        PARAMETERS.iter().map(|(name, value)| (*name, json!(value))).collect();
    let settings = MemberSettings::from_json(&settings.to_string()).context("the settings do not fit")?;
    map["data"][names::SETTINGS_KEY] = settings.to_json().context("write the settings")?.into();
    api.put("configmaps", map);
    Ok(())
}
