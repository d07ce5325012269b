//! Finds what the importing role may not read. A remedy has about the same length for one table as for thousands.

use std::fmt;

use serde::Deserialize;
use serde_json::json;

use super::obstacle::{MAX_NAMES, Obstacle, sql_name, sql_names};
use crate::ImportPlan;
use crate::foreign::{ForeignError, ForeignSession};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum UnreadableKind {
    Relations,
    RowSecurity,
    LargeObjects,
}

/// All objects of a database that cannot be read for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Unreadable {
    pub kind: UnreadableKind,
    pub database: String,
    pub count: u64,
    user: String,
    user_oid: u32,
    examples: Vec<String>,
    schemas: Vec<String>,
    owners: Vec<String>,
    /// Whether the role is an administrator that could read the objects as a member of their owners.
    membership_helps: bool,
}

/// Of an extension's tables, `pg_dump` reads only those that the extension marks as configuration.
const UNREADABLE: &str = "
    WITH relations AS MATERIALIZED (
        SELECT c.oid, nspname, nspname || '.' || relname AS name, relnamespace, relowner, relkind, relforcerowsecurity
          FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         WHERE relkind IN ('r', 'p', 'S') AND relpersistence <> 't' AND nspname::text <> ALL ($1::text[])
           AND (c.oid IN (SELECT unnest(extconfig) FROM pg_extension WHERE extname::text <> ALL ($2::text[]))
                OR nspname !~ '^pg_' AND nspname <> 'information_schema' AND c.oid NOT IN
                   (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'))
    ), unreadable (kind, nspname, name, owner, owner_reads) AS (
        SELECT 'Relations', nspname, name, relowner,
               has_table_privilege(relowner, oid, 'SELECT') AND has_schema_privilege(relowner, relnamespace, 'USAGE')
          FROM relations WHERE NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))
        UNION ALL
        SELECT 'RowSecurity', nspname, name, relowner, NOT relforcerowsecurity
          FROM relations WHERE relkind = 'r' AND row_security_active(oid)
        UNION ALL
        SELECT 'LargeObjects', '', oid::text, lomowner, true FROM pg_largeobject_metadata
         WHERE NOT current_setting('is_superuser')::bool AND NOT current_setting('lo_compat_privileges')::bool
           AND CASE WHEN lomacl IS NULL THEN NOT pg_has_role(lomowner, 'USAGE') ELSE NOT EXISTS (
                SELECT FROM aclexplode(lomacl)
                 WHERE privilege_type = 'SELECT' AND (grantee = 0 OR pg_has_role(grantee, 'USAGE'))) END
    )
    SELECT kind, current_database() AS database, count(*), me.rolname AS user, me.oid::int8 AS user_oid,
           ARRAY(SELECT name FROM unreadable WHERE kind = u.kind ORDER BY 1 LIMIT 3) AS examples,
           array_agg(DISTINCT nspname) AS schemas, array_agg(DISTINCT o.rolname) AS owners,
           bool_and(owner_reads AND me.rolcreaterole AND me.rolinherit AND o.rolname !~ '^pg_'
                    AND NOT pg_has_role(o.oid, me.oid, 'MEMBER')) AS membership_helps
      FROM unreadable u JOIN pg_roles o ON o.oid = owner JOIN pg_roles me ON me.rolname = current_user
     GROUP BY kind, me.rolname, me.oid ORDER BY kind";

pub(super) async fn find_unreadable(
    source: &mut ForeignSession,
    plan: &ImportPlan,
) -> Result<Vec<Obstacle>, ForeignError> {
    let excluded = [json!(plan.exclude_schemas), json!(plan.exclude_extensions)];
    let found: Vec<Box<Unreadable>> = source.rows("check the rights", UNREADABLE, &excluded).await?;
    Ok(found.into_iter().map(Obstacle::Unreadable).collect())
}

impl Unreadable {
    /// The loops name the role by its OID, because its name could end their quotes.
    fn remedy(&self) -> String {
        let (user, oid) = (sql_name(&self.user), self.user_oid);
        let grants = |schemas: &str, user: &str| {
            ["USAGE ON", "SELECT ON ALL TABLES IN", "SELECT ON ALL SEQUENCES IN"]
                .map(|right| format!("GRANT {right} SCHEMA {schemas} TO {user}"))
                .join("; ")
        };
        match self.kind {
            _ if self.membership_helps && self.owners.len() <= MAX_NAMES => {
                format!("GRANT {} TO {user}", sql_names(&self.owners))
            }
            UnreadableKind::Relations if self.schemas.len() <= MAX_NAMES => {
                grants(&sql_names(&self.schemas), &user)
            }
            UnreadableKind::Relations => format!(
                "DO $$ DECLARE s name; BEGIN FOR s IN SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND \
                 nspname <> 'information_schema' LOOP EXECUTE format('{}', s, {oid}::oid::regrole); COMMIT; END LOOP; END $$",
                grants("%1$I", "%2$s")
            ),
            UnreadableKind::RowSecurity => format!("ALTER ROLE {user} BYPASSRLS"),
            UnreadableKind::LargeObjects => format!(
                "DO $$ DECLARE o oid; BEGIN FOR o IN SELECT oid FROM pg_largeobject_metadata LOOP EXECUTE \
                 format('GRANT SELECT ON LARGE OBJECT %s TO %s', o, {oid}::oid::regrole); COMMIT; END LOOP; END $$"
            ),
        }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let objects = match self.kind {
            UnreadableKind::Relations => "tables and sequences",
            UnreadableKind::RowSecurity => "tables with row security",
            UnreadableKind::LargeObjects => "large objects",
        };
        // A member of a table's owner passes its policies too.
        let danger = if self.kind == UnreadableKind::RowSecurity || self.membership_helps {
            ", which at once lets its sessions get past row security"
        } else {
            ""
        };
        write!(
            f,
            "{} may not read {} of the {objects} in the database {}, such as {}: name a role that may in \
             bootstrap.import.user, or a new one for the import alone. Only if no application uses the \
             present role, run `{}` there as an administrator{danger}; the role keeps that right in the copy",
            sql_name(&self.user),
            self.count,
            sql_name(&self.database),
            sql_names(&self.examples),
            self.remedy()
        )
    }
}
