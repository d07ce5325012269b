//! Holds one moment of a source's database for all programs that read it.
//!
//! A table that is truncated or rewritten after a snapshot looks empty in it, without an error. So one session
//! locks all tables before another takes the snapshot, and the locks must last until the last row is read.

use std::collections::HashSet;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::inventory::Inventory;
use super::tables::{self, LargeTable, SourceTable, TableOid};
use crate::foreign::{ForeignDatabase, ForeignError, ForeignSession, LOCK_PATIENCE};
use crate::{ImportFailure, ImportPlan, survey};

/// A session that waited for one table while it held others could make a client the victim of a deadlock.
const LOCK: &str = "
    SELECT coalesce('LOCK TABLE ' || string_agg('ONLY ' || oid::regclass::text, ', ') || ' IN ACCESS SHARE MODE NOWAIT',
                    'SELECT') AS statement
    FROM pg_class JOIN unnest($1::oid[]) oid USING (oid)";
const LOCKED: &str = "
    SELECT relation::int8 AS oid FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation' AND granted";

const LOCK_RETRY: Duration = Duration::from_secs(1);
/// Proxies and scripts end sessions that are idle for long.
const PING_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct ExportedSnapshot {
    id: String,
}

/// Begins a transaction in `session`, and returns the id of its snapshot if that has no untrusted code.
pub(super) async fn export_for_trial(
    session: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<String, ImportFailure> {
    session.execute("begin a transaction", "BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
    let ExportedSnapshot { id } =
        session.row("export the trial's snapshot", "SELECT pg_export_snapshot() AS id", &[]).await?;
    survey::ensure_trusted(session, plan).await?;
    Ok(id)
}

/// A session whose transaction has locked the tables.
pub(super) struct TableLocks(ForeignSession);

pub(super) async fn lock_tables(
    source: &ForeignDatabase,
    plan: &ImportPlan,
) -> Result<TableLocks, ForeignError> {
    let may_pass = [SqlState::LOCK_NOT_AVAILABLE, SqlState::UNDEFINED_TABLE];
    let deadline = Instant::now() + LOCK_PATIENCE;
    loop {
        let mut session = source.session().await?.with_timeout(LOCK_PATIENCE);
        session.execute("begin a transaction", "BEGIN").await?;
        let tables = tables::list(&mut session, plan).await?;
        match session.execute_generated("lock the tables", LOCK, &[tables::oids(&tables)]).await {
            Err(ForeignError::Failed { code: Some(code), .. })
                if may_pass.contains(&SqlState::from_code(&code)) && Instant::now() < deadline => {}
            locked => return locked.map(|()| TableLocks(session)),
        }
        tokio::time::sleep(LOCK_RETRY).await;
    }
}

pub(super) struct LockedSnapshot {
    locker: ForeignSession,
    exporter: ForeignSession,
    id: String,
    tables: Vec<SourceTable>,
}

impl LockedSnapshot {
    pub(super) async fn export(
        TableLocks(mut locker): TableLocks,
        source: &ForeignDatabase,
        plan: &ImportPlan,
    ) -> Result<Self, ImportFailure> {
        let held: Vec<TableOid> = locker.rows("list the import's locks", LOCKED, &[]).await?;
        let held: HashSet<u32> = held.iter().map(|table| table.oid).collect();
        let mut exporter = source.session().await?.with_timeout(LOCK_PATIENCE);
        exporter.execute("begin a transaction", "BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        let ExportedSnapshot { id } =
            exporter.row("export a snapshot", "SELECT pg_export_snapshot() AS id", &[]).await?;
        let tables = tables::list(&mut exporter, plan).await?;
        if let Some(table) = tables.iter().find(|table| !held.contains(&table.oid)) {
            return Err(ImportFailure::TableNotLocked(text::printable(&table.label)));
        }
        survey::ensure_trusted(&mut exporter, plan).await?;
        Ok(Self { locker, exporter, id, tables })
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn tables(&self) -> &[SourceTable] {
        &self.tables
    }

    pub(super) async fn large_tables(&mut self) -> Result<Vec<LargeTable>, ForeignError> {
        tables::find_large(&mut self.locker, &self.tables).await
    }

    /// Runs `work` while it counts the snapshot's rows, and then ends the snapshot. Succeeds only if the locks have
    /// outlasted both.
    pub(super) async fn hold_during<T>(
        mut self,
        work: impl Future<Output = Result<T, ImportFailure>>,
        plan: &ImportPlan,
    ) -> Result<(T, Inventory), ImportFailure> {
        let (working, finished) = oneshot::channel::<()>();
        let work = async {
            let _working = working;
            work.await
        };
        let exporter = &mut self.exporter;
        let count = Box::pin(async {
            let inventory = Inventory::of_source(exporter, plan).await?.count_on_source(exporter).await?;
            ping_during(exporter, "keep the snapshot", async { Ok(finished.await.ok()) }).await?;
            Ok(inventory)
        });
        let both = Box::pin(async { tokio::try_join!(work, count) });
        let done = ping_during(&mut self.locker, "keep the tables locked", both).await?;
        self.locker.execute("keep the tables locked", "SELECT").await?;
        // `pg_dump` reads tables by name, and no lock on a table keeps its schema from being renamed.
        let now = tables::list(&mut self.locker, plan).await?;
        if let Some(table) = self.tables.iter().find(|table| tables::find(&now, table.oid) != Some(table)) {
            return Err(ImportFailure::TableNotLocked(text::printable(&table.label)));
        }
        self.locker.execute("release the locks", "COMMIT").await?;
        self.locker.close().await;
        self.exporter.close().await;
        Ok(done)
    }
}

/// Completes a ping that has begun, because a canceled statement would end its session.
async fn ping_during<T>(
    session: &mut ForeignSession,
    what: &'static str,
    work: impl Future<Output = Result<T, ImportFailure>>,
) -> Result<T, ImportFailure> {
    let (working, mut finished) = oneshot::channel::<()>();
    let work = async {
        let _working = working;
        work.await
    };
    let ping = async {
        while tokio::time::timeout(PING_INTERVAL, &mut finished).await.is_err() {
            session.execute(what, "SELECT").await?;
        }
        Ok(())
    };
    Ok(tokio::try_join!(work, ping)?.0)
}
