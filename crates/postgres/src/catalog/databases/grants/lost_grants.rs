//! Finds rights that were granted for a resource and are gone, for example because the tables were restored from
//! a dump. They are reported and not granted again, because somebody may have revoked them on purpose.
//!
//! Tested by `tests/servers/databases/options.rs`.

use super::{Access, team_roles};
use crate::catalog::databases::DatabasesError;
use crate::catalog::databases::contents::DatabaseContents;
use crate::catalog::databases::registry::Registry;
use crate::server::session::{Session, column};

/// Returns the first thing that the role `$1` cannot use in the schema `$4`. `$2` is true for write access. `$3` lists the roles of
/// the database's namespace, or is NULL for the cluster's.
///
/// Tables that other roles than the owner create later were never covered. So their tables count only if the
/// role can use no table at all, as after a restore by the superuser without owners and privileges.
const QUERY: &str = "
WITH db AS (SELECT oid, datdba FROM pg_database WHERE datname = current_database()),
     schema AS (SELECT oid FROM pg_namespace WHERE nspname = $4::text::name),
     role AS (SELECT oid, rolcanlogin FROM pg_roles WHERE rolname = $1::text::name
              UNION ALL SELECT 0::oid, false WHERE $1 = 'public'),
     relations AS (
        SELECT CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END AS kind, relname, relowner = datdba AS is_owners,
               CASE relkind
               WHEN 'S' THEN has_sequence_privilege($1::text::name, c.oid, CASE WHEN $2 THEN 'USAGE' ELSE 'SELECT' END)
               ELSE (SELECT bool_and(has_table_privilege($1::text::name, c.oid, privilege))
                       FROM unnest(CASE WHEN $2 THEN '{SELECT,INSERT,UPDATE,DELETE}' ELSE '{SELECT}' END::text[]) AS privilege)
               END AS is_usable
          FROM pg_class c JOIN schema ON schema.oid = relnamespace, db
         WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
           AND ($3::oid[] IS NULL OR relowner = datdba OR relowner = ANY ($3::oid[]))
           AND NOT EXISTS (SELECT FROM pg_depend
                            WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))
SELECT place, lost FROM (
    SELECT 0 AS place, '' AS lost FROM db, role WHERE rolcanlogin AND NOT has_database_privilege(role.oid, db.oid, 'CONNECT')
    UNION ALL
    SELECT 1, 'the schema ' || $4::text FROM schema WHERE NOT has_schema_privilege($1::text::name, oid, 'USAGE')
    UNION ALL
    SELECT CASE WHEN is_owners THEN 2 ELSE 3 END, format('the %s %I', kind, relname) FROM relations
     WHERE NOT is_usable AND (is_owners OR NOT EXISTS (SELECT FROM relations WHERE is_usable))
    UNION ALL
    SELECT 4, 'tables that the owner creates later' FROM db, role
     WHERE role.oid <> datdba AND NOT EXISTS (
           SELECT FROM pg_default_acl, aclexplode(defaclacl)
            WHERE defaclrole = datdba AND defaclnamespace IN (0, (SELECT oid FROM schema)) AND defaclobjtype = 'r'
              AND grantee = role.oid)
) AS found ORDER BY place, lost LIMIT 1";

/// Call this once all grants of `contents` count as applied.
pub(in crate::catalog::databases) async fn check_grants(
    session: &Session,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "check the rights in spec.grants";
    let team_roles = team_roles(&Registry::read(session).await?, contents);
    let mut wanted = Vec::new();
    for (role, grant) in &contents.grants {
        wanted
            .extend(grant.schemas().into_iter().map(|schema| (role, grant.access == Access::Write, schema)));
    }
    for (role, writes, schema) in wanted {
        let rows = session.rows(WHAT, QUERY, &[role, &writes, &team_roles, &schema]).await?;
        let Some(row) = rows.first() else { continue };
        let role = role.clone();
        return Err(match column::<i32>(WHAT, row, 0)? {
            0 => DatabasesError::CannotConnect { role, database: database.to_owned() },
            _ => DatabasesError::LostGrant { role, lost: column(WHAT, row, 1)? },
        });
    }
    Ok(())
}
