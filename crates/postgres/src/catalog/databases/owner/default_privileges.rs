//! Moves what `ALTER DEFAULT PRIVILEGES` has set for one role's future objects to another role.

use crate::catalog::databases::DatabasesError;
use crate::server::session::Session;

/// An entry for one schema adds to PostgreSQL's defaults. An entry for all schemas replaces them, so it can also lack
/// a privilege. Each difference is made for the new role `$2`, and undone for the former role `$1`.
const STATEMENTS: &str = "
WITH entries AS (
        SELECT defaclrole, defaclnamespace, defaclobjtype, defaclacl,
               CASE defaclnamespace WHEN 0 THEN acldefault(replace(defaclobjtype::text, 'S', 's')::\"char\", defaclrole) END AS usual
          FROM pg_default_acl WHERE pg_get_userbyid(defaclrole) = $1::text::name),
     differences AS (
        SELECT defaclrole, defaclnamespace, defaclobjtype, item.* FROM entries, LATERAL (
            (SELECT true AS is_added, * FROM aclexplode(defaclacl) EXCEPT SELECT true, * FROM aclexplode(usual))
            UNION ALL
            (SELECT false, * FROM aclexplode(usual) EXCEPT SELECT false, * FROM aclexplode(defaclacl))) AS item)
SELECT ARRAY(
    SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I %s %s %s ON %s %s %s %s', role,
                  (SELECT format('IN SCHEMA %I', nspname) FROM pg_namespace WHERE oid = defaclnamespace),
                  CASE WHEN is_added = is_new THEN 'GRANT' ELSE 'REVOKE' END, privilege_type,
                  CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS'
                                     WHEN 'T' THEN 'TYPES' WHEN 'n' THEN 'SCHEMAS' WHEN 'L' THEN 'LARGE OBJECTS' END,
                  CASE WHEN is_added = is_new THEN 'TO' ELSE 'FROM' END,
                  CASE grantee WHEN 0 THEN 'PUBLIC' WHEN defaclrole THEN quote_ident(role)
                               ELSE quote_ident(pg_get_userbyid(grantee)) END,
                  CASE WHEN is_added AND is_new AND is_grantable THEN 'WITH GRANT OPTION' END)
      FROM differences, (VALUES ($1::text, false), ($2::text, true)) AS roles (role, is_new)
     ORDER BY is_added = is_new)";

pub(super) async fn move_default_privileges(
    session: &Session,
    former: &str,
    new: &str,
) -> Result<(), DatabasesError> {
    const WHAT: &str = "give the default privileges of the former owner to the new one";
    let statements: Vec<String> = session.value(WHAT, STATEMENTS, &[&former, &new]).await?;
    Ok(session.batch(WHAT, &statements.join("; ")).await?)
}
