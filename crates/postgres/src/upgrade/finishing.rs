//! Analyses the upgraded databases, and lists what is left for the user to do.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use tokio_postgres::error::SqlState;

use super::UpgradeError;
use super::obstacles::{list_databases, name_some, texts, unless_dropped};
use crate::{Layout, Session};

/// `ANALYZE` reads a sample of bounded size, but one from each partition.
const TABLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// Rough statistics for all tables help more than exact ones for the first few.
const STAGES: [&str; 2] =
    ["SET default_statistics_target = 1; SET vacuum_cost_delay = 0", "SET default_statistics_target = 10"];
/// The agent's sessions ignore a database's parameters, but this one should count.
const LAST_STAGE: &str = "RESET default_statistics_target";

// The server quotes the names that these two queries return.
const WITHOUT_STATISTICS: &str = "
    SELECT oid::regclass::text FROM pg_class c WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND oid >= 16384
        AND (NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = c.oid)
            OR oid IN (SELECT stxrelid FROM pg_statistic_ext e
                       WHERE NOT EXISTS (SELECT FROM pg_statistic_ext_data WHERE stxoid = e.oid)))";
/// Partitions are analysed with their parents.
const ALL_TABLES: &str = "
    SELECT oid::regclass::text FROM pg_class c
    WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' AND NOT relispartition ORDER BY c.oid DESC";

/// Clients are still coming back, so most of the free connections are left to them.
const SPARE_CONNECTIONS: &str = "
    SELECT (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
        - count(*)) / 4 FROM pg_stat_activity WHERE backend_type = 'client backend'";

const OUTDATED_EXTENSIONS: &str = "
    SELECT format('%I.%I (%s, now %s)', current_database(), name, installed_version, default_version)
    FROM pg_available_extensions WHERE installed_version <> default_version ORDER BY name";

/// Each name begins with its database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Finished {
    pub outdated_extensions: Vec<String>,
    /// Tables that were locked, or that `ANALYZE` has refused, each with its SQLSTATE. The message could quote a row.
    pub unanalysed: Vec<String>,
}

impl Finished {
    pub fn describe_unanalysed(&self) -> Option<String> {
        (!self.unanalysed.is_empty()).then(|| {
            format!(
                "ANALYZE has failed for {}, so queries may be slow: run ANALYZE in these databases, and correct what it reports",
                name_some(&self.unanalysed)
            )
        })
    }
}

/// Needs a primary of the new version, and can be repeated. Analyses at most `jobs` tables at once.
pub async fn finish(layout: &Layout, jobs: usize) -> Result<Finished, UpgradeError> {
    let databases = list_databases(layout).await?;
    analyse_in_stages(layout, &databases, jobs).await?;
    let mut finished = Finished::default();
    for database in &databases {
        let result = finish_database(layout, database, jobs).await;
        let found = unless_dropped(layout, database, result).await?.unwrap_or_default();
        finished.unanalysed.extend(found.unanalysed);
        finished.outdated_extensions.extend(found.outdated_extensions);
    }
    Ok(finished)
}

async fn finish_database(layout: &Layout, database: &str, jobs: usize) -> Result<Finished, UpgradeError> {
    let session = Session::open_database(layout, database, TABLE_TIMEOUT).await?;
    let failed = match list_tables(&session, "list the tables", ALL_TABLES).await? {
        Some(tables) => Box::pin(analyse(layout, database, LAST_STAGE, &tables, jobs)).await?,
        None => vec!["* (a name is not UTF-8)".to_owned()],
    };
    Ok(Finished {
        outdated_extensions: texts(&session, "list outdated extensions", OUTDATED_EXTENSIONS, &[]).await?,
        unanalysed: failed.iter().map(|table| format!("{database}.{table}")).collect(),
    })
}

async fn analyse_in_stages(layout: &Layout, databases: &[String], jobs: usize) -> Result<(), UpgradeError> {
    let mut missing = Vec::new();
    for database in databases {
        let listed = list_without_statistics(layout, database).await;
        let tables = unless_dropped(layout, database, listed).await?.unwrap_or_default();
        if !tables.is_empty() {
            missing.push((database, tables));
        }
    }
    for stage in STAGES {
        for (database, tables) in &missing {
            let analysed = Box::pin(analyse(layout, database, stage, tables, jobs)).await;
            unless_dropped(layout, database, analysed).await?;
        }
    }
    Ok(())
}

async fn list_without_statistics(layout: &Layout, database: &str) -> Result<Vec<String>, UpgradeError> {
    let session = Session::open_database(layout, database, TABLE_TIMEOUT).await?;
    Ok(list_tables(&session, "list the tables without statistics", WITHOUT_STATISTICS)
        .await?
        .unwrap_or_default())
}

/// Returns `None` if a name is not UTF-8, as `SQL_ASCII` allows. That must not hold up the other databases.
async fn list_tables(
    session: &Session,
    what: &'static str,
    query: &'static str,
) -> Result<Option<Vec<String>>, UpgradeError> {
    match texts(session, what, query, &[]).await {
        Err(error) if error.code() == Some(&SqlState::CHARACTER_NOT_IN_REPERTOIRE) => Ok(None),
        listed => Ok(Some(listed?)),
    }
}

/// Returns the tables that failed.
async fn analyse(
    layout: &Layout,
    database: &str,
    stage: &str,
    tables: &[String],
    jobs: usize,
) -> Result<Vec<String>, UpgradeError> {
    let first = Session::open_database(layout, database, TABLE_TIMEOUT).await?;
    let spare: i64 = first.value("count the free connections", SPARE_CONNECTIONS, &[]).await?;
    let wanted = jobs.min(tables.len()).min(usize::try_from(spare).unwrap_or(0));
    let mut sessions = vec![first];
    while sessions.len() < wanted {
        sessions.push(Session::open_database(layout, database, TABLE_TIMEOUT).await?);
    }
    let next = AtomicUsize::new(0);
    let workers: Vec<_> =
        sessions.iter().map(|session| analyse_in_turn(session, stage, tables, &next)).collect();
    let mut failed = try_join_all(workers).await?.concat();
    failed.sort_unstable();
    Ok(failed)
}

/// Takes the `next` table until none is left. One team's broken index expression must not hold up the others.
async fn analyse_in_turn(
    session: &Session,
    stage: &str,
    tables: &[String],
    next: &AtomicUsize,
) -> Result<Vec<String>, UpgradeError> {
    session.batch("choose the size of samples", stage).await?;
    let mut failed = Vec::new();
    while let Some(table) = tables.get(next.fetch_add(1, Ordering::Relaxed)) {
        let Err(error) = session.batch("analyse a table", &format!("ANALYZE {table}")).await else {
            continue;
        };
        match error.code() {
            None => return Err(error.into()),
            Some(code) if *code == SqlState::UNDEFINED_TABLE => {}
            Some(code) => {
                tracing::warn!(table, code = code.code(), "a table cannot be analysed");
                failed.push(format!("{table} (SQLSTATE {})", code.code()));
            }
        }
    }
    Ok(failed)
}
