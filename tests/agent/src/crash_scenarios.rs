//! The scenarios of the crash tests. A crash test kills an agent after one *step*: an action with an outside
//! effect, such as writing a file. The cluster must still reach the final state of the *reference run*, in
//! which no agent is killed. Each cluster runs the scenarios in the order of `CrashScenario::ALL`.

use std::fmt::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use api::names::ports;
use ha::Record;
use postgres::Session;
use postgres::command::rewind::is_dirty;
use postgres::server::session::ConnectError;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::objects::{DEFAULT_SETTINGS, TestSettings};
use crate::state;
use crate::steps::AgentStep;
use crate::test_cluster::{TestCluster, has_roles};

/// A scenario that takes longer than this counts as hanging. The timeout leaves time for extra restarts: on a
/// busy machine, an agent may miss heartbeats, and its supervisor then kills PostgreSQL.
const TIMEOUT: Duration = Duration::from_secs(300);
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// How long the state must stay unchanged before the reference run counts as finished.
const SETTLE_TIME: Duration = Duration::from_millis(2500);
/// How long to wait for the step that triggers the kill, if the cluster is already in its final state. Some
/// steps, such as maintenance, come that late.
const LATE_STEP_WAIT: Duration = Duration::from_secs(6);
/// The settings for scenarios in which the primary does not come back.
const FAST_FAILOVER: TestSettings<'static> =
    TestSettings { detection: Duration::from_secs(2), ..DEFAULT_SETTINGS };
/// How long the final state must last after the agent was killed.
const STABLE_TIME: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashScenario {
    Bootstrap,
    Clone,
    Failover,
    Rewind,
    SwitchoverOld,
    SwitchoverNew,
    Shrink,
    ReAdd,
    Returning,
    RestartAfterWin,
    BlockedWrites,
    SilentSuccessor,
    RemovedWal,
}

#[derive(Debug)]
pub(crate) struct ScenarioResult {
    /// The steps of the agent that the scenario tests.
    pub(crate) steps: Vec<AgentStep>,
    pub(crate) end: Value,
    /// Whether the agent was killed. False if the step that triggers the kill never occurred.
    pub(crate) killed: bool,
}

impl CrashScenario {
    pub(crate) const ALL: [Self; 13] = [
        Self::Bootstrap,
        Self::Clone,
        Self::Failover,
        Self::Rewind,
        Self::SwitchoverOld,
        Self::SwitchoverNew,
        Self::Shrink,
        Self::ReAdd,
        Self::Returning,
        Self::RestartAfterWin,
        Self::BlockedWrites,
        Self::SilentSuccessor,
        Self::RemovedWal,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bootstrap => "bootstrap",
            Self::Clone => "clone",
            Self::Failover => "failover",
            Self::Rewind => "rewind",
            Self::SwitchoverOld => "switchover, the old primary",
            Self::SwitchoverNew => "switchover, the new primary",
            Self::Shrink => "shrink",
            Self::ReAdd => "re-add",
            Self::Returning => "re-add, who returns",
            Self::RestartAfterWin => "failover, anew after the record was won",
            Self::BlockedWrites => "writes that wait for a diverged member",
            Self::SilentSuccessor => "failover to a member that accepts no connections",
            Self::RemovedWal => "re-add, who needs WAL that is removed",
        }
    }

    /// Returns the member whose agent is killed, the leader at the end, and the standby at the end.
    fn roles(self) -> (&'static str, &'static str, Option<&'static str>) {
        match self {
            Self::Bootstrap | Self::RestartAfterWin | Self::SilentSuccessor => ("pg-0", "pg-0", None),
            Self::Clone | Self::SwitchoverOld | Self::RemovedWal => ("pg-1", "pg-0", Some("pg-1")),
            Self::Failover | Self::Shrink => ("pg-1", "pg-1", None),
            Self::Rewind | Self::Returning | Self::BlockedWrites => ("pg-0", "pg-1", Some("pg-0")),
            Self::SwitchoverNew | Self::ReAdd => ("pg-1", "pg-1", Some("pg-0")),
        }
    }

    /// Runs the scenario and kills the agent after the step `kill_after`. The scenario must end in the state
    /// `wanted`. The reference run passes `None` as `wanted` and only has to reach the expected roles. Its
    /// final state becomes `wanted` for the other runs.
    pub(crate) async fn run(
        self,
        cluster: &TestCluster,
        kill_after: Option<AgentStep>,
        wanted: Option<&Value>,
    ) -> anyhow::Result<ScenarioResult> {
        let (victim, leader, standby) = self.roles();
        let _open_transaction = self.prepare(cluster).await?;
        let prelude: Option<fn(&str) -> bool> = (self == Self::RestartAfterWin).then_some(is_win);
        cluster.steps.order_kill(victim, prelude, kill_after.clone());
        match self {
            Self::Bootstrap | Self::Rewind | Self::ReAdd | Self::Returning | Self::BlockedWrites => {
                cluster.member("pg-0").start();
            }
            Self::Clone | Self::RemovedWal => cluster.member("pg-1").start(),
            Self::Failover | Self::Shrink => cluster.member("pg-0").kill(),
            Self::RestartAfterWin | Self::SilentSuccessor => cluster.member("pg-1").kill(),
            Self::SwitchoverOld => switch_over(cluster, "pg-1", "pg-0").await?,
            Self::SwitchoverNew => switch_over(cluster, "pg-0", "pg-1").await?,
        }
        let (end, killed) = match wanted {
            None => (self.settle(cluster).await?, false),
            Some(wanted) => self.wait_for_state(cluster, wanted, kill_after.is_some()).await?,
        };
        anyhow::ensure!(cluster.steps.begun(), "the agent never reached the step of the prelude");
        let steps = cluster.steps.taken();
        wait_for_more_writes(cluster).await?;
        cluster.writer.verify_rows(&cluster.member(leader).layout, None).await?;
        if let Some(standby) = standby {
            // The standby has flushed the acknowledged rows, but may not have replayed them yet.
            cluster.writer.verify_rows(&cluster.member(standby).layout, Some(TIMEOUT)).await?;
        }
        Ok(ScenarioResult { steps, end, killed })
    }

    /// Returns a session that must stay open during the scenario, if there is one.
    async fn prepare(self, cluster: &TestCluster) -> anyhow::Result<Option<Session>> {
        match self {
            Self::Failover => {
                // Shorten the failure detection time, because an agent that restarts after the primary's
                // death has to wait all of that time before it suspects the primary.
                cluster.apply_settings(FAST_FAILOVER);
                diverge(cluster).await?;
            }
            Self::Rewind => cluster.apply_settings(DEFAULT_SETTINGS),
            Self::Returning => shrink_to_pg_1(cluster).await?,
            Self::RestartAfterWin => cluster.apply_settings(FAST_FAILOVER),
            Self::BlockedWrites => block_writes(cluster).await?,
            Self::RemovedWal => {
                cluster.apply_settings(DEFAULT_SETTINGS);
                remove_wal(cluster, "pg-0").await?;
            }
            Self::SilentSuccessor => return make_standby_reject_connections(cluster).await.map(Some),
            _ => {}
        }
        Ok(None)
    }

    async fn settle(self, cluster: &TestCluster) -> anyhow::Result<Value> {
        let (_, leader, standby) = self.roles();
        let start = Instant::now();
        let mut last = (Value::Null, Instant::now());
        loop {
            let now = state::read(cluster).await;
            if now != last.0 {
                last = (now, Instant::now());
            }
            if has_expected_roles(&last.0, leader, standby) && last.1.elapsed() >= SETTLE_TIME {
                return Ok(last.0);
            }
            anyhow::ensure!(start.elapsed() < TIMEOUT, "it does not settle:\n{:#}", last.0);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the cluster stays in the state `wanted`. Returns that state and whether the agent was
    /// killed. `end` says whether a kill is planned.
    async fn wait_for_state(
        self,
        cluster: &TestCluster,
        wanted: &Value,
        end: bool,
    ) -> anyhow::Result<(Value, bool)> {
        let start = Instant::now();
        let mut since: Option<Instant> = None;
        loop {
            let now = state::read(cluster).await;
            let (killed, restarted) = cluster.steps.killed();
            if matches!(self, Self::Rewind | Self::BlockedWrites) {
                let (layout, address) = (&cluster.member("pg-0").layout, cluster.member("pg-0").address);
                // PostgreSQL must not run on a half-rewound (dirty) directory. Call `is_dirty` before and
                // after `listens`, because the agent may repair or replace the directory at any moment.
                let started = is_dirty(layout) && listens(address) && is_dirty(layout);
                anyhow::ensure!(!started, "a directory that is half rewound was started");
            }
            if now == *wanted {
                let since = *since.get_or_insert_with(Instant::now);
                let lasts = if end && !killed { LATE_STEP_WAIT } else { STABLE_TIME };
                let enough = since.elapsed() >= lasts && (killed == restarted);
                if enough {
                    return Ok((now, killed));
                }
            } else {
                since = None;
            }
            anyhow::ensure!(
                start.elapsed() < TIMEOUT,
                "it does not end as undisturbed:\n{}",
                state::difference(wanted, &now)
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn until_record(
    cluster: &TestCluster,
    what: &str,
    done: impl Fn(&Record) -> bool,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while !cluster.record().is_some_and(|record| done(&record)) {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "timed out waiting for {what}: {:?}", cluster.record());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn wait_for_more_writes(cluster: &TestCluster) -> anyhow::Result<()> {
    let (start, before) = (Instant::now(), cluster.writer.acknowledged());
    while cluster.writer.acknowledged() < before + 3 {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "nothing is acknowledged any more");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn switch_over(cluster: &TestCluster, from: &str, to: &str) -> anyhow::Result<()> {
    cluster.apply_settings(TestSettings { away: &[from], ..DEFAULT_SETTINGS });
    until_record(cluster, "the switchover", |record| is_leader(record, to) && record.fence_xid.is_some())
        .await?;
    cluster.apply_settings(DEFAULT_SETTINGS);
    Ok(())
}

async fn shrink_to_pg_1(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.member("pg-0").kill();
    until_record(cluster, "the shrink", |record| has_roles(record, "pg-1", None)).await
}

/// Makes `pg-1` the new leader. Its writes have to wait for `pg-0`, which is down and has diverged.
async fn block_writes(cluster: &TestCluster) -> anyhow::Result<()> {
    cluster.member("pg-1").start();
    until_record(cluster, "the standby's return", |record| has_roles(record, "pg-0", Some("pg-1"))).await?;
    cluster.apply_settings(TestSettings { block: true, ..FAST_FAILOVER });
    diverge(cluster).await?;
    cluster.member("pg-0").kill();
    until_record(cluster, "the failover", |record| is_leader(record, "pg-1")).await
}

/// Restarts the standby `pg-0` while the primary has an open transaction with many savepoints. Returns that
/// transaction's session. Until the transaction ends, the standby streams but rejects connections (P29).
async fn make_standby_reject_connections(cluster: &TestCluster) -> anyhow::Result<Session> {
    cluster.apply_settings(FAST_FAILOVER);
    let open = open_many_savepoints(cluster, "pg-1").await?;
    advance_restartpoint(cluster, "pg-1", "pg-0").await?;
    shrink_to_pg_1(cluster).await?;
    cluster.member("pg-0").start();
    until_record(cluster, "the standby's return", |record| has_roles(record, "pg-1", Some("pg-0"))).await?;
    let login = Session::open(&cluster.member("pg-0").layout, TIMEOUT).await;
    anyhow::ensure!(matches!(login, Err(ConnectError::Starting(_))), "the login was not rejected: {login:?}");
    Ok(open)
}

/// Checks the roles in the reference run's final state, so that no run is compared with a wrong reference.
fn has_expected_roles(state: &Value, leader: &str, standby: Option<&str>) -> bool {
    let standbys: Vec<&str> = standby.into_iter().collect();
    let acks = standbys.len();
    let route = |slice: &str, to: &[&str]| {
        let uids: Vec<Value> = to.iter().map(|it| format!("uid-of-{it}").into()).collect();
        let there = state[slice]["endpoints"].as_array().into_iter().flatten();
        there.map(|it| it[0].clone()).eq(uids)
            && state[slice]["of the record's epoch"] == true
            && state[slice]["by the leader's life"] == true
    };
    let serves = |member: &str, recovers: bool| {
        let member = &state["members"][member];
        member["server"]["recovers"] == recovers
            && member["server"]["on the record's timeline"] == true
            && member["promise"]["record"] == true
            && member["promise"]["epoch"] == true
            && member["files"]["pg_hba.conf"].as_str().is_some_and(|it| it.contains("trust"))
            // A task writes this note some time after the member has begun to serve.
            && member["files"]["state"].as_array().is_some_and(|names| names.contains(&json!("collations.json")))
    };
    state["record"]["electorates"] == json!([{"leader": leader, "members": standbys, "acks": acks}])
        && state["record"]["leader"]["name"] == leader
        && state["record"]["committed"] == true
        && state["labels"][leader] == "master"
        && state["status"]["master"] == leader
        && state["status"]["of the record's epoch"] == true
        && route("pgwrite", &[leader])
        && route("pgread", &standbys)
        && serves(leader, false)
        && standbys.iter().all(|it| serves(it, true) && state["labels"][*it] == "replica")
}

fn is_leader(record: &Record, member: &str) -> bool {
    record.leader.as_ref().is_some_and(|it| it.name.0 == member)
}

/// Whether this step is the Lease update that wins an election. If the agent is killed after this step, the
/// restarted agent must not lead in the epoch that it won (P24).
fn is_win(step: &str) -> bool {
    step.starts_with("api: update leases pg (") && step.contains(" epoch ")
}

fn listens(address: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(address, ports::POSTGRES).into(), POLL_INTERVAL).is_ok()
}

/// Writes WAL until the server has removed the segment that is current now, even if the replication slot of a
/// stopped member needs that segment.
pub(crate) async fn remove_wal(cluster: &TestCluster, member: &str) -> anyhow::Result<()> {
    const FIRST: &str = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'";
    const NOW: &str = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 9)";
    let session = Session::open(&cluster.member(member).layout, STATEMENT_TIMEOUT).await?;
    let (start, now) = (Instant::now(), session.value::<String>("find the present file", NOW, &[]).await?);
    while session.value::<String>("find the first file", FIRST, &[]).await? <= now {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "WAL is not removed");
        for _ in 0..20 {
            let next = "SELECT pg_logical_emit_message(false, '', '')::text, pg_switch_wal()::text";
            session.rows("end a segment", next, &[]).await?;
        }
        session.batch("remove WAL", "CHECKPOINT").await?;
    }
    Ok(())
}

/// Opens a transaction with more subtransactions than the 64 that PostgreSQL caches per transaction.
pub(crate) async fn open_many_savepoints(cluster: &TestCluster, member: &str) -> anyhow::Result<Session> {
    let session = Session::open(&cluster.member(member).layout, STATEMENT_TIMEOUT).await?;
    let mut script = "BEGIN; CREATE TEMPORARY TABLE many (i int)".to_owned();
    for number in 0..70 {
        write!(script, "; SAVEPOINT s{number}; INSERT INTO many VALUES ({number})")?;
    }
    session.batch("open a transaction with many savepoints", &script).await?;
    Ok(session)
}

/// Makes the standby replay a new checkpoint of the leader and create a restartpoint from it. At its next
/// start, the standby begins recovery at that checkpoint.
pub(crate) async fn advance_restartpoint(
    cluster: &TestCluster,
    leader: &str,
    standby: &str,
) -> anyhow::Result<()> {
    let leader = Session::open(&cluster.member(leader).layout, STATEMENT_TIMEOUT).await?;
    leader.batch("write a checkpoint", "CHECKPOINT").await?;
    let written = postgres::failover::promote::flush_position(&leader).await?.to_string();
    let standby = Session::open(&cluster.member(standby).layout, STATEMENT_TIMEOUT).await?;
    let replayed = "SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    let start = Instant::now();
    while !standby.value::<bool>("ask what is replayed", replayed, &[&written]).await? {
        anyhow::ensure!(start.elapsed() < TIMEOUT, "the checkpoint is not replayed");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    standby.batch("make a restart point", "CHECKPOINT").await?;
    Ok(())
}

/// Makes the primary `pg-0` write WAL that no standby receives, by pausing its walsender for good.
async fn diverge(cluster: &TestCluster) -> anyhow::Result<()> {
    let session = Session::open(&cluster.member("pg-0").layout, STATEMENT_TIMEOUT).await?;
    let rows = session.rows("find the walsender", "SELECT pid FROM pg_stat_replication", &[]).await?;
    for pid in rows.iter().filter_map(|row| Pid::from_raw(row.get(0))) {
        kill_process(pid, Signal::STOP)?;
    }
    let lost = "SELECT pg_logical_emit_message(true, 'lost', repeat('x', 3000000))::text";
    session.rows("diverge", lost, &[]).await?;
    Ok(())
}
