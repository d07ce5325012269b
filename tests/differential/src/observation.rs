//! Observes real PostgreSQL servers, so that their state can be compared with the simulator's model of them.
//!
//! A value that cannot be read now is `None`, which never matches the model.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use postgres::server::replication_connection::ReplicationConnection;
use sim::servers::{Doing, Outcome, ServerObservation};
use tokio_postgres::Row;

use crate::real_servers::RealServers;
use crate::server::{RealServer, STEP_TIMEOUT};

const QUERY: &str = "\
SELECT pg_is_in_recovery(),
       ARRAY(SELECT id FROM t ORDER BY id),
       (pg_control_checkpoint()).timeline_id::bigint,
       (SELECT sender_port FROM pg_stat_wal_receiver WHERE status = 'streaming'),
       ARRAY(SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'),
       ARRAY(SELECT application_name FROM pg_stat_replication WHERE state = 'streaming' ORDER BY pid),
       ARRAY(SELECT coalesce(flush_lsn - '0/0', 0)::bigint FROM pg_stat_replication
              WHERE state = 'streaming' ORDER BY pid),
       CASE WHEN NOT pg_is_in_recovery() THEN substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8) END,
       (SELECT received_tli::bigint FROM pg_stat_wal_receiver WHERE status = 'streaming'),
       CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_flush_lsn() - '0/0')::bigint END";

#[derive(Debug)]
pub struct RealState {
    /// The state of each server, or `None` if it is frozen or its state could not be read.
    pub servers: Vec<Option<ServerObservation>>,
    /// The standbys that have not yet flushed all WAL that their primary has flushed.
    pub in_flight: BTreeSet<usize>,
    /// The outcome of each transaction; `None` while it is unknown.
    pub outcomes: BTreeMap<u32, Option<Outcome>>,
}

impl RealServers {
    pub async fn observe(&mut self) -> RealState {
        let (mut waiting, mut in_flight) = (BTreeSet::new(), BTreeSet::new());
        let mut servers = Vec::new();
        for m in 0..self.servers.len() {
            let seen =
                tokio::time::timeout(STEP_TIMEOUT, self.observe_server(m, &mut waiting, &mut in_flight))
                    .await;
            servers.push(seen.ok().and_then(Result::ok));
        }
        let outcome = |(row, client): (&u32, &crate::client::TransactionClient)| {
            (*row, client.outcome(waiting.contains(&(client.on, client.pid))))
        };
        RealState { servers, in_flight, outcomes: self.clients.iter().map(outcome).collect() }
    }

    async fn observe_server(
        &mut self,
        m: usize,
        waiting: &mut BTreeSet<(usize, i32)>,
        in_flight: &mut BTreeSet<usize>,
    ) -> Result<ServerObservation> {
        let server = self.servers.get_mut(m).context("no such server")?;
        anyhow::ensure!(!server.frozen, "it is frozen");
        let mut seen = ServerObservation {
            doing: Doing::Recovering,
            timeline: None,
            control: 0,
            rows: BTreeSet::new(),
            history: Vec::new(),
            streams_from: None,
            flushed: BTreeMap::new(),
        };
        if !server.is_running() {
            seen.doing = Doing::Down;
            seen.control = control_file_timeline(server).await?;
            return Ok(seen);
        }
        let row = match server.session().await {
            Ok(session) => session.query_one(QUERY, &[]).await?,
            Err(_) => return Ok(seen),
        };
        seen.doing = if row.try_get(0)? { Doing::Standby } else { Doing::Primary };
        let ids: Vec<i32> = row.try_get(1)?;
        seen.rows = ids.into_iter().filter_map(|id| u32::try_from(id).ok()).collect();
        seen.control = u32::try_from(row.try_get::<_, i64>(2)?)?;
        let (writes, receives): (Option<String>, Option<i64>) = (row.try_get(7)?, row.try_get(8)?);
        let timeline = match (writes, receives) {
            (Some(hex), _) => u32::from_str_radix(&hex, 16)?,
            (None, Some(timeline)) => u32::try_from(timeline)?,
            (None, None) => {
                ReplicationConnection::new(&server.layout).identify_system(STEP_TIMEOUT).await?.timeline.0
            }
        };
        seen.timeline = Some(timeline);
        let wal = server.layout.wal();
        server.hold_writer().await?;
        let port: Option<i32> = row.try_get(3)?;
        seen.streams_from = match port {
            Some(port) => self.server_behind_port(m, u16::try_from(port)?),
            None => None,
        };
        let pids: Vec<i32> = row.try_get(4)?;
        waiting.extend(pids.iter().map(|pid| (m, *pid)));
        let written = |row: &u32| self.clients.get(row).and_then(|client| client.lsn);
        if timeline > 1 {
            let text = std::fs::read_to_string(wal.join(format!("{timeline:08X}.history")))?;
            let mut begin = None;
            for line in text.lines().filter(|line| !line.is_empty()) {
                let mut words = line.split('\t');
                let parent = words.next().context("no timeline")?.parse()?;
                let end = parse_lsn(words.next().context("no position")?).context("no position")?;
                // The test makes some promotions skip timelines, by writing history files beforehand. A
                // skipped timeline ends where it begins. The history lists it in some runs and not in
                // others, so ignore it.
                if begin.replace(end) == Some(end) {
                    continue;
                }
                let before = seen.rows.iter().filter(|row| written(row).is_some_and(|at| at < end));
                seen.history.push((parent, before.count()));
            }
        }
        self.record_flushed(m, &row, &pids, &mut seen, in_flight)?;
        Ok(seen)
    }

    /// Records how many table rows each standby of server `m` has flushed. Takes the rows that are visible on
    /// `m` or whose commit there waits for standbys, and counts those before the standby's flush position.
    fn record_flushed(
        &self,
        m: usize,
        row: &Row,
        waiting: &[i32],
        seen: &mut ServerObservation,
        in_flight: &mut BTreeSet<usize>,
    ) -> Result<()> {
        let mut log: BTreeSet<u32> = seen.rows.clone();
        let waits = self.clients.iter().filter(|(_, client)| client.on == m && waiting.contains(&client.pid));
        log.extend(waits.map(|(row, _)| *row));
        let (names, positions): (Vec<String>, Vec<i64>) = (row.try_get(5)?, row.try_get(6)?);
        let flushed: Option<i64> = row.try_get(9)?;
        for (name, position) in names.iter().zip(positions) {
            let same = |i: &ha::Incarnation| ha::types::application_name(*i) == *name;
            let Some(standby) = self.incarnations.iter().position(same) else { continue };
            // WAL in flight makes the next operation's result unpredictable, so the caller must know of it.
            if Some(position) < flushed {
                in_flight.insert(standby);
            }
            let position = u64::try_from(position)?;
            let written = |row: &u32| self.clients.get(row).and_then(|client| client.lsn);
            let rows = log.iter().filter(|row| written(row).is_some_and(|at| at < position)).count();
            seen.flushed.insert(standby, rows);
        }
        Ok(())
    }
}

async fn control_file_timeline(server: &RealServer) -> Result<u32> {
    let output = server.program("pg_controldata", &[&server.layout.data().display().to_string()]).await?;
    let line = output.lines().find_map(|line| line.strip_prefix("Latest checkpoint's TimeLineID:"));
    Ok(line.context("pg_controldata says no timeline")?.trim().parse()?)
}

fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
}
