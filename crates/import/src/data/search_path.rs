//! Lends the source's search path to the functions of generated columns and constraints. `pg_restore` has none, so
//! an unqualified name in such a function would fail with the first row.

use crate::ImportFailure;
use crate::foreign::ServerSetting;
use crate::target::TargetDatabase;

const WHAT: &str = "lend the search path to functions";
const CHOOSE: &str =
    "SELECT set_config('matriarch.path', $1, false), set_config('matriarch.functions', ARRAY(
    SELECT DISTINCT p.oid FROM pg_proc p JOIN pg_depend ON refclassid = p.tableoid AND refobjid = p.oid
     WHERE classid IN ('pg_attrdef'::regclass, 'pg_constraint'::regclass, 'pg_class'::regclass)
       AND NOT EXISTS (SELECT FROM pg_options_to_table(proconfig) WHERE option_name = 'search_path')
       AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
    )::text, false)";
/// The statements are complete before the path changes. `$user` would mean the role that restores.
const LEND: &str = r#"DO $$BEGIN EXECUTE (
    SELECT coalesce(string_agg(format(
               'SELECT pg_catalog.set_config(''search_path'', %L, true); ALTER FUNCTION %s SET search_path FROM CURRENT',
               replace(current_setting('matriarch.path'), '"$user"', proowner::regrole::text), oid::regprocedure), ';'), '')
      FROM pg_proc WHERE oid = ANY (current_setting('matriarch.functions')::oid[])); END$$"#;
const TAKE_BACK: &str = "DO $$DECLARE f regprocedure; BEGIN
    FOREACH f IN ARRAY current_setting('matriarch.functions')::regprocedure[] LOOP
        EXECUTE format('ALTER FUNCTION %s RESET search_path', f); END LOOP; END$$";

pub(super) async fn lend_during(
    settings: &[ServerSetting],
    target: TargetDatabase<'_>,
    work: impl Future<Output = Result<(), ImportFailure>>,
) -> Result<(), ImportFailure> {
    let Some(path) = settings.iter().find(|it| it.name == "search_path") else { return work.await };
    let session = target.session().await?;
    session.rows(WHAT, CHOOSE, &[&path.value]).await?;
    session.batch(WHAT, LEND).await?;
    work.await?;
    Ok(session.batch(WHAT, TAKE_BACK).await?)
}
