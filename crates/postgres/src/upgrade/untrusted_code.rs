//! Finds the code of teams that a restore of the definitions could run as superuser (decision 108).

use std::collections::BTreeSet;

use serde_json::Value;

use super::UpgradeError;
use super::new_directory::TIMEOUT;
use super::obstacles::{list_databases, name_some, texts};
use super::programs::private_socket;
use crate::catalog::databases::REGISTRY_ROLE;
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

/// Whose code may run as superuser. That is everybody's, unless other namespaces share the cluster.
#[derive(Debug, Clone, Default)]
pub struct CodeTrust {
    pub cluster_namespace: String,
    pub allows_other_namespaces: bool,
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
    /// Searches the old server that `pg_upgrade` has started, in which no client can add code any more.
    pub async fn check_private_server(&self, layout: &Layout) -> Result<(), UpgradeError> {
        let server = private_socket(layout);
        if !self.is_limited(&server).await? {
            return Ok(());
        }
        for database in list_databases(&server).await? {
            let session = Session::open_database(&server, &database, TIMEOUT).await?;
            if let Some(code) = self.find_untrusted(&session, &database).await? {
                return Err(UpgradeError::UntrustedCode(code));
            }
        }
        Ok(())
    }

    /// A namespace that is no longer allowed keeps its roles.
    pub(super) async fn is_limited(&self, server: &Layout) -> Result<bool, UpgradeError> {
        const REGISTRY: &str = "SELECT description FROM pg_shdescription JOIN pg_authid a
            ON (objoid, classoid) = (a.oid, a.tableoid) WHERE rolname = $1::text::name";
        if self.allows_other_namespaces {
            return Ok(true);
        }
        let session = Session::open(server, TIMEOUT).await?;
        let registry = texts(&session, "read the registered namespaces", REGISTRY, &[&REGISTRY_ROLE]).await?;
        Ok(registry.iter().any(|text| !has_only_namespace(text, &self.cluster_namespace)))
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

/// Unlike for the ownership of objects, a registry from another cluster's dump counts too.
fn has_only_namespace(registry: &str, namespace: &str) -> bool {
    let registry: Value = serde_json::from_str(registry).unwrap_or_default();
    registry["objects"].as_object().is_some_and(|all| all.values().all(|it| it["namespace"] == namespace))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_namespace_counts_as_another() {
        assert!(has_only_namespace(r#"{"objects": {"uid": {"namespace": "shop"}}}"#, "shop"));
        let two_teams = include_str!("../../../../tests/released/v2/databases/two-teams/registry.json");
        for registry in [two_teams, r#"{"objects": {"uid": {}}}"#, "damaged"] {
            assert!(!has_only_namespace(registry, "shop"), "{registry}");
        }
    }
}
