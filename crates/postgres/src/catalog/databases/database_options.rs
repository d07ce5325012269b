//! The encoding, the locale and the parameters of a database. PostgreSQL fixes the first two when it creates the
//! database, so a later difference can only be reported.
//!
//! Tested by `tests/servers/databases/options.rs`.

use std::collections::BTreeSet;

use super::parameters::{Parameters, update_parameters};
use super::registry::Registry;
use super::{DatabaseSpec, DatabasesError, ObjectKind, in_transaction};
use crate::server::quoting::{IdentifierError, quote_literal};
use crate::server::session::{Session, column};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DatabaseOptions {
    /// `None` means the cluster's encoding for a new database, and any for an existing one.
    pub encoding: Option<String>,
    /// `None` means the cluster's locale for a new database, and any for an existing one.
    pub locale: Option<Locale>,
    pub parameters: Parameters,
    /// Whether a new database admits only its owner, from the first moment on.
    pub is_private: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Locale {
    pub provider: CollationProvider,
    pub name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollationProvider {
    Libc,
    Icu,
    Builtin,
}

impl CollationProvider {
    /// The provider's name, and the option of `CREATE DATABASE` that takes its locale.
    const fn keywords(self) -> (&'static str, &'static str) {
        match self {
            Self::Libc => ("libc", "LOCALE"),
            Self::Icu => ("icu", "ICU_LOCALE"),
            Self::Builtin => ("builtin", "BUILTIN_LOCALE"),
        }
    }
}

impl DatabaseOptions {
    /// The end of `CREATE DATABASE`. Only `template0` can be copied with another encoding or locale.
    pub(super) fn creation_clauses(&self) -> Result<String, IdentifierError> {
        let mut clauses = Vec::new();
        if let Some(encoding) = &self.encoding {
            clauses.push(format!("ENCODING {}", quote_literal(encoding)?));
        }
        if let Some(locale) = &self.locale {
            let (provider, option) = locale.provider.keywords();
            clauses.push(format!("LOCALE_PROVIDER {provider} {option} {}", quote_literal(&locale.name)?));
        }
        Ok(if clauses.is_empty() {
            String::new()
        } else {
            format!(" TEMPLATE template0 {}", clauses.join(" "))
        })
    }
}

/// Applies the parameters that have changed in the resource, and checks the encoding and the locale. Call this
/// after [`super::ensure_database`]. It is a step of its own, so that its errors hold back no grants.
pub async fn ensure_database_options(
    session: &Session,
    database: &DatabaseSpec,
) -> Result<(), DatabasesError> {
    in_transaction(session, ensure_parameters(session, database)).await?;
    check_encoding_and_locale(session, &database.name, &database.options).await
}

async fn ensure_parameters(session: &Session, database: &DatabaseSpec) -> Result<(), DatabasesError> {
    let (kind, uid, wanted) = (ObjectKind::Database, &database.claim.uid, &database.options.parameters);
    let mut registry = Registry::read(session).await?;
    let Some(mut entry) = registry.of(uid, kind, &database.name).cloned() else { return Ok(()) };
    update_parameters(session, (kind, &database.name), &entry.parameters, wanted, &BTreeSet::new()).await?;
    // Once a declared path is removed again, the schema `extensions` must be appended anew.
    entry.has_set_search_path &= !wanted.contains_key("search_path");
    entry.parameters.clone_from(wanted);
    registry.claim(session, uid, entry).await
}

async fn check_encoding_and_locale(
    session: &Session,
    database: &str,
    wanted: &DatabaseOptions,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "read the locale of a database";
    // `daticulocale` is called `datlocale` since PostgreSQL 17.
    const QUERY: &str = "SELECT pg_encoding_to_char(encoding)::text, encoding <> pg_char_to_encoding($2::text::name),
                                CASE datlocprovider WHEN 'c' THEN 'libc' WHEN 'i' THEN 'icu' ELSE 'builtin' END,
                                coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate), datctype
                           FROM pg_database d WHERE datname = $1::text::name";
    let differs = |field, actual| Err(DatabasesError::FixedAtCreation { field, actual });
    let row = session.row(WHAT, QUERY, &[&database, &wanted.encoding]).await?;
    if column::<Option<bool>>(WHAT, &row, 1)? == Some(true) {
        return differs("encoding", column(WHAT, &row, 0)?);
    }
    let Some(locale) = &wanted.locale else { return Ok(()) };
    let (provider, name, ctype): (String, String, String) =
        (column(WHAT, &row, 2)?, column(WHAT, &row, 3)?, column(WHAT, &row, 4)?);
    if provider != locale.provider.keywords().0 {
        return differs("localeProvider", provider);
    }
    if !is_same_locale(&name, &locale.name) {
        return differs("locale", name);
    }
    if locale.provider == CollationProvider::Libc && !is_same_locale(&ctype, &locale.name) {
        return differs("locale", format!("{name} with LC_CTYPE {ctype}"));
    }
    Ok(())
}

/// PostgreSQL may store another spelling than it was given: `en-US` for `en_US`, or `C` for `POSIX`.
fn is_same_locale(one: &str, other: &str) -> bool {
    let plain = |name: &str| {
        if name == "POSIX" { "c".to_owned() } else { name.to_lowercase().replace(['-', '_'], "") }
    };
    plain(one) == plain(other)
}
