//! Says why an import has failed, and in which step.

use std::fmt;
use std::time::Duration;

use postgres::command::program::ProgramError;
use postgres::command::stall::Stalled;
use postgres::files::durable::DurableError;
use postgres::server::quoting::IdentifierError;
use postgres::server::session::{ConnectError, SqlError};

use super::foreign::{ForeignError, with_remedy};
use super::progress::ImportStep;
use super::survey::Obstacles;

#[derive(Debug, thiserror::Error)]
pub struct ImportError {
    pub step: ImportStep,
    /// The printable name on the source.
    pub database: Option<String>,
    #[source]
    pub cause: ImportFailure,
}

impl ImportError {
    /// Whether the check had passed, so that another attempt would read the source's rows again.
    pub fn is_in_copy(&self) -> bool {
        self.step >= ImportStep::Schema
    }

    /// Whether another copy of the same rows would fail in the same way.
    pub fn would_recur(&self) -> bool {
        matches!(self.cause, ImportFailure::Refused(_) | ImportFailure::MissingRows { .. })
    }
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.step {
            ImportStep::Check if self.database.is_some() => "cannot make a trial copy of the schema",
            ImportStep::Check => "the source has not passed the check",
            ImportStep::Roles => "cannot copy the roles",
            ImportStep::Schema => "cannot copy the schema",
            ImportStep::Rows => "cannot copy the rows",
            ImportStep::Indexes => "cannot build the indexes and constraints",
            ImportStep::Analysis => "cannot complete the statistics, materialized views and comparison",
            ImportStep::Finish => "cannot finish the import",
        })?;
        self.database.as_ref().map_or(Ok(()), |database| write!(f, " of database \"{database}\""))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ImportFailure {
    #[error(transparent)]
    Obstacles(#[from] Obstacles),
    #[error(transparent)]
    Source(#[from] ForeignError),
    #[error(
        "the import has blocked process {pid} of the source for {waited:?}, through its {cause}. It has given way, \
         because other clients may queue behind that one. Pause migrations, TRUNCATE and VACUUM FULL until it ends"
    )]
    Blocking { pid: i32, cause: String, waited: Duration },
    #[error(
        "the table {0} was created or renamed on the source during the import, so its rows could be missing. \
         Stop the applications and their migrations during the import"
    )]
    TableNotLocked(String),
    #[error(
        "the materialized view {view} cannot be filled: {message}. If a function that it calls relies on the search \
         path, run `ALTER FUNCTION … SET search_path = …` on the source. If it reads a foreign server, let this \
         cluster reach that. As a last resort, run `REFRESH MATERIALIZED VIEW {view} WITH NO DATA` on the source, \
         and fill the view after the import. That destroys its rows there, and queries of it fail until then, so \
         first save rows that cannot be computed again with `CREATE TABLE … AS TABLE {view}`"
    )]
    MaterializedView { view: String, message: String },
    #[error("{}", with_remedy(&describe(.0)))]
    Program(ProgramError),
    #[error("{}", with_remedy(&describe(.0)))]
    Refused(ProgramError),
    #[error("the copy of the {table} has {found} rows instead of {wanted}, so it is discarded")]
    MissingRows { table: String, found: u64, wanted: u64 },
    #[error("the member's own server has stopped working")]
    Stalled(#[from] Stalled),
    #[error("a job of the import has ended unexpectedly")]
    Job(#[from] tokio::task::JoinError),
    #[error("cannot connect to the member's own server")]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Name(#[from] IdentifierError),
    #[error(transparent)]
    File(#[from] DurableError),
}

// A program's error is not a `source`, which would be printed without escapes.
impl From<ProgramError> for ImportFailure {
    fn from(error: ProgramError) -> Self {
        Self::Program(error)
    }
}

fn describe(error: &ProgramError) -> String {
    match error {
        ProgramError::Run { source, .. } => format!("{error}: {source}"),
        _ => error.to_string(),
    }
}
