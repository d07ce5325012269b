//! One repetition of the benchmark that measures the agents' overhead.
//!
//! A repetition compares two primary-standby pairs: a pair with agents, and a "bare" pair without agents. It
//! runs pgbench on the two primaries in turns, then measures the idle agents and supervisors.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use agent_tests::scratch::Scratch;
use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use postgres::{Binaries, Layout, Session};
use serde::{Deserialize, Serialize};

use super::bare::BarePair;
use super::idle::{self, IdleUsage};
use super::load::{LoadResult, LoadSamples, Pgbench, SLICE};
use super::pair::AgentPair;
use super::{HANG_TIMEOUT, POLL_INTERVAL, QUERY_TIMEOUT, StorageKind, settings};

const PAUSE_BEFORE_IDLE: Duration = Duration::from_secs(5);

/// Repetitions are comparable only if these settings are equal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OverheadSettings {
    pub(super) major: u16,
    pub(super) storage: StorageKind,
    /// pgbench's scale factor.
    pub(super) scale: u32,
    /// The duration of the load for each number of clients.
    pub(super) seconds: u64,
    pub(super) idle_seconds: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OverheadResult {
    /// When the repetition ended.
    pub(super) at: String,
    #[serde(flatten)]
    pub(super) settings: OverheadSettings,
    /// Whether pgbench ran on the pair with agents first.
    pub(super) agents_first: bool,
    /// This field and `bare` have one entry per number of clients.
    pub(super) agents: Vec<LoadResult>,
    pub(super) bare: Vec<LoadResult>,
    pub(super) idle: Vec<IdleUsage>,
}

impl OverheadResult {
    /// The numbers of clients, in ascending order.
    pub(super) fn clients(&self) -> Vec<u32> {
        self.agents.iter().map(|seen| seen.clients).collect()
    }

    pub(super) fn summary(&self) -> String {
        let pairs = self.agents.iter().zip(&self.bare).map(|(with, bare)| {
            let share = with.commits / bare.commits * 100.0;
            format!(
                "{} clients {:.0} of {:.0} commits/s ({share:.1} %)",
                with.clients, with.commits, bare.commits
            )
        });
        pairs.collect::<Vec<_>>().join(", ")
    }
}

pub(super) struct OverheadBench {
    bare: BarePair,
    pair: AgentPair,
    /// The name of the primary in the pair with agents.
    primary: String,
    load: Pgbench,
    settings: OverheadSettings,
    clients: Vec<u32>,
    // Dropped last, because the servers keep their files in this directory.
    _root: Scratch,
}

impl OverheadBench {
    /// Starts two pairs with the same data. The bare pair gets a copy of the other pair's directories.
    pub(super) async fn prepare(
        binaries: &Binaries,
        settings: OverheadSettings,
        clients: Vec<u32>,
    ) -> Result<Self> {
        let root = Scratch::new_in(&settings.storage.directory(), "o");
        let root = root.context("make a directory for the servers")?;
        // pgbench logs to `/tmp`, to keep its writes off the servers' disk.
        let load = Pgbench::new(binaries, &PathBuf::from("/tmp"));
        let pair = AgentPair::new(root.path(), binaries).await?;
        let primary = pair.start().await?;
        load.initialize(primary.address, settings.scale).await?;
        checkpoint(&primary.layout).await?;
        let upstream = settings::upstream(&pair.standby(&primary.name)?.layout).await?;
        pair.kill();
        let bare = BarePair::start(root.path(), &pair, binaries, &upstream).await?;
        let primary = pair.start().await?.name.clone();
        let bench = Self { bare, pair, primary, load, settings, clients, _root: root };
        let (with, without) = (bench.pair.member(&bench.primary)?, bench.bare.primary());
        // An agent sets a primary's replication timeouts only after it has opened the gate.
        let (begun, wanted) = (Instant::now(), settings::read(without).await?);
        while let Err(error) = settings::ensure_equal(&settings::read(&with.layout).await?, &wanted) {
            ensure!(begun.elapsed() < QUERY_TIMEOUT, error);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bench.preallocate_wal().await?;
        Ok(bench)
    }

    pub(super) async fn measure_once(&self, agents_first: bool) -> Result<OverheadResult> {
        let (mut agents, mut bare) = (Vec::new(), Vec::new());
        for clients in &self.clients {
            let (with, without) = self.drive(*clients, agents_first).await?;
            agents.push(with);
            bare.push(without);
        }
        tokio::time::sleep(PAUSE_BEFORE_IDLE).await;
        let during = Duration::from_secs(self.settings.idle_seconds);
        let idle = idle::watch(&self.pair, &self.primary, during).await?;
        self.pair.ensure_healthy(self.pair.member(&self.primary)?).await?;
        let (at, settings) = (Timestamp::now().to_string(), self.settings.clone());
        Ok(OverheadResult { at, settings, agents_first, agents, bare, idle })
    }

    /// Runs pgbench on the two primaries, A and B, in the order A, B, B, A, A, B, and so on.
    async fn drive(&self, clients: u32, agents_first: bool) -> Result<(LoadResult, LoadResult)> {
        // Begin every run with a checkpoint, so that all runs have the same share of full-page writes.
        self.checkpoint_all().await?;
        let with_agents = self.pair.member(&self.primary)?.address;
        let (mut agents, mut bare) = (LoadSamples::default(), LoadSamples::default());
        for turn in 0..self.settings.seconds.div_ceil(SLICE.as_secs()) {
            let agents_first = agents_first == (turn % 2 == 0);
            for agents_now in [agents_first, !agents_first] {
                if agents_now {
                    self.load.drive(with_agents, clients, &mut agents).await?;
                } else {
                    self.load.drive(self.bare.address(), clients, &mut bare).await?;
                }
            }
        }
        Ok((agents.aggregate(clients), bare.aggregate(clients)))
    }

    /// Gives all four servers WAL files to recycle, as a long-running server has. Otherwise some commits
    /// would wait while PostgreSQL fills a new file with zeros, which adds noise to the results.
    async fn preallocate_wal(&self) -> Result<()> {
        for primary in [&self.pair.member(&self.primary)?.layout, self.bare.primary()] {
            let session = Session::open(primary, HANG_TIMEOUT).await?;
            for _ in 0..WAL_FILES {
                session.batch("end a log file", SWITCH_WAL).await.context("end a log file")?;
            }
        }
        self.checkpoint_all().await?;
        self.checkpoint_all().await
    }

    /// Runs `CHECKPOINT` on all four servers. Standbys come last, because a standby creates its restartpoint
    /// from a checkpoint of the primary.
    async fn checkpoint_all(&self) -> Result<()> {
        let standby = &self.pair.standby(&self.primary)?.layout;
        let primary = &self.pair.member(&self.primary)?.layout;
        for server in [primary, self.bare.primary(), standby, self.bare.standby()] {
            checkpoint(server).await?;
        }
        Ok(())
    }
}

/// How many WAL files to preallocate: as many as `min_wal_size` keeps.
const WAL_FILES: usize = 32;
/// Writes a WAL record first, because `pg_switch_wal` does nothing in an empty segment.
const SWITCH_WAL: &str = "SELECT pg_logical_emit_message(false, 'bench', ''); SELECT pg_switch_wal()";

async fn checkpoint(server: &Layout) -> Result<()> {
    let session = Session::open(server, HANG_TIMEOUT).await?;
    session.batch("checkpoint", "CHECKPOINT").await.context("checkpoint")
}
