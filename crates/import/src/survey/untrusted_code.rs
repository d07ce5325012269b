//! Finds the code of the source's ordinary roles that the copy could run as superuser (decision 145).
//!
//! Tested by `crates/postgres/tests/servers/import/untrusted_code.rs`.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::json;

use super::{Obstacle, Obstacles};
use crate::foreign::{ForeignError, ForeignSession};
use crate::{ImportFailure, ImportPlan};

/// Finds what a major upgrade looks for, and also what the constraints of tables run for each row.
/// Of PostgreSQL's own stable functions, those for XML read views, and those for JSON call casts.
///
/// An extension's objects come from the image. A provider's `postgres` stands for the source's superuser.
const UNTRUSTED: &str = "
    WITH calls AS (
        SELECT relid, typid, (regexp_matches(tree, ':(?:op)?funcid ([0-9]+)', 'g'))[1]::oid AS funcid
          FROM (SELECT conrelid, contypid, conbin::text FROM pg_constraint
                UNION ALL SELECT stxrelid, 0, to_jsonb(s) ->> 'stxexprs' FROM pg_statistic_ext s) e (relid, typid, tree)),
    may_run_queries AS (
        SELECT relid, typid FROM calls JOIN pg_proc p ON p.oid = funcid
         WHERE provolatile = 'v' OR provolatile = 's' AND (p.oid >= 16384 OR proname ~ '_to_xml')),
    code (owner, catalog, object, namespace) AS (
        SELECT proowner, tableoid, oid, pronamespace FROM pg_proc
         WHERE prokind = 'f'
           AND (provolatile = 'i' OR oid IN (SELECT funcid FROM calls UNION SELECT castfunc FROM pg_cast))
           AND NOT (prosrc ~ '^(multi)?range_constructor'
                    AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'internal'))
        UNION SELECT relowner, tableoid, oid, relnamespace FROM pg_class WHERE oid IN (SELECT relid FROM may_run_queries)
        UNION SELECT typowner, tableoid, oid, typnamespace FROM pg_type WHERE oid IN (SELECT typid FROM may_run_queries))
    SELECT current_database() AS database, rolname AS owner,
           coalesce(pg_describe_object(catalog, object, 0), 'a dropped object') AS object
      FROM code JOIN pg_roles r ON r.oid = code.owner JOIN pg_namespace n ON n.oid = namespace
     WHERE NOT rolsuper AND rolname <> 'postgres' AND rolname::text <> ALL ($1::text[])
       AND nspname !~ '^pg_temp_' AND nspname::text <> ALL ($2::text[])
       AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = code.object AND deptype = 'e')
     ORDER BY 3";

#[derive(Deserialize)]
struct OwnedCode {
    database: String,
    owner: String,
    object: String,
}

pub(super) async fn find(
    source: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<Option<Obstacle>, ForeignError> {
    let exempt = [json!(plan.trust_roles), json!(plan.exclude_schemas)];
    let found: Vec<OwnedCode> = source.rows("look for untrusted code", UNTRUSTED, &exempt).await?;
    let Some(database) = found.first().map(|it| it.database.clone()) else { return Ok(None) };
    let (mut roles, objects): (BTreeSet<_>, Vec<_>) =
        found.into_iter().map(|it| (it.owner, it.object)).unzip();
    roles.extend(plan.trust_roles.iter().cloned());
    Ok(Some(Obstacle::UntrustedCode { database, objects, roles: Vec::from_iter(roles) }))
}

/// Repeats the search in the transaction whose snapshot is dumped, because roles can add code after the survey.
pub(crate) async fn ensure_trusted(
    snapshot: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<(), ImportFailure> {
    find(snapshot, plan).await?.map_or(Ok(()), |obstacle| Err(Obstacles(vec![obstacle]).into()))
}
