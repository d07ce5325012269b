//! Tests imports from a source whose applications have not stopped.

use std::time::{Duration, Instant};

use import::{ImportFailure, SourceChanges};

use super::fixture::{ImportLab, message_of};
use crate::common::{PgMember, TestQueries, each_major};

const TABLE: &str = "CREATE TABLE t AS SELECT 1 AS id";
const ROWS: &str = "SELECT count(*) FROM public.t";

each_major!(the_import_gives_way_to_a_blocked_session, async |lab| {
    let lab = ImportLab::new(&lab).await;
    let application = lab.application().await;
    application.sql(&format!("{TABLE}; CREATE TABLE earlier AS TABLE t")).await;
    let (import, _obstacle) = lab.stuck_in_rows().await;
    let started = Instant::now();
    let (ended, ()) = tokio::join!(import.finish(), application.sql("TRUNCATE t"));
    let error = ended.unwrap_err();
    assert!(matches!(error.cause, ImportFailure::Blocking { .. }), "{error:?}");
    assert!(error.is_in_copy() && message_of(&error).contains("public.t"));
    assert!(started.elapsed() > Duration::from_secs(9));
    lab.wait_until_source_is_left().await;
    let amounts = lab.progress.lock().unwrap().last().unwrap().amounts.unwrap();
    assert_eq!((amounts.tables, amounts.total_tables, amounts.bytes * 2), (1, 2, amounts.total_bytes));
});

each_major!(long_tables_that_change_around_the_snapshot_lose_no_rows, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let application = lab.application().await;
    application.sql(TABLE).await;

    // The rewrite commits after the import's first attempt to lock the table.
    let mut import = lab.begin();
    import.run_past("drop the trial copy").await;
    application.sql("BEGIN; ALTER TABLE t ALTER id TYPE bigint").await;
    let (ended, ()) = tokio::join!(import.finish(), async {
        lab.source.wait_for_log("could not obtain lock").await;
        application.sql("COMMIT").await;
    });
    ended.unwrap();
    assert_eq!(lab.target.session_in("shop").await.get::<i64>(ROWS).await, 1);

    let swap = "ALTER SCHEMA public RENAME TO old; CREATE SCHEMA public CREATE TABLE t (id int) CREATE TABLE late ()";
    for (step, change, table) in [
        ("list the import's locks", "CREATE TABLE late ()", "public.late"),
        ("export a snapshot", swap, "public.t"),
    ] {
        lab.renew_target().await;
        let mut import = lab.begin();
        import.run_past(step).await;
        application.sql(change).await;
        let error = import.finish().await.unwrap_err();
        assert!(matches!(&error.cause, ImportFailure::TableNotLocked(name) if name == table), "{error:?}");
    }
});

each_major!(long_later_writes_are_reported_or_unknown_on_a_standby, async |lab| {
    let mut lab = ImportLab::new(&lab).await;
    let others = "CREATE TABLE emptied AS TABLE t; CREATE TABLE dropped (); CREATE TABLE quiet AS TABLE t";
    lab.application().await.sql(&format!("{TABLE}; {others}")).await;
    let mut import = lab.begin();
    import.run_past("export a snapshot").await;
    lab.application().await.sql("INSERT INTO t VALUES (2)").await;
    import.run_past("list the tables to analyse").await;
    lab.application().await.sql("TRUNCATE emptied; DROP TABLE dropped; CREATE TABLE added ()").await;
    // This session publishes its count only when it ends.
    let late = lab.application().await;
    late.sql("SELECT lo_create(0); COMMIT; BEGIN").await;
    import.run_past("look for active sessions").await;
    drop(late);
    let changed =
        ["pg_catalog.pg_largeobject", "public.added", "public.dropped", "public.emptied", "public.t"];
    let changed = SourceChanges::Changed(changed.map(|table| format!("shop.{table}")).into());
    assert_eq!(import.finish().await.unwrap().source_changes, changed);
    assert_eq!(lab.target.session_in("shop").await.get::<i64>(ROWS).await, 1);

    let standby = PgMember::standby_of(&mut lab.source, 2).await;
    lab.plan.source.port = standby.layout.port();
    lab.renew_target().await;
    assert!(matches!(lab.import().await.unwrap().source_changes, SourceChanges::Unknown(_)));
    assert_eq!(lab.target.session_in("shop").await.get::<i64>(ROWS).await, 2);
});
