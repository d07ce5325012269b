//! Lets the application's role log in with its Secret and change its database.

use postgres::Session;
use postgres::catalog::roles::role_exists;
use postgres::server::quoting::quote_identifier;
use postgres::server::session::{SqlError, column};

use super::Changes;
use super::superuser::Renaming;
use crate::ImportFailure;
use crate::survey::{Survey, listed, sql_name};

/// Call this while former superusers still are such: their connection limits had no effect.
pub(super) async fn ensure_login(session: &Session, survey: &Survey) -> Result<(), ImportFailure> {
    const WHAT: &str = "let the application's role log in";
    const ALTER: &str = "
        SELECT format('ALTER ROLE %I LOGIN PASSWORD NULL %s %s', rolname,
                      CASE WHEN rolvaliduntil IS NOT NULL THEN 'VALID UNTIL ''infinity''' END,
                      CASE WHEN rolsuper OR rolconnlimit = 0 THEN 'CONNECTION LIMIT -1' END)
          FROM pg_roles WHERE rolname = $1::text::name";
    if !role_exists(session, &survey.owner).await? {
        session.batch(WHAT, &format!("CREATE ROLE {}", quote_identifier(&survey.owner)?)).await?;
    }
    let alter: String = session.value(WHAT, ALTER, &[&survey.owner]).await?;
    Ok(session.batch(WHAT, &alter).await?)
}

/// Makes the application's role a member of the roles that own its database's contents, if it was a superuser or
/// is new. An ordinary role of the source may have been restricted on purpose, so it only gets the source's
/// `postgres`, and only if that owns every table and none has row security, which does not apply to owners.
/// If that membership is impossible, the role gets the objects themselves.
pub(super) async fn allow_migrations(
    session: &Session,
    survey: &Survey,
    database: &str,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    const WHAT: &str = "let the application's role change its database";
    const OWNS_ALL: &str = "
        SELECT coalesce(bool_and(pg_get_userbyid(relowner) = $1::text::name AND NOT relrowsecurity), true)
          FROM pg_class JOIN pg_roles r ON r.oid = relowner WHERE relkind IN ('r', 'p') AND NOT rolsuper";
    let (owner, database) = (sql_name(&survey.owner), sql_name(database));
    let gets_all = survey.roles.find(&survey.owner).is_none_or(|role| role.has("SUPERUSER"));
    let mut granted = Vec::new();
    for OtherOwner { name, can_be_granted } in other_owners(session, &survey.owner).await? {
        let is_postgres = renaming.kept_name() == Some(name.as_str());
        let postgres_owns_all = is_postgres && session.value::<bool>(WHAT, OWNS_ALL, &[&name]).await?;
        let (other, application) = (quote_identifier(&name)?, quote_identifier(&survey.owner)?);
        if can_be_granted && (gets_all || postgres_owns_all) {
            session.batch(WHAT, &format!("GRANT {other} TO {application}")).await?;
            granted.push(name);
        } else if postgres_owns_all {
            session.batch(WHAT, &format!("REASSIGN OWNED BY {other} TO {application}")).await?;
            changes.notes.push(format!(
                "{owner} now owns the databases of {}, and its objects in the database {database}, because a \
                 membership in that role would be circular or not inherited",
                sql_name(&name)
            ));
        }
    }
    if !granted.is_empty() {
        changes.notes.push(format!(
            "{owner} has become a member of {}, so that it can change their objects in the database {database}",
            listed(&granted)
        ));
    }
    let others = other_owners(session, &survey.owner).await?;
    if let Some(first) = others.first() {
        let verb = if first.can_be_granted { "GRANT" } else { "REASSIGN OWNED BY" };
        let names: Vec<_> = others.iter().map(|other| other.name.clone()).collect();
        changes.notes.push(format!(
            "{owner} cannot change the objects of {} in the database {database}: if its migrations must, run for \
             example `{verb} {} TO {owner}` there",
            listed(&names),
            sql_name(&first.name)
        ));
    }
    Ok(())
}

/// A role that owns something which the application's role can neither alter nor create objects in.
struct OtherOwner {
    name: String,
    /// False if the membership would be circular or not inherited.
    can_be_granted: bool,
}

async fn other_owners(session: &Session, owner: &str) -> Result<Vec<OtherOwner>, SqlError> {
    const WHAT: &str = "list the owners in the application's database";
    const QUERY: &str = "
        SELECT o.rolname::text, app.rolinherit AND NOT pg_has_role(o.oid, app.oid, 'MEMBER')
          FROM pg_roles o, pg_roles app, pg_database d
         WHERE app.rolname = $1::text::name AND datname = current_database()
           AND NOT o.rolsuper AND o.rolname !~ '^pg_' AND NOT pg_has_role(app.oid, o.oid, 'USAGE')
           AND (o.oid IN (SELECT relowner FROM pg_class UNION SELECT proowner FROM pg_proc UNION SELECT typowner FROM pg_type)
                OR o.oid = datdba AND NOT has_database_privilege(app.oid, d.oid, 'CREATE')
                OR EXISTS (SELECT FROM pg_namespace n WHERE NOT has_schema_privilege(app.oid, n.oid, 'CREATE')
                              AND o.oid = CASE WHEN nspowner = 'pg_database_owner'::regrole THEN datdba ELSE nspowner END))
         ORDER BY 1";
    let rows = session.rows(WHAT, QUERY, &[&owner]).await?;
    let read = |row| Ok(OtherOwner { name: column(WHAT, row, 0)?, can_be_granted: column(WHAT, row, 1)? });
    rows.iter().map(read).collect()
}
