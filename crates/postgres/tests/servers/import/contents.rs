//! Tests that everything arrives exactly once, and that the source is only read.

use import::{ImportStep, ImportedDatabase, SourceChanges};
use postgres::Major;
use postgres::server::quoting::quote_identifier;

use super::fixture::ImportLab;
use crate::common::{TestQueries, each_major};

const SUMMARY: &str = "
    SELECT concat_ws(' ', (SELECT array_agg(t ORDER BY id) FROM public.t), (TABLE public.unlogged), (TABLE public.zoned),
        (TABLE public.shares), (SELECT last_value FROM public.t_id_seq), (SELECT count(*) FROM public.hashed),
        (SELECT sum(id) FROM public.parted), lo_get(4711), obj_description(4711, 'pg_largeobject'),
        (SELECT ARRAY(SELECT unnest(lomacl)::text ORDER BY 1) FROM pg_largeobject_metadata),
        (SELECT count(*) FROM pg_index WHERE indexrelid >= 16384 AND indisvalid),
        (SELECT sum(id) FROM public.configured), has_function_privilege('shop', 'pg_stat_reset()', 'EXECUTE'),
        has_function_privilege('shop', 'public.triggered_change_notification()', 'EXECUTE'),
        (SELECT obj_description(oid, 'pg_event_trigger') FROM pg_event_trigger))";

each_major!(everything_arrives_once_and_nothing_is_written, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    lab.source.override_setting("autovacuum = off").await;
    // PostgreSQL 19 refuses a line break in the name of a database.
    let odd = if lab.source.lab.binaries.major() < Major(19) { "-host=x '\"\\\n" } else { "-host=x '\"\\" };
    let create = "OWNER shop TEMPLATE template0 LOCALE 'C' ENCODING";
    lab.source.sql(&format!("CREATE DATABASE {} {create} LATIN1", quote_identifier(odd).unwrap())).await;
    lab.source.sql(&format!("CREATE DATABASE bytes {create} SQL_ASCII")).await;
    let not_utf8 =
        r"SET ROLE shop; DO $$BEGIN EXECUTE E'CREATE TABLE public.\xE9 AS SELECT ''\xE9'' a'; END$$;";
    lab.source.session_in("bytes").await.sql(not_utf8).await;
    let source = lab.source.session_in(odd).await;
    source.sql(include_str!("contents.sql")).await;
    for setting in ["timezone = 'Asia/Tokyo'", "shop.edition = 'a=b'"] {
        lab.source.sql(&format!("ALTER DATABASE {} SET {setting}", quote_identifier(odd).unwrap())).await;
    }
    let mut timeouts =
        vec!["statement_timeout", "idle_in_transaction_session_timeout", "idle_session_timeout"];
    timeouts.extend((lab.source.lab.binaries.major() >= Major(17)).then_some("transaction_timeout"));
    for timeout in timeouts {
        lab.source.sql(&format!("ALTER ROLE shop SET {timeout} = 1")).await;
    }
    let database =
        |source: &str, target: &str| ImportedDatabase { source: source.into(), target: target.into() };
    lab.plan.databases = vec![database(odd, "shop"), database("bytes", "bytes")];
    lab.plan.exclude_schemas = vec!["p*".into()];
    if lab.source.lab.binaries.major() >= Major(17) {
        lab.source.session_in("bytes").await.sql("CREATE EXTENSION lo SCHEMA public").await;
        lab.plan.exclude_extensions = vec!["lo".into()];
    }
    // This session publishes its count of the second write only during the import.
    source.sql("UPDATE t SET price = price").await;
    source.sql("UPDATE t SET price = price").await;
    let transactions = "SELECT pg_current_snapshot()::text";
    let before: String = lab.source.session().await.get(transactions).await;

    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    source.sql("SELECT pg_stat_force_next_flush()").await;
    import.run_past("look for provided functions").await;
    lab.target.session_in("shop").await.sql("CREATE TABLE public.configured AS SELECT 1 AS id").await;
    let report = import.finish().await.unwrap();

    assert_eq!(source.get::<String>(transactions).await, before);
    assert_eq!(report.source_changes, SourceChanges::Unchanged);
    assert_eq!(report.skipped_grants, ["shop.public.removed(integer)"]);
    let target = lab.target.session_in("shop").await;
    assert_eq!(target.get::<String>(SUMMARY).await, source.get::<String>(SUMMARY).await);
    assert!(target.get::<bool>(r#"SELECT to_regnamespace('"p*"') IS NULL"#).await);
    assert!(target.get::<bool>("SELECT count(*) = 2 FROM pg_stats WHERE tablename = 'parted'").await);
    let bytes = lab.target.session_in("bytes").await;
    assert!(bytes.get::<bool>(r"SELECT reltuples = 1 FROM pg_class WHERE relname = E'\xE9'").await);
    assert!(bytes.get::<bool>("SELECT count(*) = 1 FROM pg_extension").await);
    assert!(!lab.target.layout.import_work().exists());
    lab.wait_until_source_is_left().await;

    let amounts = report.amounts;
    assert!(amounts.bytes == amounts.total_bytes && amounts.bytes > 64 << 20, "{amounts:?}");
    assert_eq!((amounts.tables, amounts.total_tables), (9, 9));
    let progress = lab.progress.lock().unwrap();
    assert!(progress.is_sorted_by_key(|it| it.amounts.map(|amounts| amounts.bytes)));
    assert_eq!(progress.last().unwrap().step, ImportStep::Finish);
});
