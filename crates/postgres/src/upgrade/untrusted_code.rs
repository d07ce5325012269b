//! Finds the code of ordinary roles that a restore of the definitions could run as superuser.
//!
//! Every known call during a restore comes from folding constants or checking a domain. This is an argument,
//! not a proof. Listing the places that evaluate expressions does not work: each search found more.

use std::collections::BTreeSet;

use super::UpgradeError;
use super::new_directory::TIMEOUT;
use super::obstacles::{list_databases, name_some};
use crate::server::session::{SqlError, column};
use crate::{Layout, Session};

/// A restore calls functions when it folds constants or checks a domain. The calls are read from the stored
/// expressions, because `pg_depend` omits built-in functions, and some of those run a query. Aggregates and the
/// constructors of ranges are marked immutable, but have no code of their owner.
const UNTRUSTED: &str = "
    WITH calls AS (
        SELECT typid, (regexp_matches(tree, ':(?:op)?funcid ([0-9]+)', 'g'))[1]::oid AS funcid
        FROM (SELECT contypid, conbin::text FROM pg_constraint
              UNION ALL SELECT 0, stxexprs::text FROM pg_statistic_ext) e (typid, tree)),
    code (owner, catalog, object) AS (
        SELECT proowner, tableoid, oid FROM pg_proc
        WHERE prokind = 'f' AND (provolatile = 'i' OR oid IN (SELECT funcid FROM calls))
            AND NOT (prosrc ~ '^(multi)?range_constructor'
                     AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'internal'))
        UNION SELECT typowner, t.tableoid, t.oid FROM pg_type t JOIN calls ON typid = t.oid
        WHERE NOT EXISTS (SELECT FROM pg_proc p JOIN pg_authid a ON a.oid = proowner
                          WHERE p.oid = funcid AND provolatile = 'i' AND rolsuper))
    SELECT rolname::text, coalesce(pg_describe_object(catalog, object, 0), 'a dropped object')
    FROM code JOIN pg_authid a ON a.oid = owner WHERE NOT rolsuper AND rolname::text <> ALL ($1) ORDER BY 2";

/// The roles whose code may run as superuser, although they are no superusers.
#[derive(Debug, Clone, Default)]
pub struct CodeTrust {
    pub roles: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "code in the database {database:?} could run as superuser: drop it, or review it and name its owners ({}) in \
     spec.update.major.trustRoles or --trust-roles: {}",
    name_some(.owners),
    name_some(.objects)
)]
pub struct UntrustedCode {
    pub database: String,
    pub owners: Vec<String>,
    pub objects: Vec<String>,
}

impl CodeTrust {
    pub(super) async fn check_all_databases(&self, server: &Layout) -> Result<(), UpgradeError> {
        for database in list_databases(server).await? {
            let session = Session::open_database(server, &database, TIMEOUT).await?;
            if let Some(code) = self.find_untrusted(&session, &database).await? {
                return Err(UpgradeError::UntrustedCode(code));
            }
        }
        Ok(())
    }

    pub(super) async fn find_untrusted(
        &self,
        session: &Session,
        database: &str,
    ) -> Result<Option<UntrustedCode>, SqlError> {
        const WHAT: &str = "look for untrusted code";
        let (mut owners, mut objects) = (BTreeSet::<String>::new(), Vec::new());
        for row in session.rows(WHAT, UNTRUSTED, &[&self.roles]).await? {
            owners.insert(column(WHAT, &row, 0)?);
            objects.push(column(WHAT, &row, 1)?);
        }
        let owners = owners.into_iter().collect();
        Ok((!objects.is_empty()).then(|| UntrustedCode { database: database.to_owned(), owners, objects }))
    }
}

/// A transaction whose snapshot `pg_dump` takes over, so that it dumps what has been searched.
pub(super) struct SharedSnapshot {
    pub(super) session: Session,
    pub(super) name: String,
}

impl SharedSnapshot {
    pub(super) async fn export(server: &Layout, database: &str) -> Result<Self, UpgradeError> {
        let session = Session::open_database(server, database, TIMEOUT).await?;
        session.batch("begin a snapshot", "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await?;
        let name = session.value("export a snapshot", "SELECT pg_export_snapshot()", &[]).await?;
        Ok(Self { session, name })
    }

    /// The server prints expressions with the present names of schemas, whatever the snapshot. After a rename,
    /// the dump could call another function than the one that was judged. `xmin` also shows a rename that was undone.
    pub(super) async fn has_altered_schemas(self) -> Result<bool, SqlError> {
        const WHAT: &str = "compare the schemas";
        const BEFORE: &str = "SELECT jsonb_object_agg(oid, xmin::text)::text FROM pg_namespace";
        const ALTERED: &str =
            "SELECT EXISTS (SELECT FROM pg_namespace WHERE $1::text::jsonb ->> oid::text <> xmin::text)";
        let before: String = self.session.value(WHAT, BEFORE, &[]).await?;
        self.session.batch(WHAT, "COMMIT").await?;
        self.session.value(WHAT, ALTERED, &[&before]).await
    }
}
