//! Tests that the operator's sessions work whatever users have set for theirs.

use std::time::Duration;

use ha::Names;
use postgres::Major;
use postgres::catalog::collations::CollationSurvey;
use postgres::catalog::modules::find_unloadable;
use postgres::catalog::roles::ensure_monitor_role;
use postgres::replication::standby_names::apply_standby_names;
use postgres::server::statistics::user_query::{Target, UserQuery};
use postgres::verification::amcheck::{check_database, list_databases};
use tokio_postgres::error::SqlState;

use crate::common::{INSERT, PgMember, TIMEOUT, TestQueries, any_of, connect, each_major};

const LOGIN_TRIGGER: &str = "
    CREATE FUNCTION public.note() RETURNS event_trigger LANGUAGE plpgsql SECURITY DEFINER
        AS 'BEGIN INSERT INTO public.t VALUES (0); END';
    CREATE EVENT TRIGGER note ON login EXECUTE FUNCTION public.note()";

each_major!(a_full_server_gets_its_standby_names, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    one.set_names(Names::Alone).await;
    one.make_table().await;
    let session = one.session().await;
    let mut held = Vec::new();
    let refusal = loop {
        match connect(&one.client_config()).await {
            Ok(client) => held.push(client),
            Err(error) => break error,
        }
    };
    assert_eq!(refusal.code(), Some(&SqlState::TOO_MANY_CONNECTIONS));
    one.settings.protocol.names = any_of(&[&two]);
    apply_standby_names(&one.layout, &session, &one.settings, &Names::Alone, TIMEOUT).await.unwrap();
    tokio::time::timeout(TIMEOUT, held[0].execute(INSERT, &[])).await.expect("acknowledged").unwrap();
});

each_major!(standby_names_stay_if_the_probe_cannot_log_in, async |lab| {
    let mut one = PgMember::primary(&lab, 1).await;
    one.set_names(Names::Alone).await;
    one.make_table().await;
    let client = one.client().await;
    let session = one.session().await;
    session.sql("ALTER ROLE postgres NOLOGIN").await;
    one.settings.protocol.names = Names::Placeholder;
    apply_standby_names(&one.layout, &session, &one.settings, &Names::Alone, TIMEOUT).await.unwrap_err();
    // The checkpointer would need a moment to make commits wait.
    tokio::time::sleep(Duration::from_millis(300)).await;
    tokio::time::timeout(TIMEOUT, client.execute(INSERT, &[])).await.expect("acknowledged").unwrap();
});

each_major!(login_triggers_and_serializable_reach_neither_probes_nor_metrics, async |lab| {
    let (mut one, two) = PgMember::pair(&lab).await;
    one.set_names(Names::Alone).await;
    one.make_table().await;
    ensure_monitor_role(&one.session().await).await.unwrap();
    one.sql("ALTER DATABASE postgres SET default_transaction_isolation = serializable").await;
    if lab.binaries.major() >= Major(17) {
        one.sql(LOGIN_TRIGGER).await;
    }
    one.set_names(any_of(&[&two])).await;
    two.wait_replayed(one.flushed().await).await;
    let query =
        UserQuery { sql: "SELECT 1".into(), predicate: None, labels: Vec::new(), metrics: Vec::new() };
    let targets = [Target { database: "postgres".to_owned(), is_optional: false }];
    query.run(&two.layout, &targets, drop).await.unwrap();
    assert_eq!(one.count("t").await, 0);
    let jit: String = one.session().await.value("read jit", "SHOW jit", &[]).await.unwrap();
    assert_eq!(jit, "off");
});

each_major!(odd_databases_are_surveyed_and_verified, async |lab| {
    const CONTENTS: &str = r#"
        DO $$ BEGIN
            EXECUTE format('CREATE TABLE public.%I (name text PRIMARY KEY)', E'caf\xe9');
            EXECUTE format('ALTER DATABASE renamed RENAME TO %I', E'caf\xe9');
        END $$;
        CREATE FUNCTION public.audit() RETURNS event_trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO "Unqualified" DEFAULT VALUES; END';
        CREATE EVENT TRIGGER audit ON ddl_command_start EXECUTE FUNCTION public.audit();
        ALTER EVENT TRIGGER audit ENABLE ALWAYS;
        ALTER DATABASE bytes SET session_preload_libraries = missing;
        UPDATE pg_database SET datcollversion = '1' WHERE datname = 'bytes'"#;
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE bytes TEMPLATE template0 LOCALE 'C' ENCODING SQL_ASCII").await;
    one.sql("CREATE DATABASE renamed").await;
    one.session_in("bytes").await.sql(CONTENTS).await;
    let has_mule = lab.binaries.major() < Major(19);
    if has_mule {
        one.sql("CREATE DATABASE mule TEMPLATE template0 LOCALE 'C' ENCODING MULE_INTERNAL").await;
    }

    let survey = CollationSurvey::read(&one.layout).await.unwrap();
    assert!(survey.unread.is_none(), "{survey:?}");
    let indexes = survey.change_from_catalog().unwrap().indexes;
    assert!(indexes.contains(r#"bytes.public."caf\xe9_pkey""#), "{indexes:?}");
    assert!(find_unloadable(&one.layout).await.unwrap().is_empty());
    for database in list_databases(&one.session().await).await.unwrap() {
        check_database(&one.layout, database.as_ref(), &[]).await.unwrap();
    }
    let is_enabled = "SELECT evtenabled = 'A' FROM pg_event_trigger";
    assert!(one.session_in("bytes").await.get::<bool>(is_enabled).await);
    if has_mule {
        one.session_in("mule").await.sql("CREATE SCHEMA managed").await;
    }
});

each_major!(long_one_table_name_leaves_no_other_database_unanalysed, async |lab| {
    const IN_LATIN_1: &str = r"DO $$ BEGIN EXECUTE format('CREATE TABLE public.%I ()', E'caf\xe9'); END $$";
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE bytes TEMPLATE template0 LOCALE 'C' ENCODING SQL_ASCII").await;
    one.session_in("bytes").await.sql(IN_LATIN_1).await;
    one.sql("CREATE TABLE public.filled AS SELECT 1 AS x").await;
    let finished = postgres::upgrade::finish(&one.layout, 2).await.unwrap();
    assert_eq!(finished.unanalysed, ["bytes.* (a name is not UTF-8)"]);
    let is_analysed = "SELECT EXISTS (SELECT FROM pg_stats WHERE tablename = 'filled')";
    assert!(one.session().await.get::<bool>(is_analysed).await);
});
