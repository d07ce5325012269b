//! Keeps the objects of former superusers working. Views, foreign keys and `SECURITY DEFINER` functions use their
//! owner's rights, and a superuser never needed a grant.

use postgres::Session;
use postgres::server::session::{SqlError, column};

use super::Changes;

/// Each object with the statement that it needs. No statement is known for a function, and none is safe for a view
/// on a catalog such as `pg_authid`.
const WEAKENED: &str = "
    WITH former AS (SELECT oid FROM pg_roles WHERE rolname::text = ANY ($1::text[]))
    SELECT v.oid::regclass::text, CASE WHEN NOT o.rolsuper THEN format('GRANT %s ON %s TO %s',
               CASE WHEN t.relkind <> 'S' AND pg_relation_is_updatable(v.oid, false) <> 0
                    THEN 'SELECT, INSERT, UPDATE, DELETE' ELSE 'SELECT' END, t.oid::regclass, v.relowner::regrole) END
      FROM pg_class v JOIN pg_rewrite r ON ev_class = v.oid
      JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = r.oid AND refclassid = 'pg_class'::regclass
      JOIN pg_class t ON t.oid = refobjid AND t.relkind NOT IN ('i', 'I', 'c') JOIN pg_roles o ON o.oid = t.relowner
     WHERE v.relowner IN (TABLE former) AND NOT has_table_privilege(v.relowner, t.oid, 'SELECT')
    UNION
    SELECT relnamespace::regnamespace::text,
           format('GRANT USAGE ON SCHEMA %s TO %s', relnamespace::regnamespace, relowner::regrole)
      FROM pg_class WHERE relowner IN (TABLE former) AND relhastriggers
                      AND NOT has_schema_privilege(relowner, relnamespace, 'USAGE')
    UNION
    SELECT oid::regprocedure::text, NULL FROM pg_proc WHERE prosecdef AND proowner IN (TABLE former)
    ORDER BY 1";

const RESTRICTED: &str = "SELECT ARRAY(
    SELECT rolname::text FROM pg_roles r WHERE rolname::text = ANY ($1::text[]) AND NOT rolbypassrls
       AND (rolcanlogin OR r.oid IN (SELECT relowner FROM pg_class))
       AND EXISTS (SELECT FROM pg_class WHERE relrowsecurity
                      AND (relforcerowsecurity OR NOT pg_has_role(r.oid, relowner, 'USAGE'))) ORDER BY 1)";

pub(super) async fn keep_objects_working(
    session: &Session,
    database: &str,
    changes: &mut Changes,
) -> Result<(), SqlError> {
    const WHAT: &str = "grant former superusers what their objects use";
    let former = changes.lost_rights.iter().filter(|(_, lost)| lost.iter().any(|right| right == "SUPERUSER"));
    let former: Vec<_> = former.map(|(role, _)| role.clone()).collect();
    let (mut mended, mut doubtful) = (Vec::<String>::new(), Vec::new());
    for row in &session.rows(WHAT, WEAKENED, &[&former]).await? {
        if let Some(grant) = column::<Option<String>>(WHAT, row, 1)? {
            session.batch(WHAT, &grant).await?;
            mended.push(column(WHAT, row, 0)?);
        } else {
            doubtful.push(column(WHAT, row, 0)?);
        }
    }
    mended.dedup();
    let restricted: Vec<String> = session.value(WHAT, RESTRICTED, &[&former]).await?;
    changes.note_each(
        database,
        &mended,
        "former superusers were granted what these views, or their foreign keys in these schemas, need",
    );
    changes.note_each(
        database,
        &doubtful,
        "these ran with a superuser's rights, and fail unless their owners are granted what they use",
    );
    changes.note_each(
        database,
        &restricted,
        "row security hides rows from these former superusers and their views, unless they get BYPASSRLS",
    );
    Ok(())
}
