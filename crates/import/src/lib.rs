//! Copies roles and databases from a running server, the *source*, into the member's new and empty server.
//!
//! An import never writes to the source. It cannot be resumed: after a failure the caller begins again with a
//! new data directory. Tested by `crates/postgres/tests/servers/import.rs`.
//!
//! Any error of `pg_dump` or `pg_restore` fails the attempt, because they give no error codes, and one failed
//! `GRANT` rolls back the object's `REVOKE` too. What may be left out is chosen beforehand. The SQL of a dump
//! is never edited, because a mistake would change a definition silently.

mod data;
mod error;
mod foreign;
pub mod globals;
mod plan;
mod progress;
mod restore_errors;
mod schema;
pub mod survey;
mod target;

use std::pin::Pin;

use jiff::Timestamp;
use postgres::files::durable::{self, DurableError};
use postgres::files::layout::private_directory;
use postgres::{Binaries, Layout};

pub use data::changes::SourceChanges;
pub use error::{ImportError, ImportFailure};
pub use foreign::{
    ClientCertificate, ForeignError, ForeignServer, SslMode, UnusablePassword, password_file_content,
};
pub use plan::{ImportPlan, ImportedDatabase};
pub use progress::{ImportAmounts, ImportProgress, ImportStep};

use data::DatabaseCopy;
use progress::ProgressReporter;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportReport {
    pub amounts: ImportAmounts,
    /// When the snapshot of the first database was taken.
    pub snapshot_at: Timestamp,
    pub source_changes: SourceChanges,
    /// Printable: the grants on functions that do not exist here, and those to roles that are skipped.
    pub skipped_grants: Vec<String>,
    /// The source's databases that the plan does not name.
    pub left_out: Vec<String>,
    pub catalog: globals::Changes,
}

impl ImportPlan {
    /// Imports into the server that runs in `layout`. `progress` is called when a step begins, and about once a
    /// second while rows are copied. Dropping the future kills all programs, which ends their sessions on the
    /// source.
    pub async fn run(
        &self,
        binaries: &Binaries,
        layout: &Layout,
        progress: &(dyn Fn(ImportProgress) + Send + Sync),
    ) -> Result<ImportReport, ImportError> {
        let reporter = ProgressReporter::new(progress);
        // The type is erased, because callers would exceed the compiler's recursion limit to prove it `Send`.
        let steps: Pin<Box<dyn Future<Output = _> + Send>> =
            Box::pin(self.run_steps(binaries, layout, &reporter));
        let imported = steps.await;
        // A schema may contain passwords, so its dump does not stay for inspection.
        let removed = remove_work_files(layout).await;
        let report = imported.and_then(|report| Ok(removed.map(|()| report)?));
        report.map_err(|cause| reporter.locate(cause))
    }

    async fn run_steps(
        &self,
        binaries: &Binaries,
        layout: &Layout,
        reporter: &ProgressReporter<'_>,
    ) -> Result<ImportReport, ImportFailure> {
        reporter.begin(ImportStep::Check, None);
        remove_work_files(layout).await?;
        let work = layout.import_work();
        durable::run_off_thread(&work.clone(), move || private_directory(&work)).await?;
        let survey = Box::pin(survey::survey_source(self, binaries, layout)).await?;

        reporter.begin(ImportStep::Roles, None);
        Box::pin(globals::create_roles(layout, &survey)).await?;

        let mut copies = Vec::new();
        for database in &survey.databases {
            reporter.begin(ImportStep::Check, Some(&database.name));
            let copy = DatabaseCopy::prepare(self, binaries, layout, database).await?;
            Box::pin(copy.try_schema()).await?;
            copies.push(copy);
        }
        reporter.set_total(copies.iter().map(DatabaseCopy::size).sum());

        let (mut baselines, mut skipped_grants) = (Vec::new(), Vec::new());
        let mut catalog = globals::Changes { notes: survey.notes.clone(), ..globals::Changes::default() };
        for copy in &copies {
            let outcome = Box::pin(copy.copy_database(reporter, &mut catalog)).await?;
            baselines.push(outcome.baseline);
            skipped_grants.extend(outcome.skipped_grants);
        }

        reporter.begin(ImportStep::Finish, None);
        let mut catalog = Box::pin(globals::finish(layout, &survey, catalog)).await?;
        skipped_grants.append(&mut catalog.dropped_grants);
        Ok(ImportReport {
            amounts: reporter.amounts(),
            snapshot_at: baselines.first().map_or_else(Timestamp::now, |baseline| baseline.taken_at),
            source_changes: data::changes::find_changes(&baselines, self).await,
            skipped_grants,
            left_out: survey.left_out.clone(),
            catalog,
        })
    }
}

async fn remove_work_files(layout: &Layout) -> Result<(), DurableError> {
    postgres::files::off_thread::remove_tree(layout.import_work()).await.map(drop)
}
