//! Tries to load the modules that functions in the databases use.

use std::collections::BTreeMap;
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

/// Returns the modules that are in use and do not load, with PostgreSQL's message.
pub async fn find_unloadable(layout: &Layout) -> Result<BTreeMap<String, String>, ModulesError> {
    const WHAT: &str = "load the modules of extensions";
    const DATABASES: &str =
        "SELECT ARRAY(SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2)";
    // With `$libdir/`, `LOAD` ignores `dynamic_library_path`, although a function does not.
    // The functions of initdb have OIDs below 16384, and every image has their modules.
    const USED: &str = "SELECT ARRAY(SELECT DISTINCT regexp_replace(probin, '^[$]libdir/|[.]so$', '', 'g')
        FROM pg_proc WHERE oid >= 16384 AND probin <> '')";
    let mut unloadable = BTreeMap::new();
    let databases: Vec<RawText> = Session::open(layout, TIMEOUT).await?.value(WHAT, DATABASES, &[]).await?;
    for database in &databases {
        let mut session = match Session::open_unconverted(layout, database.as_ref(), TIMEOUT).await {
            // The survey of collations reports such a database, and the user can accept that.
            Err(error) if error.lasting_refusal().is_some() => continue,
            other => other?,
        };
        let used: Vec<RawText> = session.value(WHAT, USED, &[]).await?;
        for module in used.iter().map(RawText::to_string) {
            // Such a module refuses to load later, and the operator adds its preload only after the roll-out.
            if lacks_preload(&session, &module).await? {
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
                Some(reported) => unloadable.insert(module, reported.message().to_owned()),
                None => return Err(error.into()),
            };
            // Some modules refuse with `FATAL`, which ends the session.
            session = Session::open_unconverted(layout, database.as_ref(), TIMEOUT).await?;
        }
    }
    Ok(unloadable)
}
