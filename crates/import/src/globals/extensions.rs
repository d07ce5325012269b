//! Keeps extensions usable for the roles that owned them. The superuser gets those that they may not create here.

use postgres::Session;
use postgres::server::session::SqlError;
use postgres::settings::SUPERUSER;

use super::Changes;
use super::superuser::Renaming;
use crate::survey::{Survey, SurveyedDatabase};

/// Lets the former owners of extensions' tables, such as those of `pg_partman`, read and write them.
pub(super) async fn grant_to_former_owners(
    session: &Session,
    survey: &Survey,
    database: &SurveyedDatabase,
    renaming: &Renaming,
) -> Result<(), SqlError> {
    const WHAT: &str = "grant an extension's objects to their former owner";
    // Whoever writes the tables of `pg_cron` can run jobs as any role.
    const GRANTS: &str = "SELECT ARRAY(
        SELECT DISTINCT statement FROM pg_extension e
          JOIN pg_depend ON refclassid = 'pg_extension'::regclass AND refobjid = e.oid AND deptype = 'e'
          JOIN pg_class c ON classid = 'pg_class'::regclass AND c.oid = objid AND relkind IN ('r', 'p', 'S', 'v')
                         AND pg_get_userbyid(relowner) <> $2::text::name,
               unnest(ARRAY[
                   CASE WHEN NOT has_schema_privilege($2::text::name, relnamespace, 'USAGE')
                        THEN format('GRANT USAGE ON SCHEMA %s TO %I', relnamespace::regnamespace, $2) END,
                   CASE WHEN extname <> 'pg_cron' THEN format('GRANT %s ON %s TO %I',
                        CASE relkind WHEN 'S' THEN 'ALL' WHEN 'v' THEN 'SELECT' ELSE 'SELECT, INSERT, UPDATE, DELETE' END,
                        c.oid::regclass, $2) END
               ]) statement
         WHERE extname = $1::text::name AND statement IS NOT NULL)";
    for (extension, owner) in &database.contents.extension_table_owners {
        let name = renaming.final_name(owner);
        if stays_in_use(survey, owner, renaming) {
            for grant in session.value::<Vec<String>>(WHAT, GRANTS, &[extension, &name]).await? {
                session.batch(WHAT, &grant).await?;
            }
        }
    }
    Ok(())
}

/// Other superusers than the application's role can no longer log in.
fn stays_in_use(survey: &Survey, role: &str, renaming: &Renaming) -> bool {
    survey
        .roles
        .find(role)
        .is_some_and(|it| renaming.final_name(role) == survey.owner || !it.has("SUPERUSER"))
}

pub(super) async fn note_new_owners(
    session: &Session,
    survey: &Survey,
    database: &SurveyedDatabase,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const PASSED: &str = "SELECT ARRAY(SELECT extname::text FROM pg_extension
        WHERE extname::text = ANY ($1::text[]) AND pg_get_userbyid(extowner) = current_user ORDER BY 1)";
    let owned =
        database.contents.extension_owners.iter().filter(|(_, owner)| stays_in_use(survey, owner, renaming));
    let owned: Vec<_> = owned.map(|(extension, _)| extension).collect();
    let passed: Vec<String> = session.value("list the superuser's extensions", PASSED, &[&owned]).await?;
    changes.note_each(
        &database.target,
        &passed,
        "these extensions now belong to the superuser, so update or drop them in `kubectl matriarch psql`",
    );
    Ok(())
}

/// `pg_cron` stores names as text, so the jobs of the source's `postgres` would run as this cluster's superuser.
pub(super) async fn rename_in_cron_jobs(
    session: &Session,
    survey: &Survey,
    database: &str,
    renaming: &Renaming,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const WHAT: &str = "adapt the jobs of pg_cron";
    const IS_INSTALLED: &str = "SELECT EXISTS (SELECT FROM pg_extension WHERE extname = 'pg_cron')";
    const RENAME: &str = "
        UPDATE cron.job SET username = CASE username WHEN 'postgres' THEN $1::text ELSE username END,
                            nodeport = CASE nodename WHEN 'localhost' THEN current_setting('port')::int ELSE nodeport END,
                            database = coalesce(($3::text[])[array_position($2::text[], database)], database)";
    const DEACTIVATE: &str = "
        WITH stopped AS (
            UPDATE cron.job SET active = false WHERE active AND (database <> ALL ($1::text[])
                OR username NOT IN (SELECT rolname::text FROM pg_roles WHERE rolcanlogin AND NOT rolsuper))
            RETURNING coalesce(jobname::text, jobid::text))
        SELECT ARRAY(TABLE stopped ORDER BY 1)";
    if !session.value::<bool>(WHAT, IS_INSTALLED, &[]).await? {
        return Ok(());
    }
    let (sources, targets): (Vec<_>, Vec<_>) =
        survey.databases.iter().map(|it| (&it.name, &it.target)).unzip();
    session.rows(WHAT, RENAME, &[&renaming.final_name(SUPERUSER), &sources, &targets]).await?;
    let stopped: Vec<String> = session.value(WHAT, DEACTIVATE, &[&targets]).await?;
    changes.note_each(
        database,
        &stopped,
        "these jobs of pg_cron are inactive, because their role cannot log in or their database was left out",
    );
    Ok(())
}
