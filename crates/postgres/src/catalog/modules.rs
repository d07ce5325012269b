//! Finds the modules (shared libraries) that functions in the databases use, and that this server cannot load.
//!
//! A new image or a restored backup can lack one. PostgreSQL would notice only when such a function is called.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio_postgres::error::DbError;

use super::databases::lacks_preload;
use crate::files::layout::Layout;
use crate::server::quoting::{IdentifierError, quote_literal};
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};

const TIMEOUT: Duration = Duration::from_secs(30);
const WHAT: &str = "load the modules of extensions";

/// The `datconnlimit` of a database whose `DROP DATABASE` was interrupted. Nobody can connect to it.
const INVALID_DATABASE_LIMIT: i32 = -2;
/// Objects with lower OIDs come from initdb, and every image has their modules.
const FIRST_USER_OID: u32 = 16384;
/// The SQLSTATE class of a conflict with recovery, among others.
const TRANSACTION_ROLLBACK: &str = "40";
/// The SQLSTATE class of a cancellation, a statement timeout or a shutdown.
const OPERATOR_INTERVENTION: &str = "57";

#[derive(Debug, thiserror::Error)]
pub enum ModulesError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error(transparent)]
    Name(#[from] IdentifierError),
}

/// Many providers create this extension unasked. Without its library, only its own view fails.
pub const STATEMENTS: &str = "pg_stat_statements";

/// The modules that are in use and do not work.
#[derive(Debug, Default)]
pub struct MissingModules {
    /// Each module for which `LOAD` fails, with PostgreSQL's message.
    pub unloadable: BTreeMap<String, String>,
    /// These would work only with `shared_preload_libraries`, so it is unknown whether the image has them.
    pub not_preloaded: BTreeSet<String>,
}

/// Like [`find_missing`], without the modules that only lack their preload. A roll-out must not wait for those,
/// because the operator adds a preload only after it.
pub async fn find_unloadable(layout: &Layout) -> Result<BTreeMap<String, String>, ModulesError> {
    Ok(find_missing(layout).await?.unloadable)
}

/// Tries to load every module that a function in any database uses.
pub async fn find_missing(layout: &Layout) -> Result<MissingModules, ModulesError> {
    const DATABASES: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> $1)";
    let databases: Vec<RawText> =
        Session::open(layout, TIMEOUT).await?.value(WHAT, DATABASES, &[&INVALID_DATABASE_LIMIT]).await?;
    let mut missing = MissingModules::default();
    for database in &databases {
        check_database(layout, database.as_ref(), &mut missing).await?;
    }
    Ok(missing)
}

/// Adds the modules to `missing` that this database uses and that do not work.
async fn check_database(
    layout: &Layout,
    database: &[u8],
    missing: &mut MissingModules,
) -> Result<(), ModulesError> {
    // `$libdir/` is removed, because with it `LOAD` ignores `dynamic_library_path`, although a function does not.
    const USED: &str = "SELECT ARRAY(SELECT DISTINCT regexp_replace(probin, '^[$]libdir/|[.]so$', '', 'g')
        FROM pg_proc WHERE oid >= $1 AND probin <> '')";
    let mut session = match Session::open_unconverted(layout, database, TIMEOUT).await {
        // The survey of collations reports a database that refuses sessions, and the user can accept that.
        Err(error) if error.lasting_refusal().is_some() => return Ok(()),
        other => other?,
    };
    let used: Vec<RawText> = session.value(WHAT, USED, &[&FIRST_USER_OID]).await?;
    for module in used.iter().map(RawText::to_string) {
        if lacks_preload(&session, &module).await? {
            // Such a module refuses `LOAD` even if the image has it, so it is not tried.
            if module != STATEMENTS {
                missing.not_preloaded.insert(module);
            }
        } else if let Some(message) = try_to_load(&session, &module).await? {
            missing.unloadable.insert(module, message);
            // Some modules refuse with `FATAL`, which ends the session.
            session = Session::open_unconverted(layout, database, TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Returns PostgreSQL's message if it cannot load `module`. A failure that says nothing about the module is an error.
async fn try_to_load(session: &Session, module: &str) -> Result<Option<String>, ModulesError> {
    let Err(error) = session.batch(WHAT, &format!("LOAD {}", quote_literal(module)?)).await else {
        return Ok(None);
    };
    if let SqlError::Failed { source, .. } = &error
        && let Some(refusal) = source.as_db_error()
        && !is_interruption(refusal)
    {
        return Ok(Some(refusal.message().to_owned()));
    }
    Err(error.into())
}

fn is_interruption(error: &DbError) -> bool {
    let sqlstate = error.code().code();
    sqlstate.starts_with(TRANSACTION_ROLLBACK) || sqlstate.starts_with(OPERATOR_INTERVENTION)
}
