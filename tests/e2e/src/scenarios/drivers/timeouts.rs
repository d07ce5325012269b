//! Drivers cancel a commit at their timeout, while the primary's WAL reaches no standby. Whatever an
//! application then believes must stay true, both when the standbys come back and when the primary dies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::programs::{DriverPod, container};
use crate::cluster::{Cluster, FORM_TIMEOUT, HEAL_TIMEOUT};
use crate::faults::{self, Fault, Victim};
use crate::scenarios::failover::{leader_change, wait_for_next_epoch};
use crate::scenarios::proxy::wait_for_proxies;
use crate::steps::sql;
use crate::wait;
use crate::world::E2eWorld;

const POD: &str = "timeouts";
/// After this time, the programs in `tests/drivers` cancel a write.
const TIMEOUT_MILLIS: u64 = 1000;
/// Long enough for every timeout, and too short for the standbys to give up their connections.
const STALL: Duration = Duration::from_millis(2500);
/// Each writes both directly and through the proxy.
const WRITERS: [&str; 6] = [
    "psycopg statement",
    "psycopg commit",
    "pgjdbc statement",
    "pgx statement",
    "pgx commit",
    "pgx deadline",
];
const TABLE: &str = "SET ROLE app; CREATE TABLE timed_writes (writer text, n int)";
const ROWS: &str = "SELECT writer || ' ' || n FROM timed_writes";

pub(crate) async fn believe_no_lost_commit(world: &E2eWorld) -> Result<()> {
    let namespace = world.namespace("timeouts").await?;
    let cluster = Cluster::minimal(world, &namespace, &json!({"spec": {"proxy": {}}})).await?;
    let before = cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    wait_for_proxies(world, &cluster).await?;
    sql(world, &cluster, TABLE).await?;
    let pod = DriverPod::start(world, &cluster, POD, &[container(POD, &["timeouts"], &json!([]))]).await?;
    let primary = Victim::of(&cluster, before.leader_pod()?)?;

    world.say("the standbys come back:");
    let earlier = wait_for_writes(&pod).await?;
    faults::stop_streaming(world, &primary).await?;
    tokio::time::sleep(STALL).await;
    faults::end_all(world).await?;
    judge(world, &cluster, &pod, &earlier, &BTreeSet::new()).await?;

    world.say("the primary dies:");
    let before = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    let primary = Victim::of(&cluster, before.leader_pod()?)?;
    let earlier = wait_for_writes(&pod).await?;
    faults::stop_streaming(world, &primary).await?;
    tokio::time::sleep(STALL).await;
    let visible = rows(world, &cluster).await?;
    Fault::Container.inject_into(world, &primary).await?;
    wait_for_next_epoch(world, &cluster, &before).await?;
    faults::end_all(world).await?;
    let after = cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(after.leader() != before.leader(), "the primary has returned, so no commit was at risk: {after}");
    world.say(leader_change(&before, &after));
    judge(world, &cluster, &pod, &earlier, &visible).await?;
    world.remove_namespace(&namespace).await
}

/// One line of the programs' output.
#[derive(Debug)]
struct TimedWrite {
    writer: String,
    n: u64,
    /// `ok`, `error` or `unknown`.
    outcome: String,
    millis: u64,
    error: String,
}

impl TimedWrite {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split('\t');
        Some(Self {
            writer: fields.next()?.to_owned(),
            n: fields.next()?.parse().ok()?,
            outcome: fields.next()?.to_owned(),
            millis: fields.next()?.parse().ok()?,
            error: fields.next()?.to_owned(),
        })
    }

    fn row(&self) -> String {
        format!("{} {}", self.writer, self.n)
    }
}

fn writers() -> impl Iterator<Item = String> {
    WRITERS.iter().flat_map(|writer| ["direct", "proxy"].map(|route| format!("{writer} {route}")))
}

async fn read_writes(pod: &DriverPod) -> Result<Vec<TimedWrite>> {
    Ok(pod.log(POD).await?.lines().filter_map(TimedWrite::parse).collect())
}

/// The number of each writer's last attempt.
type LastAttempts = BTreeMap<String, u64>;

/// Waits until the last attempt of every writer is a new one that was quickly acknowledged.
async fn wait_for_writes(pod: &DriverPod) -> Result<LastAttempts> {
    let mut first: Option<LastAttempts> = None;
    wait::until("every driver writes", HEAL_TIMEOUT, async || {
        let writes = read_writes(pod).await?;
        let last: BTreeMap<_, _> = writes.iter().map(|write| (write.writer.clone(), write)).collect();
        let numbers: LastAttempts = last.iter().map(|(writer, write)| (writer.clone(), write.n)).collect();
        let first = first.get_or_insert_with(|| numbers.clone());
        let is_writing = |writer: &String| {
            last.get(writer).is_some_and(|write| {
                write.outcome == "ok" && write.millis < TIMEOUT_MILLIS && Some(&write.n) > first.get(writer)
            })
        };
        Ok(match writers().find(|writer| !is_writing(writer)) {
            None => Ok(numbers),
            Some(name) => Err(format!("{name}: {:?}", last.get(&name))),
        })
    })
    .await
}

async fn rows(world: &E2eWorld, cluster: &Cluster) -> Result<BTreeSet<String>> {
    Ok(sql(world, cluster, ROWS).await?.lines().map(str::to_owned).collect())
}

/// `visible` are the rows that another session has read on an earlier primary.
async fn judge(
    world: &E2eWorld,
    cluster: &Cluster,
    pod: &DriverPod,
    earlier: &LastAttempts,
    visible: &BTreeSet<String>,
) -> Result<()> {
    wait_for_writes(pod).await?;
    // The rows are read second, so that they include every write in the log.
    let (writes, stored) = (read_writes(pod).await?, rows(world, cluster).await?);
    let mut wrong = contradictions(&writes, &stored);
    wrong.extend(visible.difference(&stored).map(|row| format!("{row} was visible, and is lost")));
    for writer in writers() {
        let is_timed_out = |write: &&TimedWrite| {
            write.writer == writer && Some(&write.n) > earlier.get(&writer) && write.millis >= TIMEOUT_MILLIS
        };
        let Some(write) = writes.iter().find(is_timed_out) else {
            wrong.push(format!("{writer} never reached its timeout"));
            continue;
        };
        let TimedWrite { outcome, millis, error, .. } = write;
        let row = if stored.contains(&write.row()) { "stored" } else { "absent" };
        world.say(format!("  {writer:<26}{outcome:<8} after {millis:>5} ms, {row}  {error:.70}"));
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("; "));
    Ok(())
}

fn contradictions(writes: &[TimedWrite], stored: &BTreeSet<String>) -> Vec<String> {
    let contradiction = |write: &TimedWrite| match (write.outcome.as_str(), stored.contains(&write.row())) {
        ("ok", false) => Some(format!("{} was acknowledged, and is lost", write.row())),
        ("error", true) => Some(format!("{} is stored in spite of {}", write.row(), write.error)),
        _ => None,
    };
    writes.iter().filter_map(contradiction).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_success_and_a_stored_error_are_contradictions() {
        let log = "a warning\npgx\t1\tok\t3\t\npgx\t2\terror\t1004\t57014\npgx\t3\tunknown\t1001\ttimeout";
        let writes: Vec<_> = log.lines().filter_map(TimedWrite::parse).collect();
        let count =
            |rows: &[&str]| contradictions(&writes, &rows.iter().map(|&row| row.to_owned()).collect()).len();
        assert_eq!([count(&["pgx 1"]), count(&["pgx 1", "pgx 3"])], [0, 0]);
        assert_eq!([count(&[]), count(&["pgx 1", "pgx 2"])], [1, 1]);
    }
}
