//! Checks the structure of tables and B-tree indexes, as `pg_amcheck` does by default.
//!
//! `pg_amcheck` would leave the extension `amcheck` installed in every database. This module instead declares its
//! two functions as temporary ones, inside a transaction that it rolls back.
//!
//! The server verifies the checksum of each page that it reads, so the files that it reads completely need no other
//! check. Those are only the main forks: it takes a damaged page of a free space map or a visibility map for an empty
//! one. Tested by `tests/servers/checks.rs` and `tests/servers/planted_damage.rs`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::batches::{self, Batch, Relation};
use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::durable::DurableError;
use crate::files::layout::Layout;
use crate::files::off_thread;
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError, column};

/// This timeout is only a last resort, because callers cancel a check as soon as it stalls.
const STATEMENT_TIMEOUT: Duration = Duration::from_hours(168);
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

const SERVER: &str = "
    WITH tolerant (name) AS (VALUES ('ignore_checksum_failure'), ('zero_damaged_pages'))
    SELECT current_setting('max_connections')::int8 / 2, current_setting('block_size')::int8,
        pg_size_bytes(current_setting('segment_size')),
        EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pg_prewarm'),
        EXISTS (SELECT FROM tolerant WHERE current_setting(name)::bool
            OR name IN (SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting))";
/// Several sessions can do this at once, unlike `CREATE EXTENSION`. An existing installation may have any schema and
/// version. Before PostgreSQL 17, no parameter keeps all of users' event triggers from firing.
const PREPARE: &str =
    "BEGIN READ WRITE; SET LOCAL session_replication_role = replica; SET LOCAL lock_timeout = 0;
    SET LOCAL ignore_checksum_failure = off; SET LOCAL zero_damaged_pages = off;
    UPDATE pg_event_trigger SET evtenabled = 'D' WHERE evtenabled IN ('A', 'R');
    CREATE FUNCTION pg_temp.bt_index_check(regclass) RETURNS void LANGUAGE c STRICT AS '$libdir/amcheck';
    CREATE FUNCTION pg_temp.verify_heapam(relation regclass, on_error_stop bool, check_toast bool, skip text,
            startblock int8, endblock int8, OUT blkno int8, OUT offnum int4, OUT attnum int4, OUT msg text)
        RETURNS SETOF record LANGUAGE c AS '$libdir/amcheck'";
const DECLARE_PREWARM: &str =
    "CREATE FUNCTION pg_temp.pg_prewarm(regclass, text, text, int8, int8) RETURNS int8
    LANGUAGE c AS '$libdir/pg_prewarm'";
/// This query skips exclusively locked relations. In a restored backup, a prepared transaction may still hold such a
/// lock, and the check would wait for it forever. It ignores locks in other databases, where the same OID means
/// another relation. Shared catalogs have the database 0 in `pg_locks`.
const RELATIONS: &str = "
    SELECT c.oid, c.relkind = 'i', coalesce(toasted.oid, c.oid), pg_relation_filepath(c.oid)
        FROM pg_class c JOIN pg_am a ON a.oid = c.relam LEFT JOIN pg_index i ON i.indexrelid = c.oid
            LEFT JOIN pg_class toasted ON toasted.reltoastrelid = c.oid
        WHERE c.relpersistence = 'p' AND c.oid <> ALL ($1::oid[])
        AND (a.amname = 'heap' AND c.relkind IN ('r', 'm', 't')
            OR a.amname = 'btree' AND c.relkind = 'i' AND i.indisready AND i.indisvalid)
        AND NOT ARRAY[c.oid, i.indrelid] && ARRAY(SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock'
            AND database IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())))
        ORDER BY c.relkind DESC";
/// Autovacuum may have truncated a table since it was divided, and `verify_heapam` refuses a range beyond its end.
const TABLES: &str = "
    SELECT (SELECT format('table %s, block %s: %s', oid::regclass, blkno, msg)
        FROM unnest($1::oid[], $2::int8[], $3::int8[]) AS ranges (oid, first_block, last_block),
            greatest(pg_relation_size(oid) / current_setting('block_size')::int8 - 1, 0) AS final_block,
            pg_temp.verify_heapam(oid, true, true, 'none', least(first_block, final_block), least(last_block, final_block))
        LIMIT 1)";
const INDEXES: &str = "SELECT count(pg_temp.bt_index_check(oid)) FROM unnest($1::oid[]) AS oid";
/// `bt_index_check` follows the tree, and so misses deleted and free pages. `pg_prewarm` first reads all pages, in the
/// order of the file.
const WHOLE_INDEXES: &str = "
    SELECT count(pg_temp.pg_prewarm(oid, 'buffer', 'main', NULL, NULL)), count(pg_temp.bt_index_check(oid))
        FROM unnest($1::oid[]) AS oid";

#[derive(Debug, thiserror::Error)]
pub enum AmcheckError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// Also returned for a damaged index or a wrong checksum, which PostgreSQL reports as SQL errors.
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    File(#[from] DurableError),
    #[error("{0}")]
    DamagedTable(String),
    #[error(transparent)]
    Stalled(#[from] Stalled),
    #[error("database {0}")]
    Database(String, #[source] Box<AmcheckError>),
}

impl AmcheckError {
    fn in_database(self, database: &[u8]) -> Self {
        Self::Database(String::from_utf8_lossy(database).into_owned(), Box::new(self))
    }
}

/// Lists the databases that can be checked. The list is empty if the image lacks the extension.
pub async fn list_databases(session: &Session) -> Result<Vec<RawText>, SqlError> {
    const QUERY: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2
                         AND EXISTS (SELECT FROM pg_available_extensions WHERE name = 'amcheck'))";
    session.value("list the databases", QUERY, &[]).await
}

/// Checks a single database for a test, in two sessions whose progress nobody watches.
pub async fn check_database(layout: &Layout, database: &[u8], skipped: &[u32]) -> Result<(), AmcheckError> {
    let mut amcheck = Amcheck::new(layout).await?;
    amcheck.add_database(database, skipped).await?;
    amcheck.run(|| 2, |_| Sample::unknown, |_| {}).await.map(drop)
}

#[derive(Debug, Clone, Copy)]
struct ServerTraits {
    free_connections: u64,
    block_bytes: u64,
    segment_bytes: u64,
    has_prewarm: bool,
    /// Whether other sessions may be set to accept damaged pages. The checks would find those in the shared buffers,
    /// and not read them again.
    tolerates_damage: bool,
}

/// The tables and indexes of several databases, in one queue.
#[derive(Debug)]
pub struct Amcheck<'a> {
    layout: &'a Layout,
    server: ServerTraits,
    /// Each batch with its database.
    queue: Vec<(Vec<u8>, Batch)>,
    /// The files of which the batches verify every checksum.
    covered: BTreeSet<PathBuf>,
}

impl<'a> Amcheck<'a> {
    pub async fn new(layout: &'a Layout) -> Result<Self, AmcheckError> {
        const WHAT: &str = "read the server's settings";
        let session = Session::open(layout, SERVER_TIMEOUT).await?;
        let row = session.row(WHAT, SERVER, &[]).await?;
        let number = |index| column::<i64>(WHAT, &row, index).map(i64::unsigned_abs);
        let server = ServerTraits {
            free_connections: number(0)?,
            block_bytes: number(1)?,
            segment_bytes: number(2)?,
            has_prewarm: column(WHAT, &row, 3)?,
            tolerates_damage: column(WHAT, &row, 4)?,
        };
        Ok(Self { layout, server, queue: Vec::new(), covered: BTreeSet::new() })
    }

    /// Adds all tables of a database, and all its indexes but those with the OIDs in `skipped`.
    pub async fn add_database(&mut self, database: &[u8], skipped: &[u32]) -> Result<(), AmcheckError> {
        let listed = list_relations(self.layout, database, skipped).await;
        let listed = listed.map_err(|error| error.in_database(database))?;
        let server = self.server;
        let (relations, covered) = off_thread::run(move || measure_relations(listed, server)).await?;
        self.queue.extend(batches::divide(&relations).into_iter().map(|batch| (database.to_vec(), batch)));
        self.covered.extend(covered);
        Ok(())
    }

    /// Fails at the first corruption. Returns the files in which the server has verified every checksum.
    ///
    /// `sessions` says how many sessions may work at once, and is asked again for each batch. `watch` gets the process
    /// id of a session, and returns a function that measures its progress. `progress` gets the bytes that are checked.
    pub async fn run<S: FnMut() -> Sample>(
        self,
        sessions: impl Fn() -> usize,
        watch: impl Fn(i32) -> S,
        progress: impl Fn(u64),
    ) -> Result<BTreeSet<PathBuf>, AmcheckError> {
        let Self { layout, server, mut queue, covered } = self;
        queue.sort_by_key(|(_, batch)| Reverse(batch.cost));
        let most = usize::try_from(server.free_connections).unwrap_or(1);
        let (mut waiting, mut running, mut checked_blocks) = (queue.into_iter(), FuturesUnordered::new(), 0);
        loop {
            while running.len() < sessions().min(most).max(1) {
                let Some((database, batch)) = waiting.next() else { break };
                let watch = &watch;
                running.push(async move {
                    let checked = check_batch(layout, &database, &batch, server.has_prewarm, watch).await;
                    checked.map(|()| batch.blocks).map_err(|error| error.in_database(&database))
                });
            }
            let Some(blocks) = running.next().await.transpose()? else { return Ok(covered) };
            checked_blocks += blocks;
            progress(checked_blocks * server.block_bytes);
        }
    }
}

/// Returns each relation with its first file. It asks for no size, because the backend would have to open them all.
async fn list_relations(
    layout: &Layout,
    database: &[u8],
    skipped: &[u32],
) -> Result<Vec<(Relation, PathBuf)>, AmcheckError> {
    const WHAT: &str = "list the tables and indexes";
    let session = Session::open_unconverted(layout, database, STATEMENT_TIMEOUT).await?;
    let mut relations = Vec::new();
    for row in session.rows(WHAT, RELATIONS, &[&skipped]).await? {
        let (oid, is_index, owner) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?, column(WHAT, &row, 2)?);
        let file = layout.data().join(column::<String>(WHAT, &row, 3)?);
        relations.push((Relation { oid, is_index, owner, blocks: 0 }, file));
    }
    Ok(relations)
}

/// Counts the blocks of each relation, and lists the files that their checks cover.
fn measure_relations(
    listed: Vec<(Relation, PathBuf)>,
    server: ServerTraits,
) -> Result<(Vec<Relation>, Vec<PathBuf>), DurableError> {
    let (mut relations, mut covered) = (Vec::new(), Vec::new());
    for (mut relation, first) in listed {
        let is_read = !server.tolerates_damage && (server.has_prewarm || !relation.is_index);
        for (file, bytes) in list_segments(&first, server.segment_bytes)? {
            relation.blocks += bytes / server.block_bytes;
            // The server ignores a part of a block at the end of a file.
            if is_read && bytes.is_multiple_of(server.block_bytes) {
                covered.push(file);
            }
        }
        relations.push(relation);
    }
    Ok((relations, covered))
}

/// The files of a relation with their sizes, as far as the server reads them: up to the first that is not full.
fn list_segments(first: &Path, segment_bytes: u64) -> Result<Vec<(PathBuf, u64)>, DurableError> {
    let (mut segments, mut file) = (Vec::new(), first.to_owned());
    loop {
        let bytes = match std::fs::metadata(&file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(segments),
            other => other.map_err(DurableError::at("look at", &file))?.len(),
        };
        segments.push((file, bytes));
        if bytes != segment_bytes {
            return Ok(segments);
        }
        file = first.with_extension(segments.len().to_string());
    }
}

async fn check_batch<S: FnMut() -> Sample>(
    layout: &Layout,
    database: &[u8],
    batch: &Batch,
    has_prewarm: bool,
    watch: &impl Fn(i32) -> S,
) -> Result<(), AmcheckError> {
    let session = Session::open_unconverted(layout, database, STATEMENT_TIMEOUT).await?;
    // With event triggers, this waits for the other batches, which are watched themselves.
    session.batch("declare the checks", PREPARE).await?;
    let check = async {
        let Batch { tables, first_blocks, last_blocks, indexes, .. } = batch;
        let damage: Option<RawText> =
            session.value("verify the tables", TABLES, &[tables, first_blocks, last_blocks]).await?;
        if let Some(damage) = damage {
            return Err(AmcheckError::DamagedTable(damage.to_string()));
        }
        if has_prewarm {
            session.batch("declare pg_prewarm", DECLARE_PREWARM).await?;
        }
        let sql = if has_prewarm { WHOLE_INDEXES } else { INDEXES };
        session.rows("verify the indexes", sql, &[indexes]).await?;
        Ok(session.batch("forget the checks", "ROLLBACK").await?)
    };
    run_unless_stalled(check, watch(session.backend_pid().await?)).await?
}
