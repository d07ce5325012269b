//! Tests that the check of a source names all obstacles at once, and that its remedies work as they are printed.

use import::survey::{Obstacle, Obstacles, survey_source};
use import::{ImportFailure, ImportedDatabase};

use super::fixture::ImportLab;
use crate::common::{ShutdownMode, TestQueries, each_major};

async fn find_obstacles(lab: &ImportLab) -> Vec<Obstacle> {
    match survey_source(&lab.plan, &lab.target.lab.binaries, &lab.target.layout).await {
        Err(ImportFailure::Obstacles(Obstacles(all))) => all,
        other => other.map(|_| Vec::new()).unwrap(),
    }
}

/// Does what each message says between its backticks.
async fn apply_remedies(lab: &mut ImportLab, obstacles: &[Obstacle]) {
    for message in obstacles.iter().map(ToString::to_string) {
        println!("{message}");
        assert!(message.len() < 800 && !message.contains(char::is_control));
        let remedy = message.split('`').nth(1).unwrap();
        if let Some(list) = remedy.strip_prefix("excludeExtensions: ") {
            lab.plan.exclude_extensions.extend(list.trim_matches(['[', ']']).split(", ").map(String::from));
        } else if remedy.contains("ALLOW_CONNECTIONS") {
            lab.source.sql(remedy).await;
        } else {
            lab.source.session_in("shop").await.sql(remedy).await;
        }
    }
}

fn database(source: &str, target: &str) -> ImportedDatabase {
    ImportedDatabase { source: source.into(), target: target.into() }
}

const HINDERED: &str = r#"
    SET search_path = public;
    CREATE SCHEMA U&"a\000A""`\\"; CREATE TABLE U&"a\000A""`\\".t (id serial);
    CREATE TABLE guarded AS SELECT 1 AS x; ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
    SELECT lo_from_bytea(7, 'large');
    CREATE SCHEMA provider; CREATE TABLE provider.unreadable (); CREATE EXTENSION tcn SCHEMA provider;
    CREATE EXTENSION lo; UPDATE pg_extension SET extname = 'proprietary' WHERE extname = 'lo';
    ALTER ROLE shop CONNECTION LIMIT 3;
    REVOKE CONNECT ON DATABASE postgres FROM PUBLIC"#;

each_major!(the_printed_remedies_remove_all_obstacles, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.source.session_in("shop").await.sql(HINDERED).await;
    lab.source.sql("CREATE DATABASE closed ALLOW_CONNECTIONS false").await;
    lab.plan.databases.extend([database("postgres", "old"), database("closed", "closed")]);
    lab.plan.exclude_schemas = vec!["provider".into()];
    let obstacles = find_obstacles(&lab).await;
    assert_eq!(obstacles.len(), 8, "{obstacles:#?}");
    apply_remedies(&mut lab, &obstacles).await;
    assert_eq!(find_obstacles(&lab).await, []);
    lab.plan.databases.truncate(1);

    let many_schemas = "DO $$ BEGIN FOR n IN 1..30 LOOP
        EXECUTE format('CREATE SCHEMA s%s CREATE TABLE t ()', n); END LOOP; END $$";
    let administrator =
        "ALTER ROLE shop CREATEROLE; CREATE ROLE team; CREATE SCHEMA AUTHORIZATION team CREATE TABLE t ()";
    for (change, remedy) in [(many_schemas, "`DO $$"), (administrator, r#"`GRANT "team" TO "shop"`"#)] {
        lab.source.session_in("shop").await.sql(change).await;
        let obstacles = find_obstacles(&lab).await;
        assert!(matches!(&obstacles[..], [only] if only.to_string().contains(remedy)), "{obstacles:#?}");
        apply_remedies(&mut lab, &obstacles).await;
    }

    assert_eq!(lab.import().await.unwrap().left_out, ["closed", "postgres"]);
    let copied = "SELECT x || convert_from(lo_get(7), 'UTF8') FROM public.guarded";
    assert_eq!(lab.target.session_in("shop").await.get::<String>(copied).await, "1large");
});

/// Imitates a source with another image.
const FOREIGN: &str = "
    SET search_path = public;
    CREATE EXTENSION lo; UPDATE pg_extension SET extname = 'timescaledb' WHERE extname = 'lo';
    CREATE COLLATION own (LOCALE = 'C'); UPDATE pg_collation SET collctype = 'tt_RU.utf8', collcollate = 'German_Germany.1252' WHERE collname = 'own';
    CREATE COLLATION pg_catalog.wa (LOCALE = 'C'); CREATE UNLOGGED TABLE cache (x text COLLATE wa);
    ALTER TABLE cache OWNER TO shop; UPDATE pg_collation SET collcollate = 'wa_BE.utf8' WHERE collname = 'wa'";

each_major!(long_mistyped_names_and_what_cannot_be_copied_are_obstacles, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let expect = async |lab: &ImportLab, parts: &[&str]| {
        let obstacles = Obstacles(find_obstacles(lab).await);
        let message = obstacles.to_string();
        assert!(
            obstacles.0.len() == parts.len() && parts.iter().all(|part| message.contains(part)),
            "{message}"
        );
    };
    lab.plan.databases = vec![database("shpo", "shpo"), database("postgres", "postgres")];
    expect(&lab, &[r#"no database "shpo", but "postgres", "shop""#, "`{name: postgres, as: shop}`"]).await;

    lab.source.session_in("shop").await.sql(FOREIGN).await;
    lab.source.stop(ShutdownMode::Fast).await;
    lab.source.start_standby(None).await;
    lab.plan.databases = vec![database("shop", "shop")];
    lab.plan.exclude_schemas = vec!["Public".into()];
    lab.plan.exclude_extensions = vec!["timescaledb".into(), "set_usr".into()];
    let parts = [
        r#"excludeSchemas names "Public","#,
        r#"excludeExtensions names "set_usr","#,
        "uses the extension timescaledb",
        "`RUN localedef -i tt_RU -f UTF-8 tt_RU.utf8 && localedef -i wa_BE -f UTF-8 wa_BE.utf8`. Or create",
        r#"unlogged tables "public.cache""#,
    ];
    expect(&lab, &parts).await;
});
