//! Copies rows, sequence values and large objects through pipes: large tables from one queue, largest first, and
//! all else from `pg_dump` to `pg_restore`.

use std::convert::Infallible;
use std::time::Duration;

use postgres::command::pipe::ProgramPipe;
use postgres::command::program::PgProgram;
use postgres::server::session::column;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_postgres::error::SqlState;

use super::table_copy::TableCopier;
use super::tables::{LargeTable, SourceTable};
use crate::ImportFailure;
use crate::foreign::until_snapshot_is_found;
use crate::progress::{DataSize, ProgressReporter};
use crate::target::{PATIENCE, TargetDatabase};

/// An empty table counts only when its database is complete. A table that was truncated for its load cannot be
/// measured until that commits, so the bytes that it has received count instead.
const ARRIVED: &str = "
    WITH loading AS (SELECT relation FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock')
    SELECT (coalesce(sum(pg_table_size(oid)), 0) + pg_relation_size('pg_largeobject')
            + (SELECT coalesce(sum(bytes_processed), 0) FROM pg_stat_progress_copy WHERE relid IN (TABLE loading)))::int8,
           count(*) FILTER (WHERE oid NOT IN (SELECT relid FROM pg_stat_progress_copy))
    FROM pg_class
    WHERE CASE WHEN relkind = 'r' AND oid >= 16384 AND oid NOT IN (TABLE loading) THEN pg_relation_size(oid) > 0 END";

pub(super) struct RowPipes {
    before_schema: Option<ProgramPipe>,
    /// Runs first, because an extension's types may check values against its tables.
    configuration: Option<ProgramPipe>,
    large: Vec<ProgramPipe>,
    /// Copies all that the others do not, so that nothing can be forgotten.
    rest: ProgramPipe,
}

/// Without `large`, `pg_dump` copies everything.
pub(super) fn plan_pipes(
    pg_dump: &PgProgram,
    pg_restore: &PgProgram,
    all: &[SourceTable],
    large: Option<(&[LargeTable], &TableCopier)>,
) -> RowPipes {
    let data = pg_dump.clone().arg("--section=data").arg("--strict-names");
    let pipe = |option: &str, tables: &[SourceTable]| ProgramPipe {
        writer: tables.iter().map(|table| table.as_option(option)).fold(data.clone(), PgProgram::arg),
        reader: pg_restore.clone(),
    };
    let configuration: Vec<_> = all.iter().filter(|table| table.is_configuration).cloned().collect();
    let (early, later): (Vec<_>, Vec<_>) =
        configuration.iter().cloned().partition(SourceTable::precedes_schema);
    let (mut queue, mut taken) = (Vec::new(), configuration);
    if let Some((tables, copier)) = large {
        for large in tables {
            match &large.columns {
                Some(columns) => queue.extend(copier.plan(large, columns)),
                None => queue.push(pipe("--table", std::slice::from_ref(&large.table))),
            }
            taken.push(large.table.clone());
        }
    }
    RowPipes {
        before_schema: (!early.is_empty()).then(|| pipe("--table", &early)),
        configuration: (!later.is_empty()).then(|| pipe("--table", &later)),
        large: queue,
        rest: pipe("--exclude-table-data", &taken),
    }
}

/// `snapshot` is the one that the pipes were planned with.
pub(super) async fn run_before_schema(pipes: &RowPipes, snapshot: Option<&str>) -> Result<(), ImportFailure> {
    match (&pipes.before_schema, snapshot) {
        (None, _) => Ok(()),
        (Some(pipe), None) => Ok(Box::pin(pipe.run(PATIENCE)).await?),
        (Some(pipe), Some(snapshot)) => run_in_snapshot(pipe, snapshot).await,
    }
}

/// The first failure ends all pipes.
pub(super) async fn run_pipes(pipes: RowPipes, snapshot: &str, jobs: usize) -> Result<(), ImportFailure> {
    let RowPipes { configuration, large, rest, .. } = pipes;
    run_in_turn(Vec::from_iter(configuration), snapshot, 1).await?;
    tokio::try_join!(run_in_turn(large, snapshot, jobs), run_in_snapshot(&rest, snapshot)).map(drop)
}

async fn run_in_snapshot(pipe: &ProgramPipe, snapshot: &str) -> Result<(), ImportFailure> {
    until_snapshot_is_found(snapshot, || Box::pin(async { Ok(pipe.run(PATIENCE).await?) })).await
}

async fn run_in_turn(pipes: Vec<ProgramPipe>, snapshot: &str, jobs: usize) -> Result<(), ImportFailure> {
    let mut waiting = pipes.into_iter();
    let mut running = JoinSet::new();
    loop {
        for pipe in waiting.by_ref().take(jobs - running.len()) {
            let snapshot = snapshot.to_owned();
            running.spawn(async move { run_in_snapshot(&pipe, &snapshot).await });
        }
        let Some(ended) = running.join_next().await else { return Ok(()) };
        ended??;
    }
}

/// Reports how much of `total` is in `target` while `copy` runs.
pub(super) async fn with_progress(
    copy: impl Future<Output = Result<(), ImportFailure>>,
    target: TargetDatabase<'_>,
    total: DataSize,
    reporter: &ProgressReporter<'_>,
) -> Result<(), ImportFailure> {
    let before = reporter.amounts();
    let report = |DataSize { bytes, tables }| {
        reporter
            .advance(before, DataSize { bytes: bytes.min(total.bytes), tables: tables.min(total.tables) });
    };
    let measure = async {
        let Err(error) = measure_repeatedly(target, report).await;
        tracing::warn!(%error, "the import continues, but its progress cannot be measured");
        std::future::pending::<()>().await;
    };
    tokio::select! {
        copied = copy => copied?,
        () = measure => {}
    }
    reporter.advance(before, total);
    Ok(())
}

async fn measure_repeatedly(
    target: TargetDatabase<'_>,
    report: impl Fn(DataSize),
) -> Result<Infallible, ImportFailure> {
    const WHAT: &str = "measure the copied tables";
    let session = target.session().await?;
    // A load can begin during a measurement.
    session.batch(WHAT, "SET lock_timeout = '1s'").await?;
    let mut took = Duration::ZERO;
    loop {
        // With thousands of tables, measuring must not take a noticeable part of the time.
        tokio::time::sleep((took * 20).clamp(Duration::from_secs(1), Duration::from_secs(30))).await;
        let started = Instant::now();
        let row = match session.row(WHAT, ARRIVED, &[]).await {
            Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => continue,
            row => row?,
        };
        took = started.elapsed();
        let amount = |index| column(WHAT, &row, index).map(i64::unsigned_abs);
        report(DataSize { bytes: amount(0)?, tables: amount(1)? });
    }
}
