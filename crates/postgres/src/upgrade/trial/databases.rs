//! Dumps and restores the definitions of all databases for the trial.
//!
//! The restores run at once, as in the conversion. The dumps do not, because they would take the connections and
//! locks of a working server. So with several databases, the trial errs on the slow side.

use futures::StreamExt as _;

use super::Trial;
use super::jobs::{JobSize, ServerCapacity, choose_jobs};
use crate::Major;
use crate::upgrade::obstacles::{self, list_databases};
use crate::upgrade::programs::private_socket;
use crate::upgrade::untrusted_code::SharedSnapshot;
use crate::upgrade::{Converter, DataObstacle, Invocation, NewPrograms, UpgradeError};

const MOST_DUMPS: usize = 3;
/// The objects that all restores together may have in open transactions, as in `pg_upgrade`.
const TRANSACTION_SIZE: usize = 1000;

struct DatabaseDump {
    database: String,
    /// In the work directory.
    file: String,
}

impl<P: NewPrograms> Converter<'_, P> {
    /// Needs the private server of the new version, with the roles. Sets `trial.jobs`, and adds the obstacles.
    pub(super) async fn try_databases(&self, trial: &mut Trial) -> Result<(), UpgradeError> {
        let (mut dumps, mut sizes) = (Vec::new(), Vec::new());
        for database in list_databases(self.layout).await? {
            let dump = DatabaseDump { database, file: format!("database-{}.dump", dumps.len()) };
            let dumped = Box::pin(self.dump_if_trusted(&dump)).await;
            match dumped {
                Ok(size) => {
                    dumps.push(dump);
                    sizes.push(size);
                }
                Err(error) => trial.obstacles.extend(self.explain_dump(&dump.database, error).await?),
            }
        }
        let old = ServerCapacity::read(self.layout).await?;
        let new = ServerCapacity::read(&private_socket(self.layout)).await?;
        trial.jobs = choose_jobs(self.new.limits(), [old, new], &sizes);
        tracing::info!(jobs = trial.jobs, "the conversion will take this many databases at once");

        // The other restores connect to `template1`, which its own one drops.
        let (template, others): (Vec<_>, Vec<_>) =
            dumps.into_iter().partition(|it| it.database == "template1");
        trial.obstacles.extend(Box::pin(self.restore_databases(&template, 1)).await?);
        trial.obstacles.extend(Box::pin(self.restore_databases(&others, trial.jobs)).await?);
        Ok(())
    }

    async fn is_dropped(&self, database: &str) -> Result<bool, UpgradeError> {
        Ok(!list_databases(self.layout).await?.iter().any(|name| name == database))
    }

    /// Returns `None` if the database has been dropped meanwhile.
    async fn explain_dump(
        &self,
        database: &str,
        error: UpgradeError,
    ) -> Result<Option<DataObstacle>, UpgradeError> {
        let obstacle = match error {
            UpgradeError::UntrustedCode(code) => Ok(DataObstacle::UntrustedCode(code)),
            UpgradeError::Failed { excerpt, .. } => {
                obstacles::of_failed_dump(self.layout, database, excerpt).await
            }
            other => Err(other),
        };
        if self.is_dropped(database).await? { Ok(None) } else { obstacle.map(Some) }
    }

    async fn dump_if_trusted(&self, dump: &DatabaseDump) -> Result<JobSize, UpgradeError> {
        for _ in 0..MOST_DUMPS {
            let snapshot = SharedSnapshot::export(self.layout, &dump.database).await?;
            if let Some(code) = self.trust.find_untrusted(&snapshot.session, &dump.database).await? {
                return Err(UpgradeError::UntrustedCode(code));
            }
            let size = JobSize::read(&snapshot.session).await?;
            let dumped = self.dump_database(dump, &snapshot.name).await;
            if !snapshot.has_altered_schemas().await? {
                return dumped.map(|()| size);
            }
        }
        Err(UpgradeError::SchemasAltered(dump.database.clone()))
    }

    /// Dump and restore leave out tablespaces, because the new server would write into their directories.
    async fn dump_database(&self, dump: &DatabaseDump, snapshot: &str) -> Result<(), UpgradeError> {
        let major = self.new.major();
        let program = self
            .program("pg_dump")
            .connected_to(self.layout)
            .database(&dump.database)
            .flags(if major >= Major(18) {
                "--no-data --sequence-data --statistics"
            } else {
                "--schema-only"
            })
            .flags("--binary-upgrade --quote-all-identifiers --no-tablespaces --lock-wait-timeout=10000")
            .flags("--verbose --no-sync --format=custom")
            .option("--file", &dump.file)
            .option("--snapshot", snapshot);
        self.run_program(program).await
    }

    async fn restore_databases(
        &self,
        dumps: &[DatabaseDump],
        jobs: usize,
    ) -> Result<Vec<DataObstacle>, UpgradeError> {
        let restores: Vec<_> = dumps.iter().map(|dump| self.restore_database(dump, jobs)).collect();
        let mut ended = futures::stream::iter(restores).buffer_unordered(jobs);
        let mut found = Vec::<DataObstacle>::new();
        while let Some(restored) = ended.next().await {
            found.extend(restored?);
        }
        // The status must not change with the order in which the restores end.
        found.sort_by_cached_key(ToString::to_string);
        Ok(found)
    }

    async fn restore_database(
        &self,
        dump: &DatabaseDump,
        jobs: usize,
    ) -> Result<Option<DataObstacle>, UpgradeError> {
        let name = dump.database.as_str();
        let output = self.layout.upgrade_work().join(format!("{}.log", dump.file));
        let mut restore = Invocation { output, ..self.program("pg_restore") }
            .connected_to(&private_socket(self.layout))
            .database(if name == "template1" { "postgres" } else { "template1" })
            .flags(if matches!(name, "template1" | "postgres") { "--clean" } else { "" });
        if self.new.major() >= Major(17) {
            restore = restore.option("--transaction-size", TRANSACTION_SIZE / jobs);
        }
        let restore = restore.flags("--create --no-tablespaces --exit-on-error --verbose").flags(&dump.file);
        let Err(error) = self.run_program(restore).await else { return Ok(None) };
        if self.is_dropped(name).await? {
            return Ok(None);
        }
        match error {
            UpgradeError::Failed { excerpt, .. } => {
                Ok(Some(DataObstacle::Restore { what: format!("the database {name:?}"), why: excerpt }))
            }
            other => Err(other),
        }
    }
}
