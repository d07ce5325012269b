//! Finds rights that were granted for a resource and are gone, for example because the tables were restored from
//! a dump. They are reported and not granted again, because somebody may have revoked them on purpose.
//!
//! Tested by `tests/servers/databases/options.rs`.

use super::{Access, team_roles};
use crate::catalog::databases::DatabasesError;
use crate::catalog::databases::contents::DatabaseContents;
use crate::catalog::databases::registry::Registry;
use crate::server::session::{Session, column};

/// Describes the most basic right that a role lacks, for the error message. The text is NULL if the role cannot
/// even connect. There is no row if the role has all its rights.
///
/// - `$1` is the role. `public` stands for all roles, and has the OID 0 in access lists.
/// - `$2` is true for write access.
/// - `$3` lists the roles of the Kubernetes namespace that the database belongs to. Only their tables and the
///   database owner's are checked. It is NULL for the cluster's own namespace, which checks all tables.
/// - `$4` is the schema.
///
/// Tables that other roles than the owner create later were never covered. So their tables count only if the
/// role can use no table at all, as after a restore by the superuser without owners and privileges.
const FIRST_LOST_RIGHT: &str = "
WITH db AS (SELECT oid, datdba FROM pg_database WHERE datname = current_database()),
     schema AS (SELECT oid FROM pg_namespace WHERE nspname = $4::text::name),
     role AS (SELECT oid, rolcanlogin FROM pg_roles WHERE rolname = $1::text::name
              UNION ALL SELECT 0::oid, false WHERE $1 = 'public'),
     -- The schema's tables, views and sequences, except those of extensions.
     relations AS (
        SELECT CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END AS kind, relname,
               relowner = datdba AS is_of_db_owner,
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
SELECT lost FROM (
    SELECT 'connect' AS check_name, NULL::text AS lost FROM db, role
     WHERE rolcanlogin AND NOT has_database_privilege(role.oid, db.oid, 'CONNECT')
    UNION ALL
    SELECT 'schema', 'the schema ' || $4::text FROM schema WHERE NOT has_schema_privilege($1::text::name, oid, 'USAGE')
    UNION ALL
    SELECT CASE WHEN is_of_db_owner THEN 'relation of owner' ELSE 'other relation' END,
           format('the %s %I', kind, relname) FROM relations
     WHERE NOT is_usable AND (is_of_db_owner OR NOT EXISTS (SELECT FROM relations WHERE is_usable))
    UNION ALL
    -- The owner needs no default privileges on its own tables. A defaclnamespace of 0 means every schema.
    SELECT 'default privileges', 'tables that the owner creates later' FROM db, role
     WHERE role.oid <> datdba AND NOT EXISTS (
           SELECT FROM pg_default_acl, aclexplode(defaclacl)
            WHERE defaclrole = datdba AND defaclnamespace IN (0, (SELECT oid FROM schema)) AND defaclobjtype = 'r'
              AND grantee = role.oid)
) AS found
ORDER BY array_position(ARRAY['connect', 'schema', 'relation of owner', 'other relation', 'default privileges'],
                        check_name), lost
LIMIT 1";

/// Fails with the first right in `contents.grants` that its role no longer has. Call this once all of these grants
/// count as applied, or one that is yet to be made would be reported as lost.
pub(in crate::catalog::databases) async fn check_grants(
    session: &Session,
    database: &str,
    contents: &DatabaseContents,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "check the rights in spec.grants";
    let team_roles = team_roles(&Registry::read(session).await?, contents);
    for (role, grant) in &contents.grants {
        let writes = grant.access == Access::Write;
        for schema in grant.schemas() {
            let rows = session.rows(WHAT, FIRST_LOST_RIGHT, &[role, &writes, &team_roles, &schema]).await?;
            let Some(row) = rows.first() else { continue };
            let role = role.clone();
            return Err(match column::<Option<String>>(WHAT, row, 0)? {
                Some(lost) => DatabasesError::LostGrant { role, lost },
                None => DatabasesError::CannotConnect { role, database: database.to_owned() },
            });
        }
    }
    Ok(())
}
