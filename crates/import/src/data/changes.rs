//! Finds the tables that were written on the source after the snapshot.
//!
//! The source counts changed rows, but a session publishes its counts late. A late count of an earlier write would
//! be a false alarm, so the counters are ignored if no transaction that wrote has ended since the snapshot. A count
//! that is still unpublished would hide a write, so the comparison waits for sessions that were just active.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use postgres::Major;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::tables;
use crate::ImportPlan;
use crate::foreign::{ForeignDatabase, ForeignError, ForeignSession, LOCK_PATIENCE};

/// An idle session publishes its counts after at most 10 s.
const PUBLISHING_DELAY: Duration = Duration::from_secs(11);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const STATE: &str = "
    SELECT txid_current_snapshot()::text AS transactions, current_setting('track_counts')::bool AS is_counting,
           (SELECT extract(epoch FROM pg_stat_get_db_stat_reset_time(oid))::text FROM pg_database
            WHERE datname = current_database()) AS reset_at";

/// `TRUNCATE` counts no rows, but gives the table a new file.
const COUNTERS: &str = "
    SELECT oid::int8, relfilenode::int8 AS file,
           CASE WHEN oid < 16384 THEN 'pg_catalog.pg_largeobject' ELSE oid::regclass::text END AS label,
           pg_stat_get_tuples_inserted(oid) + pg_stat_get_tuples_updated(oid) + pg_stat_get_tuples_deleted(oid) AS rows
    FROM pg_class
    JOIN unnest($1::oid[] || '{pg_largeobject,pg_largeobject_metadata}'::regclass[]::oid[]) oid USING (oid)";

/// The state of another role's session may be hidden.
const MAY_HAVE_COUNTS: &str = "
    SELECT pid FROM pg_stat_activity
    WHERE datname = current_database() AND usesysid IS NOT NULL
      AND application_name <> current_setting('application_name')
      AND (state = 'idle' AND state_change < now() - make_interval(secs => $1)) IS NOT TRUE LIMIT 1";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SourceChanges {
    Unchanged,
    /// The printable names of the tables, each with its database and schema.
    Changed(Vec<String>),
    /// Holds the reason.
    Unknown(String),
}

#[derive(Debug, Deserialize)]
struct CountingState {
    /// Changes whenever a transaction that wrote ends, in any database.
    transactions: String,
    is_counting: bool,
    reset_at: Option<String>,
}

#[derive(Debug, Deserialize)]
struct TableCounter {
    oid: u32,
    file: u32,
    label: String,
    rows: i64,
}

type TableCounters = BTreeMap<u32, TableCounter>;

/// The counters of one database just before its snapshot.
pub(crate) struct ChangeBaseline {
    pub(crate) taken_at: Timestamp,
    source: ForeignDatabase,
    name: String,
    is_standby: bool,
    state: CountingState,
    counters: TableCounters,
}

impl ChangeBaseline {
    pub(super) async fn read(
        source: &ForeignDatabase,
        name: &str,
        plan: &ImportPlan,
    ) -> Result<Self, ForeignError> {
        let mut session = source.session().await?;
        let counters = read_counters(&mut session, plan).await?;
        let state = read_state(&mut session).await?;
        let is_standby = session.is_standby();
        session.close().await;
        let (source, name) = (source.clone(), name.to_owned());
        Ok(Self { taken_at: Timestamp::now(), source, name, is_standby, state, counters })
    }

    async fn compare(&self, plan: &ImportPlan, published_at: Instant) -> Result<SourceChanges, ForeignError> {
        let unknown = |reason: &str| Ok(SourceChanges::Unknown(reason.to_owned()));
        if self.is_standby {
            return unknown("the source is a standby, which does not count changed rows");
        }
        let mut session = self.source.session().await?.with_timeout(LOCK_PATIENCE);
        let state = read_state(&mut session).await?;
        if state.transactions == self.state.transactions {
            session.close().await;
            return Ok(SourceChanges::Unchanged);
        }
        wait_for_counts(&mut session, published_at).await?;
        let counters = read_counters(&mut session, plan).await?;
        session.close().await;
        let changed = changed_tables(&self.counters, &counters);
        let has_fallen = |old: &TableCounter| counters.get(&old.oid).is_some_and(|new| new.rows < old.rows);
        if !changed.is_empty() {
            let names = changed.iter().map(|table| text::printable(&format!("{}.{table}", self.name)));
            Ok(SourceChanges::Changed(names.collect()))
        } else if !(self.state.is_counting && state.is_counting) {
            unknown("track_counts is off on the source, so it does not count changed rows")
        } else if state.reset_at != self.state.reset_at || self.counters.values().any(has_fallen) {
            unknown("the source's counters of changed rows were reset during the import")
        } else {
            Ok(SourceChanges::Unchanged)
        }
    }
}

/// The copy is complete by now, so a source that cannot be reached is no failure.
pub(crate) async fn find_changes(baselines: &[ChangeBaseline], plan: &ImportPlan) -> SourceChanges {
    let published_at = Instant::now() + PUBLISHING_DELAY;
    let (mut changed, mut unknown) = (Vec::new(), None);
    for baseline in baselines {
        match Box::pin(baseline.compare(plan, published_at)).await {
            Ok(SourceChanges::Unchanged) => {}
            Ok(SourceChanges::Changed(tables)) => changed.extend(tables),
            Ok(SourceChanges::Unknown(reason)) => unknown = Some(reason),
            Err(error) => unknown = Some(error.to_string()),
        }
    }
    if changed.is_empty() {
        unknown.map_or(SourceChanges::Unchanged, SourceChanges::Unknown)
    } else {
        SourceChanges::Changed(changed)
    }
}

async fn read_state(session: &mut ForeignSession) -> Result<CountingState, ForeignError> {
    session.row("read the state of transactions", STATE, &[]).await
}

async fn read_counters(
    session: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<TableCounters, ForeignError> {
    let oids = tables::oids(&tables::list(session, plan).await?);
    let counters: Vec<TableCounter> =
        session.rows("read the counters of changed rows", COUNTERS, &[oids]).await?;
    Ok(counters.into_iter().map(|counter| (counter.oid, counter)).collect())
}

async fn wait_for_counts(session: &mut ForeignSession, published_at: Instant) -> Result<(), ForeignError> {
    let delay = [json!(PUBLISHING_DELAY.as_secs())];
    while Instant::now() < published_at {
        let active: Vec<serde::de::IgnoredAny> =
            session.rows("look for active sessions", MAY_HAVE_COUNTS, &delay).await?;
        if active.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if session.major() < Major(15) {
        // These versions answer from a file that may be 500 ms old.
        tokio::time::sleep(2 * POLL_INTERVAL).await;
    }
    Ok(())
}

/// Includes tables that were created or dropped.
fn changed_tables<'a>(before: &'a TableCounters, after: &'a TableCounters) -> BTreeSet<&'a str> {
    let written = after
        .values()
        .filter(|new| before.get(&new.oid).is_none_or(|old| new.rows > old.rows || new.file != old.file));
    let dropped = before.values().filter(|old| !after.contains_key(&old.oid));
    written.chain(dropped).map(|table| table.label.as_str()).collect()
}
