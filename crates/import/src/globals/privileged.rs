//! Deals with the objects in an imported database that depend on a superuser or on a skipped role.

use postgres::Session;
use postgres::catalog::databases::EXTENSIONS;
use postgres::server::quoting::quote_identifier;
use postgres::server::session::{SqlError, column};

use super::Changes;
use super::superuser::Renaming;
use crate::ImportFailure;
use crate::survey::{Survey, SurveyedDatabase};

/// Call this first, because later statements would fire the event triggers. An extension's own triggers stay
/// enabled, since they are the image's code.
pub(super) async fn pass_to_superuser(
    session: &Session,
    survey: &Survey,
    database: &SurveyedDatabase,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const WHAT: &str = "give event triggers and wrappers to the superuser";
    const STATEMENTS: &str = "SELECT
        ARRAY(SELECT format('ALTER EVENT TRIGGER %1$I DISABLE; ALTER EVENT TRIGGER %1$I OWNER TO CURRENT_USER', evtname)
                FROM pg_event_trigger WHERE oid NOT IN
                     (SELECT objid FROM pg_depend WHERE classid = 'pg_event_trigger'::regclass AND deptype = 'e')) ||
        ARRAY(SELECT format('ALTER FOREIGN DATA WRAPPER %I OWNER TO CURRENT_USER', fdwname)
                FROM pg_foreign_data_wrapper) ||
        ARRAY(SELECT format('ALTER SCHEMA %I OWNER TO CURRENT_USER', nspname) FROM pg_namespace
               WHERE pg_get_userbyid(nspowner) = $1::text::name AND nspname <> 'public'
                 AND (nspname = $2::text::name OR nspname IN (SELECT schema FROM pg_available_extension_versions)))";
    // A PostgresDatabase installs extensions only in the superuser's schemas, so those that it made stay so.
    let former = renaming.kept_name().filter(|_| survey.roles.is_from_matriarch);
    for statement in session.value::<Vec<String>>(WHAT, STATEMENTS, &[&former, &EXTENSIONS]).await? {
        session.batch(WHAT, &statement).await?;
    }
    let triggers = database.contents.enabled_event_triggers.iter();
    changes.disabled_event_triggers.extend(triggers.map(|name| format!("{}.{name}", database.target)));
    Ok(())
}

/// Revokes the functions that reach the server's files, which other operators grant for `pg_rewind`, and the ways
/// to log in through its socket, where the superuser needs no password.
pub(super) async fn revoke_server_access(session: &Session, changes: &mut Changes) -> Result<(), SqlError> {
    const WHAT: &str = "revoke access to the server's files and socket";
    const GRANTS: &str = "
        SELECT role::text, proname::text, format('REVOKE ALL ON FUNCTION %s FROM %I CASCADE', p.oid::regprocedure, role)
          FROM pg_proc p, unnest(proacl) item, aclexplode(ARRAY[item]),
               LATERAL (SELECT CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END) r (role)
         WHERE pg_get_userbyid(proowner) = current_user AND grantee <> proowner
           AND proname IN ('pg_read_file', 'pg_read_binary_file', 'pg_ls_dir', 'pg_stat_file', 'lo_import', 'lo_export',
                           'pg_file_write', 'pg_file_rename', 'pg_file_unlink', 'dblink_connect_u', 'set_user_u')
        UNION ALL
        SELECT usename::text, 'password_required=false',
               format('ALTER USER MAPPING FOR %I SERVER %I OPTIONS (DROP password_required)', usename, srvname)
          FROM pg_user_mappings, pg_options_to_table(umoptions)
         WHERE option_name = 'password_required' AND lower(option_value) NOT IN ('true', 'on')";
    for row in &session.rows(WHAT, GRANTS, &[]).await? {
        let (role, function, revoke): (String, String, String) =
            (column(WHAT, row, 0)?, column(WHAT, row, 1)?, column(WHAT, row, 2)?);
        session.batch(WHAT, &revoke).await?;
        if !super::is_skipped_role(&role) {
            changes.record_loss(&role, &function);
        }
    }
    Ok(())
}

/// Gives what the placeholders own to `heir`, and removes their grants and policies.
pub(super) async fn empty_placeholders(
    session: &Session,
    placeholders: &[String],
    heir: &str,
    changes: &mut Changes,
) -> Result<(), ImportFailure> {
    const WHAT: &str = "remove the grants to a skipped role";
    const GRANTS: &str = "SELECT ARRAY(
        SELECT format('%s: %s to %s', datname, pg_describe_object(classid, objid, objsubid), $1::text)
          FROM pg_shdepend JOIN pg_database d ON dbid IN (0, d.oid)
         WHERE datname = current_database() AND refclassid = 'pg_authid'::regclass
           AND refobjid = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) ORDER BY 1)";
    for role in placeholders {
        let grants: Vec<String> = session.value(WHAT, GRANTS, &[role]).await?;
        changes.dropped_grants.extend(grants.iter().map(|grant| text::printable(grant)));
        let (role, heir) = (quote_identifier(role)?, quote_identifier(heir)?);
        session.batch(WHAT, &format!("REASSIGN OWNED BY {role} TO {heir}; DROP OWNED BY {role}")).await?;
    }
    Ok(())
}

/// Applications may depend on these objects, so they stay.
pub(super) async fn note_remaining_access(
    session: &Session,
    database: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const QUERY: &str = "SELECT ARRAY(
        SELECT p.oid::regprocedure::text FROM pg_proc p JOIN pg_language l ON l.oid = prolang
         WHERE NOT lanpltrusted AND lanname <> 'internal' AND pg_get_userbyid(proowner) <> current_user
        UNION
        SELECT ftrelid::regclass::text FROM pg_foreign_table, pg_options_to_table(ftoptions)
         WHERE option_name IN ('filename', 'program')
        UNION
        SELECT oid::regclass::text FROM pg_class,
               unnest(relacl || ARRAY(SELECT unnest(attacl) FROM pg_attribute WHERE attrelid = oid)) item, aclexplode(ARRAY[item])
         WHERE relnamespace = 'pg_catalog'::regnamespace AND grantee <> relowner
           AND (relname IN ('pg_authid', 'pg_shadow') OR relkind = 'r' AND privilege_type <> 'SELECT')
        ORDER BY 1)";
    let objects: Vec<String> = session.value("find what reaches beyond the database", QUERY, &[]).await?;
    changes.note_each(
        database,
        &objects,
        "check who may use these, because they reach the server's files, programs or catalogs",
    );
    Ok(())
}
