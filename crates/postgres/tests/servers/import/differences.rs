//! Tests that the application works in the copy, or that an obstacle or the report says what differs.

use postgres::catalog::roles::ensure_member_group;

use super::fixture::{ImportLab, PASSWORD, message_of};
use crate::common::{PgMember, TestQueries, connect, each_major};

const PROVIDED: &str = "
    SET search_path = public;
    CREATE SCHEMA provider CREATE TABLE state ();
    CREATE FUNCTION provider.watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
    CREATE EVENT TRIGGER watch ON ddl_command_end EXECUTE FUNCTION provider.watch();
    COMMENT ON EVENT TRIGGER watch IS 'theirs'";

each_major!(long_an_event_trigger_stays_behind_with_its_schema, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.source.session_in("shop").await.sql(PROVIDED).await;
    lab.plan.exclude_schemas = vec!["provider".into()];
    let changes = lab.import().await.unwrap().catalog;
    assert!(matches!(&changes.notes[..], [only] if only.contains("event trigger watch")), "{changes:?}");
    assert!(changes.disabled_event_triggers.is_empty());
});

each_major!(long_the_report_names_other_settings_and_missing_objects, async |lab| {
    let lab = ImportLab::new(&lab).await;
    lab.source.override_setting("gin_fuzzy_search_limit = 77\ndefault_text_search_config = 'no.such'").await;
    let objects = "CREATE TABLE t (); CREATE PUBLICATION feed FOR TABLE t;
        CREATE UNLOGGED TABLE cache (); CREATE EXTENSION citext VERSION '1.4'";
    lab.application().await.sql(objects).await;
    let notes = lab.import().await.unwrap().catalog.notes.join("\n");
    let left =
        r#"has the source's values: "default_text_search_config: no.such", "gin_fuzzy_search_limit: 77""#;
    for part in [left, "publication feed", "extension citext: version 1.4", "SET UNLOGGED"] {
        assert!(notes.contains(part), "{part}: {notes}");
    }
});

each_major!(the_copy_answers_as_its_source_and_a_standby_has_all_rows, async |lab| {
    const PARAMETERS: &str = "timezone = 'Asia/Tokyo'\ndatestyle = 'ISO, DMY'\nintervalstyle = iso_8601
        default_text_search_config = german\nsearch_path = '\"it''s\", public'";
    const UNLOGGED: &str = "
        CREATE UNLOGGED TABLE a (id serial PRIMARY KEY, b int); CREATE UNLOGGED TABLE b (id int PRIMARY KEY REFERENCES a);
        ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b; INSERT INTO a DEFAULT VALUES; INSERT INTO b VALUES (1);
        CREATE UNLOGGED SEQUENCE tickets START 7";
    const ANSWERS: &str =
        "SELECT concat_ws(' ', to_timestamp(0)::timestamp, '01/02/2003'::date, interval '1 day',
        to_tsvector('Katzen'), current_setting('search_path'))";
    let mut lab = ImportLab::new(&lab).await;
    lab.source.override_setting(PARAMETERS).await;
    lab.application().await.sql(UNLOGGED).await;
    lab.import().await.unwrap();
    lab.target.create_application("shop", PASSWORD).await;
    ensure_member_group(&lab.target.session().await).await.unwrap();

    let standby = PgMember::standby_of(&mut lab.target, 20).await;
    let mut answers = Vec::new();
    for member in [&lab.source, &standby] {
        let client = connect(member.tcp_config("shop").dbname("shop").password(PASSWORD)).await.unwrap();
        answers.push(client.query_one(ANSWERS, &[]).await.unwrap().get::<_, String>(0));
    }
    let rows = "SELECT a.id + b.id + last_value FROM public.a, public.b, public.tickets";
    let rows = standby.session_in("shop").await.value::<i64>("read the rows", rows, &[]).await;
    assert_eq!((&answers[1], rows.ok()), (&answers[0], Some(9)));
});

each_major!(long_the_owner_keeps_its_trusted_extension, async |lab| {
    let lab = ImportLab::new(&lab).await;
    lab.application().await.sql("CREATE SCHEMA ext; CREATE EXTENSION hstore SCHEMA ext").await;
    let by_provider = "ALTER ROLE shop SUPERUSER; SET ROLE shop; CREATE EXTENSION sslinfo SCHEMA public;
                       RESET ROLE; ALTER ROLE shop NOSUPERUSER";
    lab.source.session_in("shop").await.sql(by_provider).await;
    let notes = lab.import().await.unwrap().catalog.notes.join("\n");
    let copy = lab.target.session_in("shop").await;
    assert!(copy.get::<bool>("SELECT 10 = ALL (SELECT proowner FROM pg_proc)").await);
    copy.sql("SET ROLE shop; ALTER EXTENSION hstore UPDATE; DROP EXTENSION hstore").await;
    assert!(notes.contains("sslinfo") && !notes.contains("hstore"), "{notes}");
});

each_major!(long_the_former_owner_reads_the_views_of_an_extension, async |lab| {
    let lab = ImportLab::new(&lab).await;
    let owned = "CREATE EXTENSION pg_buffercache SCHEMA public; CREATE TABLE public.config ();
                 ALTER TABLE public.config OWNER TO shop; ALTER EXTENSION pg_buffercache ADD TABLE public.config";
    lab.source.session_in("shop").await.sql(owned).await;
    lab.import().await.unwrap();
    let reads = "SELECT has_table_privilege('shop', 'public.pg_buffercache', 'SELECT')";
    assert!(lab.target.session_in("shop").await.get::<bool>(reads).await);
});

each_major!(long_views_are_filled_with_statistics, async |lab| {
    let lab = ImportLab::new(&lab).await;
    let views = "CREATE TABLE t AS SELECT 1 AS id;
        CREATE MATERIALIZED VIEW z AS SELECT count(*) AS n FROM pg_stats WHERE tablename = 't';
        CREATE MATERIALIZED VIEW a AS SELECT n + (SELECT count(*) FROM pg_stats WHERE tablename = 'z') FROM z";
    lab.application().await.sql(views).await;
    lab.import().await.unwrap();
    assert_eq!(lab.target.session_in("shop").await.get::<i64>("TABLE public.a").await, 2);
});

each_major!(long_rows_may_need_the_search_path, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.plan.trust_roles = vec!["shop".into()];
    let generated = "CREATE SCHEMA shop; CREATE EXTENSION unaccent SCHEMA shop; SET search_path = public, shop;
        CREATE FUNCTION fold(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN unaccent($1); END';
        CREATE TABLE towns (name text, key text GENERATED ALWAYS AS (fold(name)) STORED);
        INSERT INTO towns VALUES ('Köln')";
    lab.application().await.sql(generated).await;
    lab.import().await.unwrap();
    let copy = lab.target.session_in("shop").await;
    assert_eq!(copy.get::<String>("SELECT key FROM public.towns").await, "Koln");
    assert!(copy.get::<bool>("SELECT proconfig IS NULL FROM pg_proc WHERE proname = 'fold'").await);
});

each_major!(long_a_table_that_was_added_to_an_extension_is_not_lost, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let queue = "CREATE EXTENSION tcn; CREATE TABLE queue AS SELECT 1; ALTER EXTENSION tcn ADD TABLE queue";
    lab.application().await.sql(queue).await;
    let error = lab.import().await.unwrap_err();
    assert!(!error.is_in_copy());
    lab.application().await.sql(message_of(&error).split('`').nth(1).unwrap()).await;
    lab.renew_target().await;
    lab.import().await.unwrap();
    assert_eq!(lab.target.session_in("shop").await.get::<i32>("TABLE public.queue").await, 1);
});

each_major!(a_missing_row_fails_the_import, async |lab| {
    let lab = ImportLab::new(&lab).await;
    lab.application().await.sql("CREATE TABLE t AS SELECT generate_series(1, 3) AS id").await;
    let mut import = lab.begin();
    import.run_past("list the tables to analyse").await;
    lab.target.session_in("shop").await.sql("DELETE FROM public.t WHERE id = 2").await;
    assert!(message_of(&import.finish().await.unwrap_err()).contains("public.t has 2 rows instead of 3"));
});

// The test images lack PostGIS, so the test creates the extension's table in both copies.
each_major!(long_reference_systems_arrive_before_the_tables, async |lab| {
    const TABLE: &str = "CREATE TABLE public.spatial_ref_sys (srid int PRIMARY KEY)";
    const ROWS: &str = "SELECT count(*) FROM public.spatial_ref_sys";
    let lab = ImportLab::new(&lab).await;
    let own = "CREATE EXTENSION tcn; ALTER EXTENSION tcn ADD TABLE spatial_ref_sys;
        INSERT INTO spatial_ref_sys VALUES (990001); RESET ROLE;
        UPDATE pg_extension SET extconfig = ARRAY['spatial_ref_sys'::regclass], extcondition = ARRAY['']
         WHERE extname = 'tcn'";
    lab.application().await.sql(&format!("{TABLE}; {own}")).await;
    let mut import = lab.begin();
    for _ in 0..2 {
        import.run_past("create a database like the source's").await;
        lab.target.session_in("shop").await.sql(TABLE).await;
        import.run_past("look for provided functions").await;
        assert_eq!(lab.target.session_in("shop").await.get::<i64>(ROWS).await, 1);
    }
    import.finish().await.unwrap();
});

// The test plays the extension's script, which fills `filtered` and `undumped` with its standard rows.
each_major!(long_the_report_names_tables_whose_rows_come_from_an_extension, async |lab| {
    const SCRIPT: &str = "
        CREATE TABLE public.filtered AS SELECT 1 AS id; CREATE TABLE public.undumped AS SELECT 1 AS id;
        CREATE TABLE public.whole (id int); CREATE TABLE public.empty (id int)";
    const ON_SOURCE: &str = "
        CREATE EXTENSION tcn; ALTER EXTENSION tcn ADD TABLE filtered; ALTER EXTENSION tcn ADD TABLE undumped;
        ALTER EXTENSION tcn ADD TABLE whole; ALTER EXTENSION tcn ADD TABLE empty;
        UPDATE filtered SET id = 2; INSERT INTO whole VALUES (1); RESET ROLE;
        UPDATE pg_extension SET extconfig = ARRAY['whole'::regclass, 'filtered'],
               extcondition = ARRAY['', 'WHERE id > 100'] WHERE extname = 'tcn'";
    let lab = ImportLab::new(&lab).await;
    lab.application().await.sql(&format!("{SCRIPT}; {ON_SOURCE}")).await;
    let mut import = lab.begin();
    for _ in 0..2 {
        import.run_past("create a database like the source's").await;
        lab.target.session_in("shop").await.sql(SCRIPT).await;
    }
    let notes = import.finish().await.unwrap().catalog.notes.join("\n");
    assert_eq!(lab.target.session_in("shop").await.get::<i32>("TABLE public.filtered").await, 1);
    assert!(notes.contains("public.filtered") && notes.contains("public.undumped"), "{notes}");
    assert!(!notes.contains("public.whole") && !notes.contains("public.empty"), "{notes}");
});
