//! Tests how a restored database is verified: which role runs the SQL checks, which results pass, and what
//! `amcheck` finds.

use std::sync::Arc;

use postgres::settings::GateState;
use postgres::verification::amcheck::{check_database, list_databases};
use postgres::verification::checks::{CheckError, CheckSession};

use crate::common::{PgLab, PgMember, TIMEOUT, TestQueries, each_major};

/// Starts a server with a closed gate. The application has a table in the schema `shop`, which queries find
/// only through the database's own `search_path`.
async fn restored(lab: &Arc<PgLab>) -> PgMember {
    let mut member = PgMember::new(lab, 1);
    member.settings.hba.gate = GateState::Closed;
    member.settings.hba.checked = Some(("app".to_owned(), "app".to_owned()));
    member.initialize().await;
    member.create_application("app", "x").await;
    let app = member.session_in("app").await;
    let shop = "CREATE SCHEMA shop AUTHORIZATION app; CREATE TABLE shop.orders AS SELECT 1 AS id;
        ALTER TABLE shop.orders OWNER TO app; ALTER DATABASE app SET search_path = shop;
        ALTER ROLE app SET statement_timeout = '100ms'";
    app.sql(shop).await;
    member
}

async fn check(member: &PgMember, sql: &str) -> Result<(), String> {
    let mut session = CheckSession::open(&member.layout, "app", "app", TIMEOUT).await.unwrap();
    let sample = member.backend_progress(session.process());
    let first = session.check(sql, sample).await.map_err(|error| error.to_string());
    if !matches!(&first, Err(why) if why.starts_with("no progress")) {
        session.check("SELECT true", sample).await.expect("the next check is not disturbed");
    }
    first
}

each_major!(a_check_is_one_row_that_begins_with_true, async |lab| {
    let one = restored(&lab).await;
    check(&one, "select count(*) > 0 from orders").await.unwrap();
    check(&one, "SELECT true, 'more' -- a comment").await.unwrap();
    check(&one, "SELECT pg_sleep(0.3) IS NOT NULL;").await.unwrap();
    for (sql, why) in [
        ("SELECT count(*) > 1 FROM orders", "it returns false,"),
        ("SELECT NULL::bool", "it returns NULL,"),
        ("SELECT true FROM orders WHERE id = 2", "it returns no row,"),
        (
            "WITH RECURSIVE endless AS (SELECT true UNION ALL TABLE endless) TABLE endless",
            "it returns several rows,",
        ),
        ("SELECT count(*) FROM orders", "it returns no boolean,"),
        ("COMMIT", "it returns no boolean,"),
        ("SELECT true; DROP TABLE orders", "cannot insert multiple commands into a prepared statement"),
        ("SELECT $1::bool", "a check has no parameters such as $1"),
        ("SELECT true FROM missing", "relation \"missing\" does not exist"),
        ("SELECT pg_sleep(600) IS NOT NULL", "no progress for 1.5s"),
    ] {
        let error = check(&one, sql).await.expect_err(sql);
        assert!(error.starts_with(why), "{sql}: {error}");
    }
});

each_major!(a_check_changes_nothing_and_never_becomes_superuser, async |lab| {
    let one = restored(&lab).await;
    for (sql, why) in [
        (
            "WITH gone AS (DELETE FROM orders RETURNING true) SELECT true FROM gone",
            "cannot execute SELECT in a read-only",
        ),
        ("SELECT set_config('role', 'postgres', false) IS NOT NULL", "permission denied to set role"),
        (
            "SELECT set_config('session_authorization', 'postgres', false) IS NOT NULL",
            "permission denied to set session authorization",
        ),
        ("SELECT pg_read_file('PG_VERSION') IS NOT NULL", "permission denied for function pg_read_file"),
    ] {
        let error = check(&one, sql).await.expect_err(sql);
        assert!(error.starts_with(why), "{sql}: {error}");
    }
    check(&one, "SELECT session_user = 'app'").await.unwrap();
    one.sql("ALTER ROLE app SUPERUSER").await;
    let refused = CheckSession::open(&one.layout, "app", "app", TIMEOUT).await.unwrap_err();
    assert!(matches!(refused, CheckError::Superuser(_)), "{refused}");
    let other = CheckSession::open(&one.layout, "postgres", "app", TIMEOUT).await.unwrap_err();
    assert!(matches!(other, CheckError::Connect { .. }), "the gate is closed for everything else: {other}");
});

each_major!(b8_an_index_in_the_wrong_order_is_found_and_no_extension_stays, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    let session = one.session().await;
    let fill =
        "CREATE TABLE public.t (x int PRIMARY KEY); INSERT INTO public.t SELECT generate_series(1, 1000)";
    session.sql(fill).await;
    assert!(list_databases(&session).await.unwrap().iter().any(|name| name.as_ref() == b"postgres"));
    // A database's owner can set these parameters for every session in it. `amcheck` must work despite them.
    let settings = "CREATE ROLE owner; ALTER DATABASE postgres SET role = owner;
        ALTER DATABASE postgres SET idle_in_transaction_session_timeout = 1";
    session.sql(settings).await;
    let check = async || check_database(&one.layout, b"postgres", &[]).await;
    check().await.unwrap();
    let installed = "SELECT count(*) FROM pg_extension WHERE extname = 'amcheck'";
    assert_eq!(session.get::<i64>(installed).await, 0);
    // Mark the index as descending, so that its entries are out of order, as after a change of collation.
    let damage = "UPDATE pg_index SET indoption = '3' WHERE indrelid = 'public.t'::regclass";
    session.sql(damage).await;
    let error = format!("{:?}", check().await.unwrap_err());
    assert!(error.contains("t_pkey"), "{error}");
});

each_major!(a_lock_hides_a_relation_only_in_its_own_database, async |lab| {
    let one = PgMember::primary(&lab, 1).await;
    one.sql("CREATE DATABASE shop").await;
    let damaged = "CREATE TABLE public.t (x int PRIMARY KEY); INSERT INTO public.t VALUES (1), (2);
        UPDATE pg_index SET indoption = '3' WHERE indrelid = 'public.t'::regclass";
    one.session_in("shop").await.sql(damaged).await;
    // The copy's relations have the same OIDs as those of its template.
    one.sql("CREATE DATABASE copy TEMPLATE shop").await;
    let locker = one.session_in("copy").await;
    locker.sql("BEGIN; LOCK public.t").await;
    let check = async |database: &str| check_database(&one.layout, database.as_ref(), &[]).await;
    check("copy").await.unwrap();
    let error = format!("{:?}", check("shop").await.unwrap_err());
    assert!(error.contains("t_pkey"), "{error}");
});
