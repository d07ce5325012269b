//! Rebuilds the indexes whose collation has another version than the catalog says, on a server without clients.
//!
//! A database's new versions are recorded last, so an interrupted rebuild is repeated. Tested by
//! `tests/servers/collations.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{DEFAULT_COLLATION, DEFAULTS, SQL_TIMEOUT, SurveyError, UsedCollation, read_database};
use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError};
use crate::settings::SUPERUSER;

/// This timeout is only a last resort, because a rebuild is given up as soon as it stalls.
const STATEMENT_TIMEOUT: Duration = Duration::from_hours(168);
/// Autovacuum gives way within seconds. A restored prepared transaction never does.
const WAIT_FOR_LOCKS: &str = "SET lock_timeout = '2min'";

/// Adds the indexes that can compare text where the catalog does not show it: in a function, or in a nested type.
/// An invalid index answers no query, and may be invalid because it cannot be built.
const SUSPECTS: &str = "
    SELECT indexrelid, indexrelid::regclass::text FROM pg_index i JOIN pg_class c ON c.oid = indexrelid
    WHERE relkind = 'i' AND relpersistence <> 't' AND indisvalid AND (
        indexrelid = ANY ($1::oid[]) OR indexprs IS NOT NULL OR indpred IS NOT NULL OR EXISTS (
            SELECT FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid
            WHERE attrelid = indrelid AND attnum = ANY (indkey) AND t.oid >= 16384
                AND (typtype NOT IN ('b', 'e') OR typcategory = 'A')))
    ORDER BY 1";
const CHOOSE_INDEX: &str = "SELECT set_config('matriarch.index', $1::oid::text, false)";
/// The server writes the name itself, because it may have bytes that are not UTF-8.
const REINDEX: &str = "DO $$ BEGIN EXECUTE format('REINDEX INDEX %s', current_setting('matriarch.index')::oid::regclass); END $$";
/// No rebuild moves a row that now belongs into another range partition. Such a collation keeps its old version,
/// so that the change stays reported.
const MENDED: &str = "
    SELECT ARRAY(SELECT unnest($1::oid[])
                 EXCEPT SELECT unnest(partcollation) FROM pg_partitioned_table WHERE partstrat = 'r')";
/// `REFRESH VERSION` refuses a change from or to a library without versions.
const RECORD_VERSIONS: &str = "
    WITH named AS (UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
                   WHERE oid = ANY ($1::oid[]) AND oid <> $2::oid)
    UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
    WHERE datname = current_database() AND $2::oid = ANY ($1::oid[])";

#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    #[error(transparent)]
    Survey(#[from] SurveyError),
    #[error("the index {index} in the database {database}")]
    Index {
        database: String,
        index: String,
        #[source]
        source: SqlError,
    },
    #[error(transparent)]
    Stalled(#[from] Stalled),
}

/// Leaves out the databases that refuse every login. `watch` gets the process id of a session, and returns a
/// function that measures its progress.
pub async fn rebuild_indexes<S: FnMut() -> Sample>(
    layout: &Layout,
    watch: impl Fn(i32) -> S,
) -> Result<(), RebuildError> {
    for (database, changed) in find_changed(layout).await? {
        let (session, process, suspects) = list_suspects(layout, &database, &changed).await?;
        let rebuild = async {
            for (oid, index) in &suspects {
                let rebuilt = async {
                    session.rows("choose an index", CHOOSE_INDEX, &[oid]).await?;
                    session.batch("rebuild it", REINDEX).await
                };
                let (database, index) = (database.to_string(), index.to_string());
                rebuilt.await.map_err(|source| RebuildError::Index { database, index, source })?;
            }
            Ok::<_, RebuildError>(())
        };
        run_unless_stalled(rebuild, watch(process)).await??;
        record_versions(&session, &changed).await?;
        tracing::info!(%database, indexes = suspects.len(), "rebuilt the indexes of changed collations");
    }
    Ok(())
}

/// The databases with changed collations, and those collations.
async fn find_changed(layout: &Layout) -> Result<Vec<(RawText, Vec<UsedCollation>)>, SurveyError> {
    let session = Session::open_unconverted(layout, SUPERUSER.as_bytes(), SQL_TIMEOUT).await?;
    let mut found = Vec::new();
    for row in session.rows("read the default collations", DEFAULTS, &[]).await? {
        if !row.try_get::<_, bool>("datallowconn")? {
            continue;
        }
        let name: RawText = row.try_get("datname")?;
        let mut default = UsedCollation::from_row(&name.to_string(), &row)?;
        let mut used = match read_database(layout, &name, &mut default, &mut BTreeSet::new()).await {
            Err(SurveyError::Connect(error)) if error.lasting_refusal().is_some() => continue,
            named => named?,
        };
        used.push(default);
        used.retain(|it| it.recorded != it.actual);
        if !used.is_empty() {
            found.push((name, used));
        }
    }
    Ok(found)
}

/// Returns a session in the database, its process id, and the OIDs and names of the indexes to rebuild.
async fn list_suspects(
    layout: &Layout,
    database: &RawText,
    changed: &[UsedCollation],
) -> Result<(Session, i32, Vec<(u32, RawText)>), SurveyError> {
    let session = Session::open_unconverted(layout, database.as_ref(), STATEMENT_TIMEOUT).await?;
    session.batch("set the lock timeout", WAIT_FOR_LOCKS).await?;
    let known: Vec<u32> = changed.iter().flat_map(|it| it.indexes.keys().copied()).collect();
    let mut suspects = Vec::new();
    for row in session.rows("list the indexes to rebuild", SUSPECTS, &[&known]).await? {
        suspects.push((row.try_get(0)?, row.try_get(1)?));
    }
    let process = session.backend_pid().await?;
    Ok((session, process, suspects))
}

async fn record_versions(session: &Session, changed: &[UsedCollation]) -> Result<(), SurveyError> {
    let changed: Vec<u32> = changed.iter().map(|it| it.oid).collect();
    let mended: Vec<u32> = session.value("find range partitions of text", MENDED, &[&changed]).await?;
    session
        .rows("record the versions of collations", RECORD_VERSIONS, &[&mended, &DEFAULT_COLLATION])
        .await?;
    Ok(())
}
