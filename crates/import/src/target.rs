//! Works in a database of the member's own server that is being filled.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use postgres::command::process_work::ProcessWork;
use postgres::command::program::{PgProgram, ProgramError};
use postgres::command::stall::{Sample, StallDetector, Stalled};
use postgres::server::quoting::{IdentifierError, quote_identifier};
use postgres::server::session::{ConnectError, SessionOptions, SqlError};
use postgres::settings::SUPERUSER;
use postgres::settings::conninfo::quote_pair;
use postgres::settings::own_sessions::SessionSettings;
use postgres::{Binaries, Layout, Session};
use tokio::task::JoinSet;

use super::ImportFailure;
use super::globals::BOOTSTRAP_ROLE;
use super::restore_errors::{hide_raised_text, of_psql_without_values, without_values};

/// How long a part of the import may do no work at all. A scan of a bloated table can send nothing for minutes.
pub(super) const PATIENCE: Duration = Duration::from_mins(15);

/// How long a backend may take to notice that its `pg_restore` has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

const RESTORE_APPLICATION: &str = "matriarch_restore";
const LOADING_PSQL: &str = "psql on the member";

/// Definitions and rows may contain secrets, so these sessions log nothing.
const RESTORE_OPTIONS: &[(&str, &str)] = &[
    ("synchronous_commit", "off"),
    ("temp_file_limit", "-1"),
    ("lc_monetary", "C"),
    ("array_nulls", "on"),
    ("log_min_messages", "fatal"),
    ("log_min_error_statement", "panic"),
    ("pg_stat_statements.track", "none"),
    ("pg_stat_monitor.pgsm_track", "none"),
    ("client_connection_check_interval", "1000"),
];

/// Partitions are analysed with their parents, unless that would read from a foreign server.
const TO_ANALYSE: &str = "
    WITH remote AS (SELECT pg_partition_root(oid) AS root FROM pg_class WHERE relkind = 'f' AND relispartition)
    SELECT ARRAY(SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND NOT relisshared
                    AND CASE WHEN pg_partition_root(oid) IN (TABLE remote) THEN relkind = 'r'
                             ELSE NOT relispartition END
                    AND oid >= 16384 ORDER BY relkind = 'p' DESC, relpages DESC)";

const NEWLY_FILLED: &str = "SELECT ARRAY(SELECT oid FROM pg_class
    WHERE relkind = 'm' AND relispopulated AND NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = oid))";

#[derive(Clone, Copy)]
pub(super) struct TargetDatabase<'a> {
    pub(super) binaries: &'a Binaries,
    pub(super) layout: &'a Layout,
    pub(super) name: &'a str,
    /// Whether the indexes that `pg_restore` builds may get parallel workers.
    pub(super) builds_in_parallel: bool,
}

impl TargetDatabase<'_> {
    pub(super) async fn session(&self) -> Result<Session, ConnectError> {
        let options = SessionOptions {
            database: self.name.as_bytes(),
            statement_timeout: Duration::ZERO,
            ..SessionOptions::default()
        };
        Session::open_with(self.layout, PATIENCE, options).await
    }

    /// A `pg_restore` into this database that stops at the first error. What has no owner in a dump, such as an
    /// extension, goes to the cluster's superuser.
    pub(super) fn pg_restore(&self) -> PgProgram {
        let program = PgProgram::new(self.binaries.program("pg_restore"));
        // Only with `--verbose` does it name the object that has failed.
        let options = ["--no-password", "--exit-on-error", "--no-tablespaces", "--verbose"];
        let program = options.into_iter().fold(program, PgProgram::arg).showing_only(without_values);
        program.option("--role", BOOTSTRAP_ROLE).option("--dbname", self.restore_conninfo())
    }

    /// A `psql` that loads rows with the role and the settings of [`Self::pg_restore`].
    pub(super) fn psql(&self) -> Result<PgProgram, IdentifierError> {
        let settings = format!(
            "SET ROLE {}; SET search_path = ''; SET standard_conforming_strings = on; SET xmloption = content; \
             SET row_security = off; SET client_min_messages = error",
            quote_identifier(BOOTSTRAP_ROLE)?
        );
        let program = PgProgram::new(self.binaries.program("psql")).named(LOADING_PSQL);
        let options = ["--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1"];
        let program = options.into_iter().fold(program, PgProgram::arg).showing_only(of_psql_without_values);
        Ok(program.option("--dbname", self.restore_conninfo()).option("--command", settings))
    }

    fn restore_conninfo(&self) -> String {
        let mut settings =
            SessionSettings::for_users_sql(Some(self.binaries.major())).with_all(RESTORE_OPTIONS);
        if !self.builds_in_parallel {
            settings = settings.with_all(&[("max_parallel_maintenance_workers", "0")]);
        }
        let pairs = [
            quote_pair("host", &self.layout.socket_directory().to_string_lossy()),
            quote_pair("port", &self.layout.port().to_string()),
            quote_pair("user", SUPERUSER),
            quote_pair("dbname", self.name),
            quote_pair("application_name", RESTORE_APPLICATION),
            quote_pair("options", &settings.options()),
        ];
        pairs.join(" ")
    }

    /// Runs `work` for as long as the sessions in this database use CPU time. A program that waits for a large
    /// index shows no progress itself.
    pub(super) async fn unless_stalled<T>(
        &self,
        work: impl Future<Output = Result<T, ImportFailure>>,
    ) -> Result<T, ImportFailure> {
        tokio::select! {
            done = work => done,
            Err(failure) = self.wait_for_stall() => Err(failure),
        }
    }

    async fn wait_for_stall(&self) -> Result<Infallible, ImportFailure> {
        const BACKENDS: &str = "SELECT ARRAY(SELECT pid FROM pg_stat_activity WHERE datname = $1)";
        const INTERVAL: Duration = Duration::from_secs(2);
        tokio::time::sleep(INTERVAL).await;
        let session = Session::open(self.layout, PATIENCE).await?;
        let mut detector = StallDetector::default();
        loop {
            let pids = session.value("list the import's own sessions", BACKENDS, &[&self.name]).await?;
            let sample = Sample { position: Some(ProcessWork::sum(pids).run_time), patience: PATIENCE };
            if detector.remaining_patience(sample, INTERVAL).is_zero() {
                return Err(Stalled(PATIENCE).into());
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    pub(super) async fn analyse(&self, jobs: usize) -> Result<(), ImportFailure> {
        let tables: Vec<u32> =
            self.session().await?.value("list the tables to analyse", TO_ANALYSE, &[]).await?;
        let (tables, next) = (Arc::<[u32]>::from(tables), Arc::new(AtomicUsize::new(0)));
        let mut workers = JoinSet::new();
        for _ in 0..jobs.min(tables.len()) {
            let session = self.session().await?.with_timeout(Duration::MAX);
            workers.spawn(analyse_tables(session, Arc::clone(&tables), Arc::clone(&next)));
        }
        while let Some(ended) = workers.join_next().await {
            ended??;
        }
        Ok(())
    }

    pub(super) async fn analyse_views(&self) -> Result<(), ImportFailure> {
        let session = self.session().await?.with_timeout(Duration::MAX);
        let views: Vec<u32> = session.value("list the views to analyse", NEWLY_FILLED, &[]).await?;
        Ok(analyse_tables(session, views.into(), Arc::default()).await?)
    }

    /// Tells a refusal of the data from a failure of the source or of the member, which may pass.
    pub(super) async fn classify(&self, mut failure: ImportFailure) -> ImportFailure {
        if let ImportFailure::Program(ProgramError::Failed { stderr, .. }) = &mut failure {
            hide_raised_text(stderr);
        }
        match failure {
            ImportFailure::Program(error) if self.has_refused(&error).await => ImportFailure::Refused(error),
            other => other,
        }
    }

    async fn has_refused(&self, error: &ProgramError) -> bool {
        let ProgramError::Failed { program, status, .. } = error else { return false };
        (*program == self.pg_restore().name() || program == LOADING_PSQL)
            && status.code().is_some()
            && matches!(tokio::time::timeout(EXIT_TIMEOUT, self.wait_for_restores()).await, Ok(Ok(())))
    }

    /// Fails if a backend has crashed: it stays listed until it has taken the server down.
    async fn wait_for_restores(&self) -> Result<(), ImportFailure> {
        const ANY: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity
            WHERE datname = current_database() AND application_name = $1)";
        let session = self.session().await?;
        while session.value("look for sessions of the restore", ANY, &[&RESTORE_APPLICATION]).await? {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    pub(super) async fn drop_database(&self) -> Result<(), ImportFailure> {
        let name = quote_identifier(self.name)?;
        let session = Session::open_database(self.layout, SUPERUSER, PATIENCE).await?;
        Ok(session.batch("drop the trial copy", &format!("DROP DATABASE {name} (FORCE)")).await?)
    }
}

async fn analyse_tables(
    session: Session,
    tables: Arc<[u32]>,
    next: Arc<AtomicUsize>,
) -> Result<(), SqlError> {
    while let Some(&oid) = tables.get(next.fetch_add(1, Ordering::Relaxed)) {
        // The name stays in the server, because it need not be valid UTF-8.
        let statement = format!("DO $$BEGIN EXECUTE format('ANALYZE %s', '{oid}'::regclass); END$$");
        if let Err(error) = session.batch("analyse a table", &statement).await {
            // Missing statistics are no reason to copy everything again.
            let Some(code) = error.code() else { return Err(error) };
            tracing::warn!(oid, code = code.code(), "an imported table cannot be analysed");
        }
    }
    Ok(())
}
