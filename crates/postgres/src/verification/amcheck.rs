//! Checks the structure of tables and B-tree indexes, as `pg_amcheck` does by default.
//!
//! `pg_amcheck` would leave the extension `amcheck` installed in every database. This module instead declares its
//! two functions as temporary ones, inside a transaction that it rolls back. Tested by `tests/servers/checks.rs`.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};

/// A backend keeps about 13 kB for each relation that it has opened, so it checks only this many.
const BATCH_RELATIONS: usize = 500;
/// This timeout is only a last resort, because callers cancel a check as soon as it stalls.
const STATEMENT_TIMEOUT: Duration = Duration::from_hours(168);

/// Several sessions can do this at once, unlike `CREATE EXTENSION`. An existing installation may have any schema and
/// version. Before PostgreSQL 17, no parameter keeps all of users' event triggers from firing.
const PREPARE: &str =
    "BEGIN READ WRITE; SET LOCAL session_replication_role = replica; SET LOCAL lock_timeout = 0;
    UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled IN ('A', 'R');
    CREATE FUNCTION pg_temp.bt_index_check(regclass) RETURNS void LANGUAGE c STRICT AS '$libdir/amcheck';
    CREATE FUNCTION pg_temp.verify_heapam(relation regclass, on_error_stop bool, check_toast bool, skip text,
            startblock int8, endblock int8, OUT blkno int8, OUT offnum int4, OUT attnum int4, OUT msg text)
        RETURNS SETOF record LANGUAGE c AS '$libdir/amcheck'";
/// This query skips exclusively locked relations. In a restored backup, a prepared transaction may still hold such a
/// lock, and the check would wait for it forever. It ignores locks in other databases, where the same OID means
/// another relation. Shared catalogs have the database 0 in `pg_locks`.
const RELATIONS: &str = "
    SELECT ARRAY(SELECT c.oid FROM pg_class c JOIN pg_am a ON a.oid = c.relam LEFT JOIN pg_index i ON i.indexrelid = c.oid
        WHERE c.relpersistence = 'p' AND c.oid <> ALL ($1::oid[])
        AND (a.amname = 'heap' AND c.relkind IN ('r', 'm', 't')
            OR a.amname = 'btree' AND c.relkind = 'i' AND i.indisready AND i.indisvalid)
        AND NOT ARRAY[c.oid, i.indrelid] && ARRAY(SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock'
            AND database IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))
        ORDER BY c.relpages DESC, c.oid)";
const TABLES: &str = "
    WITH tables AS MATERIALIZED (SELECT oid FROM pg_class WHERE oid = ANY ($1::oid[]) AND relkind <> 'i')
    SELECT (SELECT format('table %s, block %s: %s', oid::regclass, blkno, msg)
            FROM tables, pg_temp.verify_heapam(oid, true, true, 'none', NULL, NULL) LIMIT 1)";
const INDEXES: &str =
    "SELECT count(pg_temp.bt_index_check(oid)) FROM pg_class WHERE oid = ANY ($1::oid[]) AND relkind = 'i'";

#[derive(Debug, thiserror::Error)]
pub enum AmcheckError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// Also returned for a damaged index, which PostgreSQL reports as an SQL error.
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("{0}")]
    DamagedTable(String),
    #[error(transparent)]
    Stalled(#[from] Stalled),
}

/// Lists the databases that can be checked. The list is empty if the image lacks the extension.
pub async fn list_databases(session: &Session) -> Result<Vec<RawText>, SqlError> {
    const QUERY: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2
                         AND EXISTS (SELECT FROM pg_available_extensions WHERE name = 'amcheck'))";
    session.value("list the databases", QUERY, &[]).await
}

/// Checks all tables, and all indexes but those with the OIDs in `skipped`. Fails at the first corruption.
///
/// `sessions` says how many sessions may work at once, and is asked again for each batch. `watch` gets the process
/// id of a session, and returns a function that measures its progress.
pub async fn check_database<S: FnMut() -> Sample>(
    layout: &Layout,
    database: &[u8],
    skipped: &[u32],
    sessions: impl Fn() -> usize,
    watch: impl Fn(i32) -> S,
) -> Result<(), AmcheckError> {
    const FREE_CONNECTIONS: &str = "SELECT current_setting('max_connections')::int / 2";
    let session = Session::open_unconverted(layout, database, STATEMENT_TIMEOUT).await?;
    let relations: Vec<u32> = session.value("list the tables and indexes", RELATIONS, &[&skipped]).await?;
    let most: i32 = session.value("read the limit of connections", FREE_CONNECTIONS, &[]).await?;
    drop(session);
    let allowed = || sessions().min(usize::try_from(most).unwrap_or(1)).max(1);
    // Dealing the relations out by size gives each batch its share of the large ones.
    let batches = relations.len().div_ceil(BATCH_RELATIONS).max(allowed());
    let mut running = FuturesUnordered::new();
    for first in 0..batches {
        while running.len() >= allowed() {
            running.next().await.transpose()?;
        }
        let batch = relations.iter().copied().skip(first).step_by(batches).collect();
        running.push(check_batch(layout, database, batch, &watch));
    }
    while running.next().await.transpose()?.is_some() {}
    Ok(())
}

async fn check_batch<S: FnMut() -> Sample>(
    layout: &Layout,
    database: &[u8],
    batch: Vec<u32>,
    watch: &impl Fn(i32) -> S,
) -> Result<(), AmcheckError> {
    let session = Session::open_unconverted(layout, database, STATEMENT_TIMEOUT).await?;
    // With event triggers, this waits for the other batches, which are watched themselves.
    session.batch("declare the checks", PREPARE).await?;
    let check = async {
        if let Some(damage) = session.value::<Option<RawText>>("verify the tables", TABLES, &[&batch]).await?
        {
            return Err(AmcheckError::DamagedTable(damage.to_string()));
        }
        session.rows("verify the indexes", INDEXES, &[&batch]).await?;
        Ok(session.batch("forget the checks", "ROLLBACK").await?)
    };
    run_unless_stalled(check, watch(session.backend_pid().await?)).await?
}
