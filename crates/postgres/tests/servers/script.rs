//! Tests users' SQL scripts: which statements work, how errors are reported, and that no script text leaks.

use std::sync::Arc;
use std::time::Duration;

use postgres::catalog::script::{Contents, RunError, Script, ScriptSession};
use rustix::process::Signal;

use crate::common::{
    PATIENCE, PgLab, PgMember, TIMEOUT, TestQueries, each_major, send_signal, user_parameters,
};

const SCRIPT: &str = r#"
-- As superuser; one transaction for each statement, or CREATE DATABASE would fail.
CREATE EXTENSION pg_trgm;
CREATE ROLE reader LOGIN PASSWORD 'it''s; a secret';
ALTER DATABASE app SET work_mem = '5MB';
CREATE DATABASE second OWNER app;
CREATE TABLE of_superuser (x int);
SET ROLE app;
CREATE SCHEMA shop;
CREATE TABLE shop.items (id int PRIMARY KEY, name text NOT NULL);
BEGIN;
INSERT INTO shop.items VALUES (1, 'a;b'), (2, E'it\'s; c');
COMMIT;
DO $do$
BEGIN
  INSERT INTO shop.items VALUES (3, $$d;$$);
END
$do$;
CREATE FUNCTION shop.how_many() RETURNS bigint BEGIN ATOMIC SELECT 1; SELECT count(*) FROM shop.items; END;
CREATE RULE two AS ON DELETE TO shop.items DO ALSO (SELECT 1; SELECT 2);
RESET ROLE;
COPY shop.items FROM PROGRAM 'printf "4\te\n"';
"#;

async fn with_application(mut member: PgMember) -> PgMember {
    member.initialize().await;
    member.create_application("app", "x").await;
    member
}

async fn run_script(member: &PgMember, text: &str) -> Result<(), String> {
    run_script_as(member, text, Contents::Public).await
}

async fn run_script_as(member: &PgMember, text: &str, contents: Contents) -> Result<(), String> {
    let script = Script::parse(text, contents).unwrap();
    let session = ScriptSession::open(&member.layout, "app", TIMEOUT).await.unwrap();
    let sample = member.backend_progress(session.process());
    session.run(&script, sample).await.map_err(|error| error.to_string())
}

each_major!(a_script_makes_what_users_expect_and_each_role_owns_what_it_makes, async |lab| {
    let one = with_application(PgMember::new(&lab, 1)).await;
    run_script(&one, SCRIPT).await.unwrap();
    let app = one.session_in("app").await;
    let made = "SELECT string_agg(format('%s %s', nspname || '.' || relname, relowner::regrole), ', ' ORDER BY relname)
                  FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
                 WHERE relkind = 'r' AND nspname IN ('public', 'shop')";
    let made: String = app.get(made).await;
    assert_eq!(made, "shop.items app, public.of_superuser postgres");
    let rows = "SELECT string_agg(name, ' ' ORDER BY id) || shop.how_many() FROM shop.items";
    assert_eq!(app.get::<String>(rows).await, "a;b it's; c d; e4");
    let others = "SELECT count(*) FROM (SELECT datname FROM pg_database WHERE datname = 'second'
                   UNION ALL SELECT rolname FROM pg_roles WHERE rolname = 'reader'
                   UNION ALL SELECT extname FROM pg_extension WHERE extname = 'pg_trgm') made";
    assert_eq!(app.get::<i64>(others).await, 3);
});

const EXAMPLE: &str = include_str!("../../../../examples/init-sql/cluster.yaml");

fn example(key: &str) -> String {
    let (_, text) = EXAMPLE.split_once(&format!("\n  {key}: |\n")).unwrap();
    let lines = text.lines().take_while(|line| line.is_empty() || line.starts_with("    "));
    lines.collect::<Vec<_>>().join("\n")
}

each_major!(the_example_works, async |lab| {
    let one = with_application(PgMember::new(&lab, 1)).await;
    for file in ["schema.sql", "roles.sql"] {
        run_script(&one, &example(file)).await.unwrap();
    }
    let app = one.session_in("app").await;
    let owner = "SELECT relowner::regrole::text FROM pg_class WHERE oid = 'shop.items'::regclass";
    assert_eq!(app.get::<String>(owner).await, "app");
    let reads = "SELECT has_table_privilege('reporting', 'shop.items', 'SELECT')";
    assert!(app.get::<bool>(reads).await);
});

each_major!(an_error_names_its_line_and_an_open_transaction_is_one, async |lab| {
    let one = with_application(PgMember::new(&lab, 1)).await;
    let error =
        run_script(&one, "SELECT 1;\n\nCREATE TABLE t (\n  é text,\n  x geometry\n);").await.unwrap_err();
    assert_eq!(error, "line 5: type \"geometry\" does not exist");
    let error = run_script(&one, "\nCREATE ROLE app;").await.unwrap_err();
    assert_eq!(error, "line 2: role \"app\" already exists");
    let error = run_script_as(&one, "ALTER ROLE app\nPASSWORD hunter2;", Contents::Secret).await.unwrap_err();
    assert_eq!(error, "line 2: syntax error at or near \"…\"");
    let error = run_script(&one, "BEGIN;\nCREATE TABLE t (x int);").await.unwrap_err();
    assert!(error.starts_with("line 2: the transaction is still open"), "{error}");
    run_script(&one, "").await.unwrap();
});

/// A member that logs as much of every statement as it can.
fn verbose_member(lab: &Arc<PgLab>) -> PgMember {
    let mut member = PgMember::new(lab, 1);
    let parameters = [
        ("shared_buffers", "16MB"),
        ("log_statement", "all"),
        ("log_min_duration_statement", "0"),
        ("log_min_error_statement", "debug5"),
        ("auto_explain.log_min_duration", "0"),
        ("auto_explain.log_nested_statements", "on"),
    ];
    member.settings.user = user_parameters(&parameters, &["auto_explain", "pg_stat_statements"]);
    member
}

each_major!(nothing_of_a_script_is_shown_to_anybody, async |lab| {
    let mut one = with_application(verbose_member(&lab)).await;
    let script = "CREATE EXTENSION pg_stat_statements;
                  CREATE ROLE a PASSWORD 'hunter2';
                  CREATE TABLE t AS SELECT 'hunter2' AS x;
                  DO $$ BEGIN RAISE WARNING 'hunter2'; PERFORM 'hunter2' FROM t; END $$;";
    run_script_as(&one, script, Contents::Secret).await.unwrap();
    run_script_as(&one, "SELECT 'hunter2'::int", Contents::Secret).await.unwrap_err();
    let app = one.session_in("app").await;
    let kept = "SELECT count(*) FROM public.pg_stat_statements WHERE query ~ 'hunter' AND query !~ 'count'";
    assert_eq!(app.get::<i64>(kept).await, 0);

    // The postmaster normally logs the statement of a crashed backend, which would leak the script.
    let session = ScriptSession::open(&one.layout, "app", TIMEOUT).await.unwrap();
    let process = session.process();
    let script = Script::parse("SELECT pg_sleep(60), 'hunter2'", Contents::Secret).unwrap();
    let crash = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        send_signal(process, Signal::SEGV);
    };
    let (ran, ()) = tokio::join!(session.run(&script, one.backend_progress(process)), crash);
    assert!(matches!(ran, Err(RunError::Broken { line: 1, .. })), "{ran:?}");
    assert!(one.ends_within(TIMEOUT).await);
    let log = one.log();
    assert!(log.contains("Segmentation fault") && !log.contains("hunter2"), "{log}");
});

each_major!(a_busy_statement_may_take_long_and_an_idle_one_stalls, async |lab| {
    let one = with_application(PgMember::new(&lab, 1)).await;
    // A session that waits for a busy parallel worker must not count as stalled.
    let forced = if one.lab.binaries.major().0 > 15 { "debug_parallel_query" } else { "force_parallel_mode" };
    let busy = format!(
        "CREATE FUNCTION busy() RETURNS int LANGUAGE plpgsql PARALLEL SAFE AS $$
         DECLARE start timestamptz := clock_timestamp();
         BEGIN
           WHILE clock_timestamp() < start + interval '4 s' LOOP END LOOP;
           RETURN pg_backend_pid();
         END $$;
         SET {forced} = on;
         CREATE TABLE worker AS SELECT 1 AS x;
         SELECT busy() FROM worker;"
    );
    let start = std::time::Instant::now();
    run_script(&one, &busy).await.unwrap();
    assert!(start.elapsed() > 2 * PATIENCE, "it was not slow");
    let error = run_script(&one, "SELECT 1;\nSELECT pg_sleep(60);").await.unwrap_err();
    assert_eq!(error, "line 2: no progress for 1.5s");
});
