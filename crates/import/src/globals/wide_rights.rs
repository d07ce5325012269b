//! Keeps the application's role from password hashes and from other teams' data, which providers' administrators
//! can often reach, and reports who still can.

use postgres::Session;
use postgres::server::session::{SqlError, column};

use super::Changes;
use crate::survey::{listed, sql_name};

const WHAT: &str = "revoke rights beyond the application's data";

pub(super) async fn revoke_on_catalogs(
    session: &Session,
    owner: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    // Everybody can read the other columns of `pg_authid` in `pg_roles`.
    const GRANTS: &str = "
        SELECT DISTINCT role::text, relname::text, format('REVOKE ALL ON %s FROM %I CASCADE', c.oid::regclass, role)
          FROM pg_class c, unnest(relacl || ARRAY(SELECT unnest(attacl) FROM pg_attribute WHERE attrelid = c.oid
                   AND (relname <> 'pg_authid' OR attname = 'rolpassword' OR attacl::text ~ '=r?[aw]'))) item,
               aclexplode(ARRAY[item]),
               LATERAL (SELECT CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END) r (role)
         WHERE relnamespace = 'pg_catalog'::regnamespace
           AND CASE grantee WHEN 0 THEN relname IN ('pg_authid', 'pg_shadow')
               ELSE grantee >= 16384 AND pg_has_role($1::text::name, grantee, 'MEMBER')
                    AND (relkind = 'r' OR relname = 'pg_shadow')
                    AND NOT has_table_privilege('public', c.oid, privilege_type) END
         ORDER BY 1, 2";
    revoke_each(session, GRANTS, owner, changes).await
}

pub(super) async fn revoke_all_data(
    session: &Session,
    owner: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const MEMBERSHIPS: &str = "
        SELECT pg_get_userbyid(member)::text, roleid::regrole::text,
               format('REVOKE %s FROM %s GRANTED BY %s CASCADE', roleid::regrole, member::regrole, grantor::regrole)
          FROM pg_auth_members WHERE roleid IN ('pg_read_all_data'::regrole, 'pg_write_all_data'::regrole)
           AND pg_has_role($1::text::name, member, 'MEMBER') ORDER BY 1, 2";
    const HOLDERS: &str = "SELECT ARRAY(SELECT rolname::text FROM pg_roles WHERE oid >= 16384
        AND (pg_has_role(oid, 'pg_read_all_data', 'MEMBER') OR pg_has_role(oid, 'pg_write_all_data', 'MEMBER')) ORDER BY 1)";
    // The revocation cascades to those who have the right from the application's role. PostgreSQL 15 lacks
    // two of the options.
    const OTHERS: &str =
        "SELECT coalesce(string_agg(format('GRANT %s TO %s %s', roleid::regrole, member::regrole,
                    CASE WHEN options ? 'set_option' THEN format('WITH ADMIN %s, INHERIT %s, SET %s',
                              options -> 'admin_option', options -> 'inherit_option', options -> 'set_option')
                         WHEN admin_option THEN 'WITH ADMIN OPTION' END), ';'), '')
          FROM pg_auth_members m, to_jsonb(m) options
         WHERE roleid IN ('pg_read_all_data'::regrole, 'pg_write_all_data'::regrole)
           AND grantor >= 16384 AND NOT pg_has_role($1::text::name, member, 'MEMBER')";
    let grant_again: String = session.value(WHAT, OTHERS, &[&owner]).await?;
    revoke_each(session, MEMBERSHIPS, owner, changes).await?;
    session.batch(WHAT, &grant_again).await?;
    let holders: Vec<String> = session.value(WHAT, HOLDERS, &[]).await?;
    if !holders.is_empty() {
        changes.notes.push(format!(
            "through pg_read_all_data or pg_write_all_data, {} can reach password hashes or the tables of every database: \
             revoke that before other teams use this cluster",
            listed(&holders)
        ));
    }
    Ok(())
}

/// A view reads with its owner's rights.
pub(super) async fn note_denied_views(
    session: &Session,
    database: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const DENIED: &str = "SELECT ARRAY(
        SELECT DISTINCT v.oid::regclass::text FROM pg_class v JOIN pg_rewrite r ON ev_class = v.oid
          JOIN pg_depend ON classid = r.tableoid AND objid = r.oid AND refclassid = v.tableoid
         WHERE NOT has_any_column_privilege(v.relowner, refobjid, 'SELECT') ORDER BY 1)";
    if changes.lost_rights.values().flatten().any(|right| right == "pg_read_all_data") {
        let views: Vec<String> = session.value(WHAT, DENIED, &[]).await?;
        let note = "without pg_read_all_data, these views fail until their owners are granted what they read";
        changes.note_each(database, &views, note);
    }
    Ok(())
}

/// Each row of `query` has a role, a right, and the statement that revokes it.
async fn revoke_each(
    session: &Session,
    query: &'static str,
    owner: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    for row in &session.rows(WHAT, query, &[&owner]).await? {
        let text = |index| column::<String>(WHAT, row, index);
        session.batch(WHAT, &text(2)?).await?;
        changes.record_loss(&text(0)?, &text(1)?);
    }
    Ok(())
}

/// The application may rely on these attributes, so they stay.
pub(super) async fn note_attributes(
    session: &Session,
    owner: &str,
    was_superuser: bool,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const KEPT: &str = "
        SELECT array_remove(ARRAY[CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
                                  CASE WHEN rolbypassrls THEN 'BYPASSRLS' END], NULL)
          FROM pg_roles WHERE rolname = $1::text::name";
    let kept: Vec<String> = session.value("read the owner's attributes", KEPT, &[&owner]).await?;
    let owner = sql_name(owner);
    if !kept.is_empty() {
        changes.notes.push(format!(
            "{owner} keeps {}, so no PostgresRole can be its member: unless the application needs that, run \
             `ALTER ROLE {owner} NO{}`",
            kept.join(" and "),
            kept.join(" NO")
        ));
    }
    if was_superuser {
        changes.notes.push(format!(
            "{owner} is no longer a superuser: create untrusted extensions with a PostgresDatabase, and run what else \
             needs one in `kubectl matriarch psql`"
        ));
    }
    Ok(())
}
