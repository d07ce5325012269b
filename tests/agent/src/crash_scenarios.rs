//! The scenarios in which an agent is killed, in the order in which each cluster runs them, and how each must end.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use api::names::ports;
use ha::Record;
use postgres::Session;
use postgres::command::rewind::is_dirty;
use postgres::session::ConnectError;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::objects::{DEFAULT_SETTINGS, TestSettings};
use crate::state;
use crate::steps::Step;
use crate::test_cluster::TestCluster;

/// A scenario that takes longer counts as hanging. On a busy machine, supervisors may kill PostgreSQL because their
/// agents are silent, and then everything has to start again.
const BOUND: Duration = Duration::from_secs(300);
/// Interval between two checks.
const LOOK: Duration = Duration::from_millis(150);
/// How long nothing may change before the undisturbed scenario counts as finished.
const SETTLED: Duration = Duration::from_millis(2500);
/// How long the test waits for a step that may come after the end, such as maintenance.
const LATE: Duration = Duration::from_secs(6);
/// The detection time when a primary is gone for good.
const IMPATIENT: Duration = Duration::from_secs(2);
/// How long the final state must last after the agent was killed.
const LASTS: Duration = Duration::from_millis(1500);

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
    /// The steps of the member under test.
    pub(crate) steps: Vec<Step>,
    /// The final state of the cluster.
    pub(crate) end: Value,
    /// Whether the agent was killed; false when the step never came.
    pub(crate) ended: bool,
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

    /// The member whose steps are counted, the leader at the end, and its standby.
    fn roles(self) -> (&'static str, &'static str, Option<&'static str>) {
        match self {
            Self::Bootstrap | Self::RestartAfterWin | Self::SilentSuccessor => ("pg-0", "pg-0", None),
            Self::Clone | Self::SwitchoverOld | Self::RemovedWal => ("pg-1", "pg-0", Some("pg-1")),
            Self::Failover | Self::Shrink => ("pg-1", "pg-1", None),
            Self::Rewind | Self::Returning | Self::BlockedWrites => ("pg-0", "pg-1", Some("pg-0")),
            Self::SwitchoverNew | Self::ReAdd => ("pg-1", "pg-1", Some("pg-0")),
        }
    }

    /// Runs the scenario. `end_after` is the step after which the agent is killed, `wanted` the state in which the
    /// scenario must end.
    pub(crate) async fn run(
        self,
        cluster: &TestCluster,
        end_after: Option<Step>,
        wanted: Option<&Value>,
    ) -> anyhow::Result<ScenarioResult> {
        let (about, ..) = self.roles();
        if self == Self::Failover {
            // A restarted agent has never heard the unreachable primary, so it waits the full detection time.
            cluster.apply_settings(TestSettings { detection: IMPATIENT, ..DEFAULT_SETTINGS });
            diverge(cluster).await?;
        }
        if self == Self::Rewind {
            cluster.apply_settings(DEFAULT_SETTINGS);
        }
        if self == Self::Returning {
            cluster.member("pg-0").kill();
            self.until(cluster, "the shrink before", |record| is(record, "pg-1", None)).await?;
        }
        if self == Self::RestartAfterWin {
            cluster.apply_settings(TestSettings { detection: IMPATIENT, ..DEFAULT_SETTINGS });
        }
        if self == Self::BlockedWrites {
            self.block(cluster).await?;
        }
        if self == Self::RemovedWal {
            cluster.apply_settings(DEFAULT_SETTINGS);
            remove_wal(cluster, "pg-0").await?;
        }
        // A restarted standby rejects connections while this transaction is open. It ends with the primary (P29).
        let _open = if self == Self::SilentSuccessor {
            cluster.apply_settings(TestSettings { detection: IMPATIENT, ..DEFAULT_SETTINGS });
            let open = many_savepoints(cluster, "pg-1").await?;
            restart_from_now_on(cluster, "pg-1", "pg-0").await?;
            cluster.member("pg-0").kill();
            self.until(cluster, "the shrink before", |record| is(record, "pg-1", None)).await?;
            cluster.member("pg-0").start();
            self.until(cluster, "the silent member's return", |record| is(record, "pg-1", Some("pg-0")))
                .await?;
            let answers = Session::open(&cluster.member("pg-0").layout, BOUND).await;
            anyhow::ensure!(
                matches!(answers, Err(ConnectError::Starting(_))),
                "it is not silent: {answers:?}"
            );
            Some(open)
        } else {
            None
        };
        let prelude: Option<fn(&str) -> bool> = (self == Self::RestartAfterWin).then_some(is_win);
        cluster.steps.order_kill(about, prelude, end_after.clone());
        match self {
            Self::Bootstrap | Self::Rewind | Self::ReAdd | Self::Returning | Self::BlockedWrites => {
                cluster.member("pg-0").start();
            }
            Self::Clone | Self::RemovedWal => cluster.member("pg-1").start(),
            Self::Failover | Self::Shrink => cluster.member("pg-0").kill(),
            Self::RestartAfterWin | Self::SilentSuccessor => cluster.member("pg-1").kill(),
            Self::SwitchoverOld => self.switch_over(cluster, "pg-1", "pg-0").await?,
            Self::SwitchoverNew => self.switch_over(cluster, "pg-0", "pg-1").await?,
        }
        let (end, ended) = match wanted {
            None => (self.settle(cluster).await?, false),
            Some(wanted) => self.ends_like(cluster, wanted, end_after.is_some()).await?,
        };
        anyhow::ensure!(cluster.steps.begun(), "it was never begun anew");
        let steps = cluster.steps.taken();
        self.goes_on(cluster).await?;
        let (_, leader, standby) = self.roles();
        cluster.writer.judge(&cluster.member(leader).layout, None).await?;
        if let Some(standby) = standby {
            // The standby has flushed what the primary waited for, but may replay it later.
            cluster.writer.judge(&cluster.member(standby).layout, Some(BOUND)).await?;
        }
        Ok(ScenarioResult { steps, end, ended })
    }

    async fn switch_over(self, cluster: &TestCluster, from: &str, to: &str) -> anyhow::Result<()> {
        cluster.apply_settings(TestSettings { away: &[from], ..DEFAULT_SETTINGS });
        self.until(cluster, "the switchover", |record| {
            record.leader.as_ref().is_some_and(|it| it.name.0 == to) && record.fence_xid.is_some()
        })
        .await?;
        cluster.apply_settings(DEFAULT_SETTINGS);
        Ok(())
    }

    /// Blocks writes: the new leader may acknowledge nothing without its peer, which is down and has diverged.
    async fn block(self, cluster: &TestCluster) -> anyhow::Result<()> {
        cluster.member("pg-1").start();
        self.until(cluster, "the other member's return", |record| is(record, "pg-0", Some("pg-1"))).await?;
        cluster.apply_settings(TestSettings { detection: IMPATIENT, block: true, ..DEFAULT_SETTINGS });
        diverge(cluster).await?;
        cluster.member("pg-0").kill();
        let won = |record: &Record| record.leader.as_ref().is_some_and(|it| it.name.0 == "pg-1");
        self.until(cluster, "the failover", won).await
    }

    async fn until(
        self,
        cluster: &TestCluster,
        what: &str,
        done: impl Fn(&Record) -> bool,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        while !cluster.record().is_some_and(|record| done(&record)) {
            anyhow::ensure!(start.elapsed() < BOUND, "{what} does not come: {:?}", cluster.record());
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }

    /// Waits for the end in the undisturbed cluster: the expected roles, and no change for a while.
    async fn settle(self, cluster: &TestCluster) -> anyhow::Result<Value> {
        let (_, leader, standby) = self.roles();
        let start = Instant::now();
        let mut last = (Value::Null, Instant::now());
        loop {
            let now = state::read(cluster).await;
            if now != last.0 {
                last = (now, Instant::now());
            }
            if reached(&last.0, leader, standby) && last.1.elapsed() >= SETTLED {
                return Ok(last.0);
            }
            anyhow::ensure!(start.elapsed() < BOUND, "it does not settle:\n{:#}", last.0);
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Waits until the cluster reaches the reference state. Also returns whether the agent was killed.
    async fn ends_like(
        self,
        cluster: &TestCluster,
        wanted: &Value,
        end: bool,
    ) -> anyhow::Result<(Value, bool)> {
        let start = Instant::now();
        let mut since: Option<Instant> = None;
        loop {
            let now = state::read(cluster).await;
            let (ended, back) = cluster.steps.ended();
            if matches!(self, Self::Rewind | Self::BlockedWrites) {
                let (layout, address) = (&cluster.member("pg-0").layout, cluster.member("pg-0").address);
                // Check the mark before and after connecting, because the directory may be replaced meanwhile.
                let started = is_dirty(layout) && listens(address) && is_dirty(layout);
                anyhow::ensure!(!started, "a directory that is half rewound was started");
            }
            if now == *wanted {
                let since = *since.get_or_insert_with(Instant::now);
                let lasts = if end && !ended { LATE } else { LASTS };
                let enough = since.elapsed() >= lasts && (ended == back);
                if enough {
                    return Ok((now, ended));
                }
            } else {
                since = None;
            }
            anyhow::ensure!(
                start.elapsed() < BOUND,
                "it does not end as undisturbed:\n{}",
                state::difference(wanted, &now)
            );
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Waits until the cluster acknowledges more writes.
    async fn goes_on(self, cluster: &TestCluster) -> anyhow::Result<()> {
        let (start, before) = (Instant::now(), cluster.writer.acknowledged());
        while cluster.writer.acknowledged() < before + 3 {
            anyhow::ensure!(start.elapsed() < BOUND, "nothing is acknowledged any more");
            tokio::time::sleep(LOOK).await;
        }
        Ok(())
    }
}

/// Whether the roles at the end are right. A wrong end must not become the reference for the other clusters.
fn reached(state: &Value, leader: &str, standby: Option<&str>) -> bool {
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

/// Whether this member leads an electorate with this standby, and nothing is in progress.
pub(crate) fn is(record: &Record, leader: &str, standby: Option<&str>) -> bool {
    let leads = record.leader.as_ref().is_some_and(|it| it.name.0 == leader);
    let [electorate] = record.electorates.as_slice() else { return false };
    let members: BTreeSet<&str> = electorate.members.iter().map(|it| it.name.0.as_str()).collect();
    leads && members == standby.into_iter().collect() && record.fence_xid.is_some()
}

/// Whether the member won an election with this step. A restarted agent never continues under the same record (P24).
fn is_win(step: &str) -> bool {
    step.starts_with("api: update leases pg (") && step.contains(" epoch ")
}

/// Whether a server runs there.
fn listens(address: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(address, ports::POSTGRES).into(), LOOK).is_ok()
}

/// Writes until the server has removed all its current WAL, despite the slot of an absent member.
pub(crate) async fn remove_wal(cluster: &TestCluster, member: &str) -> anyhow::Result<()> {
    const FIRST: &str = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'";
    const NOW: &str = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 9)";
    let session = Session::open(&cluster.member(member).layout, Duration::from_secs(10)).await?;
    let (start, now) = (Instant::now(), session.value::<String>("find the present file", NOW, &[]).await?);
    while session.value::<String>("find the first file", FIRST, &[]).await? <= now {
        anyhow::ensure!(start.elapsed() < BOUND, "WAL is not removed");
        for _ in 0..20 {
            let next = "SELECT pg_logical_emit_message(false, '', '')::text, pg_switch_wal()::text";
            session.rows("end a segment", next, &[]).await?;
        }
        session.batch("remove WAL", "CHECKPOINT").await?;
    }
    Ok(())
}

/// Opens a transaction with more subtransactions than a snapshot holds.
pub(crate) async fn many_savepoints(cluster: &TestCluster, member: &str) -> anyhow::Result<Session> {
    let session = Session::open(&cluster.member(member).layout, Duration::from_secs(10)).await?;
    let mut script = "BEGIN; CREATE TEMPORARY TABLE many (i int)".to_owned();
    for number in 0..70 {
        write!(script, "; SAVEPOINT s{number}; INSERT INTO many VALUES ({number})")?;
    }
    session.batch("open a transaction with many savepoints", &script).await?;
    Ok(session)
}

/// Makes the standby's next start begin at the leader's current position: the standby replays a new checkpoint and
/// makes a restartpoint of it.
pub(crate) async fn restart_from_now_on(
    cluster: &TestCluster,
    leader: &str,
    standby: &str,
) -> anyhow::Result<()> {
    let leader = Session::open(&cluster.member(leader).layout, Duration::from_secs(10)).await?;
    leader.batch("write a checkpoint", "CHECKPOINT").await?;
    let written = postgres::promote::flush_position(&leader).await?.to_string();
    let standby = Session::open(&cluster.member(standby).layout, Duration::from_secs(10)).await?;
    let replayed = "SELECT pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    let start = Instant::now();
    while !standby.value::<bool>("ask what is replayed", replayed, &[&written]).await? {
        anyhow::ensure!(start.elapsed() < BOUND, "the checkpoint is not replayed");
        tokio::time::sleep(LOOK).await;
    }
    standby.batch("make a restart point", "CHECKPOINT").await?;
    Ok(())
}

/// Makes the primary write WAL that no standby receives: its walsender is stopped, and later dies with the primary.
async fn diverge(cluster: &TestCluster) -> anyhow::Result<()> {
    let bound = Duration::from_secs(10);
    let session = Session::open(&cluster.member("pg-0").layout, bound).await?;
    let rows = session.rows("find the walsender", "SELECT pid FROM pg_stat_replication", &[]).await?;
    for pid in rows.iter().filter_map(|row| Pid::from_raw(row.get(0))) {
        kill_process(pid, Signal::STOP)?;
    }
    let lost = "SELECT pg_logical_emit_message(true, 'lost', repeat('x', 3000000))::text";
    session.rows("diverge", lost, &[]).await?;
    Ok(())
}
