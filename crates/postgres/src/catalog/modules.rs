//! Tries to load the modules that functions in the databases use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::databases::lacks_preload;
use crate::files::layout::Layout;
use crate::server::quoting::{IdentifierError, quote_literal};
use crate::server::raw_text::RawText;
use crate::server::session::{ConnectError, Session, SqlError};

const TIMEOUT: Duration = Duration::from_secs(30);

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
pub(crate) const STATEMENTS: &str = "pg_stat_statements";

/// The modules that are in use and do not work.
#[derive(Debug, Default)]
pub struct MissingModules {
    /// With PostgreSQL's message.
    pub unloadable: BTreeMap<String, String>,
    /// These would work only with `shared_preload_libraries`, so it is unknown whether the image has them.
    pub not_preloaded: BTreeSet<String>,
}

/// Returns the modules that are in use and do not load. A roll-out must not ask for preloaded ones, because
/// the operator adds a preload only after it.
pub async fn find_unloadable(layout: &Layout) -> Result<BTreeMap<String, String>, ModulesError> {
    Ok(find_missing(layout).await?.unloadable)
}

pub async fn find_missing(layout: &Layout) -> Result<MissingModules, ModulesError> {
    const WHAT: &str = "load the modules of extensions";
    const DATABASES: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2)";
    // With `$libdir/`, `LOAD` ignores `dynamic_library_path`, although a function does not.
    // The functions of initdb have OIDs below 16384, and every image has their modules.
    const USED: &str = "SELECT ARRAY(SELECT DISTINCT regexp_replace(probin, '^[$]libdir/|[.]so$', '', 'g')
        FROM pg_proc WHERE oid >= 16384 AND probin <> '')";
    let mut missing = MissingModules::default();
    let databases: Vec<RawText> = Session::open(layout, TIMEOUT).await?.value(WHAT, DATABASES, &[]).await?;
    for database in &databases {
        let mut session = match Session::open_unconverted(layout, database.as_ref(), TIMEOUT).await {
            // The survey of collations reports such a database, and the user can accept that.
            Err(error) if error.lasting_refusal().is_some() => continue,
            other => other?,
        };
        let used: Vec<RawText> = session.value(WHAT, USED, &[]).await?;
        for module in used.iter().map(RawText::to_string) {
            // Such a module refuses to load later.
            if lacks_preload(&session, &module).await? {
                missing.not_preloaded.extend(Some(module).filter(|it| it != STATEMENTS));
                continue;
            }
            let Err(error) = session.batch(WHAT, &format!("LOAD {}", quote_literal(&module)?)).await else {
                continue;
            };
            let reported =
                if let SqlError::Failed { source, .. } = &error { source.as_db_error() } else { None };
            // A cancellation or a conflict with recovery says nothing about the module.
            match reported.filter(|it| !["40", "57"].iter().any(|class| it.code().code().starts_with(class)))
            {
                Some(reported) => missing.unloadable.insert(module, reported.message().to_owned()),
                None => return Err(error.into()),
            };
            // Some modules refuse with `FATAL`, which ends the session.
            session = Session::open_unconverted(layout, database.as_ref(), TIMEOUT).await?;
        }
    }
    Ok(missing)
}
