//! Users' SQL scripts in a new database: which statements work, how errors are reported, and that no SQL leaks.

use std::time::Duration;

use rustix::process::Signal;

use crate::common::{BOUND, Lab, Member, each_major, send};
use postgres::Session;
use postgres::process_work::ProcessWork;
use postgres::roles::{Application, ensure_application};
use postgres::script::{Contents, RunError, Script, ScriptSession};
use postgres::settings::UserParameters;
use postgres::stall::Sample;

/// How long a statement may run without progress.
const PATIENCE: Duration = Duration::from_millis(1500);

/// Every kind of statement that users expect to work.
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

/// A new server with the application's role and database.
async fn with_application(mut member: Member) -> Member {
    member.initialise().await;
    let application = Application { owner: "app".to_owned(), database: "app".to_owned() };
    ensure_application(&member.session().await, &application, "x").await.unwrap();
    member
}

async fn run(member: &Member, text: &str) -> Result<(), String> {
    run_as(member, text, Contents::Public).await
}

async fn run_as(member: &Member, text: &str, contents: Contents) -> Result<(), String> {
    let script = Script::parse(text, contents).unwrap();
    let session = ScriptSession::open(&member.layout, "app", BOUND).await.unwrap();
    let sample = sample(member, &session);
    session.run(&script, sample).await.map_err(|error| error.to_string())
}

fn sample(member: &Member, session: &ScriptSession) -> impl FnMut() -> Sample + use<> {
    let (postmaster, session) = (member.pid().cast_signed(), session.process());
    move || {
        let work = ProcessWork::of_session(postmaster, session);
        Sample { position: work.map(|work| work.run_time), patience: PATIENCE }
    }
}

each_major!(a_script_makes_what_users_expect_and_each_role_owns_what_it_makes, async |lab| {
    let one = with_application(Member::new(&lab, 1)).await;
    run(&one, SCRIPT).await.unwrap();
    let app = Session::open_database(&one.layout, "app", BOUND).await.unwrap();
    let made = "SELECT string_agg(format('%s %s', nspname || '.' || relname, relowner::regrole), ', ' ORDER BY relname)
                  FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
                 WHERE relkind = 'r' AND nspname IN ('public', 'shop')";
    let made: String = app.value("look for owners", made, &[]).await.unwrap();
    assert_eq!(made, "shop.items app, public.of_superuser postgres");
    let rows = "SELECT string_agg(name, ' ' ORDER BY id) || shop.how_many() FROM shop.items";
    assert_eq!(app.value::<String>("look for rows", rows, &[]).await.unwrap(), "a;b it's; c d; e4");
    let others = "SELECT count(*) FROM (SELECT datname FROM pg_database WHERE datname = 'second'
                   UNION ALL SELECT rolname FROM pg_roles WHERE rolname = 'reader'
                   UNION ALL SELECT extname FROM pg_extension WHERE extname = 'pg_trgm') made";
    assert_eq!(app.value::<i64>("look for others", others, &[]).await.unwrap(), 3);
});

/// The example manifest for users.
const EXAMPLE: &str = include_str!("../../../../examples/init-sql/cluster.yaml");

/// The text of this key in the example.
fn example(key: &str) -> String {
    let (_, text) = EXAMPLE.split_once(&format!("\n  {key}: |\n")).unwrap();
    let lines = text.lines().take_while(|line| line.is_empty() || line.starts_with("    "));
    lines.collect::<Vec<_>>().join("\n")
}

each_major!(the_example_works, async |lab| {
    let one = with_application(Member::new(&lab, 1)).await;
    for file in ["schema.sql", "roles.sql"] {
        run(&one, &example(file)).await.unwrap();
    }
    let app = Session::open_database(&one.layout, "app", BOUND).await.unwrap();
    let owner = "SELECT relowner::regrole::text FROM pg_class WHERE oid = 'shop.items'::regclass";
    assert_eq!(app.value::<String>("look for the owner", owner, &[]).await.unwrap(), "app");
    let reads = "SELECT has_table_privilege('reporting', 'shop.items', 'SELECT')";
    assert!(app.value::<bool>("look at a right", reads, &[]).await.unwrap());
});

each_major!(an_error_names_its_line_and_an_open_transaction_is_one, async |lab| {
    let one = with_application(Member::new(&lab, 1)).await;
    let error = run(&one, "SELECT 1;\n\nCREATE TABLE t (\n  é text,\n  x geometry\n);").await.unwrap_err();
    assert_eq!(error, "line 5: type \"geometry\" does not exist");
    let error = run(&one, "\nCREATE ROLE app;").await.unwrap_err();
    assert_eq!(error, "line 2: role \"app\" already exists");
    let error = run_as(&one, "ALTER ROLE app\nPASSWORD hunter2;", Contents::Secret).await.unwrap_err();
    assert_eq!(error, "line 2: syntax error at or near \"…\"");
    let error = run(&one, "BEGIN;\nCREATE TABLE t (x int);").await.unwrap_err();
    assert!(error.starts_with("line 2: the transaction is still open"), "{error}");
    run(&one, "").await.unwrap();
});

/// A server that shows as much of every statement as it can.
fn talkative(lab: &std::sync::Arc<Lab>) -> Member {
    let mut member = Member::new(lab, 1);
    let parameters = [
        ("shared_buffers", "16MB"),
        ("log_statement", "all"),
        ("log_min_duration_statement", "0"),
        ("log_min_error_statement", "debug5"),
        ("auto_explain.log_min_duration", "0"),
        ("auto_explain.log_nested_statements", "on"),
    ];
    let parameters = parameters.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let libraries = ["auto_explain", "pg_stat_statements"].map(str::to_owned);
    member.settings.user = UserParameters::new(parameters, libraries).unwrap();
    member
}

each_major!(nothing_of_a_script_is_shown_to_anybody, async |lab| {
    let mut one = with_application(talkative(&lab)).await;
    let script = "CREATE EXTENSION pg_stat_statements;
                  CREATE ROLE a PASSWORD 'hunter2';
                  CREATE TABLE t AS SELECT 'hunter2' AS x;
                  DO $$ BEGIN RAISE WARNING 'hunter2'; PERFORM 'hunter2' FROM t; END $$;";
    run_as(&one, script, Contents::Secret).await.unwrap();
    run_as(&one, "SELECT 'hunter2'::int", Contents::Secret).await.unwrap_err();
    let app = Session::open_database(&one.layout, "app", BOUND).await.unwrap();
    let kept = "SELECT count(*) FROM public.pg_stat_statements WHERE query ~ 'hunter' AND query !~ 'count'";
    assert_eq!(app.value::<i64>("look for statements", kept, &[]).await.unwrap(), 0);

    // The postmaster normally logs the statement of a crashed process.
    let session = ScriptSession::open(&one.layout, "app", BOUND).await.unwrap();
    let (process, sample) = (session.process(), sample(&one, &session));
    let script = Script::parse("SELECT pg_sleep(60), 'hunter2'", Contents::Secret).unwrap();
    let crash = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        send(process, Signal::SEGV);
    };
    let (ran, ()) = tokio::join!(session.run(&script, sample), crash);
    assert!(matches!(ran, Err(RunError::Broken { line: 1, .. })), "{ran:?}");
    assert!(one.ends_within(BOUND).await);
    let log = one.log();
    assert!(log.contains("Segmentation fault") && !log.contains("hunter2"), "{log}");
});

each_major!(a_statement_that_works_takes_its_time_and_one_that_does_nothing_is_given_up, async |lab| {
    let one = with_application(Member::new(&lab, 1)).await;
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
    run(&one, &busy).await.unwrap();
    assert!(start.elapsed() > 2 * PATIENCE, "it was not slow");
    let error = run(&one, "SELECT 1;\nSELECT pg_sleep(60);").await.unwrap_err();
    assert_eq!(error, "line 2: no progress for 1.5s");
});
