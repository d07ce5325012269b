//! Checks the structure of tables and B-tree indexes, as `pg_amcheck` does by default.
//!
//! `pg_amcheck` would leave the extension `amcheck` installed in every database. This module instead creates
//! the extension inside a transaction and rolls that transaction back. Tested by `tests/servers/checks.rs`.

use std::time::Duration;

use crate::files::layout::Layout;
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};

/// This timeout is only a last resort, because callers cancel a check as soon as it stalls.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Drops and recreates `amcheck`, because an existing installation may have any schema and version.
/// Before PostgreSQL 17, no parameter keeps all of users' event triggers from firing.
const PREPARE: &str =
    "BEGIN READ WRITE; SET LOCAL session_replication_role = replica; SET LOCAL lock_timeout = 0;
    UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled IN ('A', 'R');
    DROP EXTENSION IF EXISTS amcheck CASCADE; CREATE EXTENSION amcheck SCHEMA pg_catalog";
/// This query and [`INDEXES`] skip exclusively locked relations. In a restored backup, a prepared transaction
/// may still hold such a lock, and the check would wait for it forever. Both queries ignore locks in other
/// databases, where the same OID means another relation. Shared catalogs have the database 0 in `pg_locks`.
const TABLES: &str = "
    WITH tables AS MATERIALIZED (
        SELECT c.oid FROM pg_class c JOIN pg_am a ON a.oid = c.relam
        WHERE a.amname = 'heap' AND c.relkind IN ('r', 'm', 't') AND c.relpersistence = 'p'
        AND c.oid NOT IN (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL
            AND database IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))))
    SELECT (SELECT format('table %s, block %s: %s', oid::regclass, blkno, msg)
            FROM tables, verify_heapam(oid, on_error_stop => true, check_toast => true) LIMIT 1)";
const INDEXES: &str = "
    SELECT count(bt_index_check(c.oid))
    FROM pg_class c JOIN pg_am a ON a.oid = c.relam JOIN pg_index i ON i.indexrelid = c.oid
    WHERE a.amname = 'btree' AND c.relkind = 'i' AND c.relpersistence = 'p' AND i.indisready AND i.indisvalid
    AND c.oid <> ALL ($1::oid[])
    AND NOT ARRAY[c.oid, i.indrelid] && ARRAY(SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock'
        AND database IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))";

#[derive(Debug, thiserror::Error)]
pub enum AmcheckError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// Also returned for a damaged index, which PostgreSQL reports as an SQL error.
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("{0}")]
    DamagedTable(String),
}

/// Lists the databases that can be checked. The list is empty if the image lacks the extension.
pub async fn list_databases(session: &Session) -> Result<Vec<RawText>, SqlError> {
    const QUERY: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2
                         AND EXISTS (SELECT FROM pg_available_extensions WHERE name = 'amcheck'))";
    session.value("list the databases", QUERY, &[]).await
}

/// A session that checks one database.
#[derive(Debug)]
pub struct Amcheck {
    session: Session,
    /// The backend's process id. The caller watches this process to measure the progress of the check.
    pub process: i32,
}

impl Amcheck {
    pub async fn open(layout: &Layout, database: impl AsRef<[u8]>) -> Result<Self, AmcheckError> {
        let session = Session::open_unconverted(layout, database.as_ref(), STATEMENT_TIMEOUT).await?;
        let process = session.backend_pid().await?;
        Ok(Self { session, process })
    }

    /// Checks all tables, then all indexes but those with the OIDs in `skipped`, and fails at the first corruption.
    pub async fn run(self, skipped: &[u32]) -> Result<(), AmcheckError> {
        self.session.batch("install amcheck", PREPARE).await?;
        if let Some(damage) = self.session.value::<Option<RawText>>("verify the tables", TABLES, &[]).await? {
            return Err(AmcheckError::DamagedTable(damage.to_string()));
        }
        self.session.rows("verify the indexes", INDEXES, &[&skipped]).await?;
        Ok(self.session.batch("remove amcheck", "ROLLBACK").await?)
    }
}
