//! Tests that an import runs no code of the source's ordinary roles as superuser, unless they are trusted.

use import::survey::{Obstacle, survey_source};
use import::{ImportFailure, ImportStep};

use super::fixture::{ImportLab, message_of};
use crate::common::{TestQueries, each_major};

/// A restore calls nothing of this that an ordinary role has written.
const HARMLESS: &str = "
    CREATE EXTENSION citext; CREATE TYPE span AS RANGE (SUBTYPE = float8);
    CREATE DOMAIN mail AS citext CHECK (VALUE ~ '@');
    CREATE TABLE t (id serial, mail mail, at timestamptz CHECK (at <= now() AND at > '2000-01-01'::date));
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
    CREATE TRIGGER touch BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION touch();
    CREATE SCHEMA left_out; CREATE FUNCTION left_out.one() RETURNS int IMMUTABLE RETURN 1";

const FOLDED: &str = "CREATE FUNCTION folded() RETURNS int IMMUTABLE RETURN 1";

const CALLED: &str = "
    CREATE FUNCTION checked() RETURNS bool RETURN true; ALTER TABLE t ADD CHECK (checked());
    CREATE TABLE queried (id int CHECK (query_to_xml('SELECT 1', true, true, '') IS NOT NULL));
    CREATE DOMAIN read AS int CHECK (table_to_xml('t', true, true, '') IS NOT NULL);
    CREATE TYPE color AS ENUM (); CREATE FUNCTION converted(color) RETURNS json RETURN '1'::json;
    CREATE CAST (color AS json) WITH FUNCTION converted(color)";

each_major!(code_of_an_ordinary_role_is_an_obstacle_until_it_is_trusted, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let application = lab.application().await;
    let survey = async |lab: &ImportLab| {
        survey_source(&lab.plan, &lab.target.lab.binaries, &lab.target.layout).await.map(drop)
    };
    application.sql(HARMLESS).await;
    lab.plan.exclude_schemas = vec!["left_out".into()];
    survey(&lab).await.unwrap();

    application.sql(&format!("{FOLDED}; {CALLED}")).await;
    let Err(ImportFailure::Obstacles(obstacles)) = survey(&lab).await else { panic!("the code passes") };
    let message = obstacles.0.iter().map(Obstacle::to_string).collect::<String>();
    for part in ["`trustRoles: [shop]`", "folded()", "checked()", "queried", "public.read", "converted("] {
        assert!(message.contains(part), "{part}: {message}");
    }
    lab.plan.trust_roles = vec!["shop".into()];
    lab.import().await.unwrap();
});

each_major!(long_code_that_is_added_after_the_check_is_not_restored, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let application = lab.application().await;
    for (step, fails_in) in
        [("rename the superuser", ImportStep::Check), ("drop the trial copy", ImportStep::Schema)]
    {
        let mut import = lab.begin();
        import.run_past(step).await;
        application.sql(FOLDED).await;
        let error = import.finish().await.unwrap_err();
        assert!(error.step == fails_in && message_of(&error).contains("trustRoles"), "{error:?}");
        let is_absent = "SELECT to_regproc('public.folded') IS NULL";
        assert!(lab.target.session_in("shop").await.get::<bool>(is_absent).await);
        application.sql("DROP FUNCTION folded").await;
        lab.renew_target().await;
    }
});
