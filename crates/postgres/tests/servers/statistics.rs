//! Tests the statistics for `/metrics` on a primary and on its standby.

use postgres::catalog::roles::ensure_monitor_role;
use postgres::server::statistics::user_query::{Metric, Reading, Target, UserQuery};
use postgres::server::statistics::{Series, Statistics};

use crate::common::{PgMember, TestQueries, each_major, wait_until};

async fn read(member: &PgMember) -> Vec<Series> {
    let (statistics, mut all) = (Statistics::open(&member.layout).await.unwrap(), Vec::new());
    statistics.read(|series| all.push(series)).await.unwrap();
    all.extend(statistics.sizes().await.unwrap());
    all
}

fn value(all: &[Series], name: &str, labels: &[&str]) -> Option<f64> {
    let samples = &all.iter().find(|series| series.name == name)?.samples;
    samples
        .iter()
        .find(|(own, _)| labels.iter().all(|it| own.iter().any(|own| own == it)))
        .map(|(_, value)| *value)
}

each_major!(statistics_show_what_clients_do_and_lag_only_with_a_backlog, async |lab| {
    let (primary, standby) = PgMember::pair(&lab).await;
    let client = primary.client().await;
    primary.sql("CREATE TABLE public.t ()").await;
    client.batch_execute("BEGIN; LOCK public.t IN SHARE MODE").await.unwrap();
    let all = read(&primary).await;
    assert_eq!(value(&all, "pg_locks_count", &["postgres", "sharelock"]), Some(1.0));
    assert_eq!(value(&all, "pg_stat_activity_count", &["postgres", "idle in transaction"]), Some(1.0));
    assert!(value(&all, "pg_database_size_bytes", &["postgres"]) > Some(1e6));
    assert!(value(&all, "pg_wal_segments", &[]) >= Some(1.0));
    assert!(all.iter().any(|series| series.name.ends_with("_timed_total")));

    let lag = async || value(&read(&standby).await, "pg_replication_lag_seconds", &[]);
    wait_until("an idle standby has no lag", async || lag().await == Some(0.0)).await;
    standby.session().await.sql("SELECT pg_wal_replay_pause()").await;
    primary.sql("CREATE TABLE public.u ()").await;
    wait_until("the standby lags", async || lag().await > Some(0.0)).await;
});

fn query(sql: &str, reading: Reading) -> UserQuery {
    let metrics = vec![Metric { name: "q_n".to_owned(), column: "n".to_owned(), reading }];
    UserQuery { sql: sql.to_owned(), predicate: None, labels: vec!["l".to_owned()], metrics }
}

async fn ask(member: &PgMember, query: &UserQuery) -> Result<Vec<Series>, String> {
    let (targets, mut all) = ([Target { database: "postgres".to_owned(), is_optional: false }], Vec::new());
    query.run(&member.layout, &targets, |series| all.push(series)).await.map_err(|it| it.to_string())?;
    Ok(all)
}

async fn expect_answer(member: &PgMember, query: &UserQuery, words: &str) {
    let answer = ask(member, query).await.map_or_else(|why| why, |all| format!("{:?}", all[0].samples));
    assert!(answer.contains(words), "{query:?}: {answer}");
}

each_major!(a_users_query_may_have_a_predicate_and_values_of_many_kinds, async |lab| {
    let (primary, _standby) = PgMember::pair(&lab).await;
    ensure_monitor_role(&primary.session().await).await.unwrap();
    primary.sql("ALTER ROLE matriarch_monitor SET DateStyle = German").await;
    primary.sql("ALTER ROLE matriarch_monitor SET TimeZone = 'Asia/Kolkata'").await;
    let mapped = || Reading::Mapped([("on".to_owned(), 7.0)].into());
    for (columns, reading, words) in [
        ("to_timestamp(1.5) n", Reading::Gauge, " 1.5)"),
        ("timestamp '1970-01-01 00:01' n", Reading::Gauge, " 60.0)"),
        ("date '1970-01-02' n", Reading::Gauge, " 86400.0)"),
        ("'on' n", mapped(), " 7.0)"),
        ("'off' n", mapped(), "metric_mapping lacks"),
        ("'1m1.5s' n", Reading::Milliseconds, " 61500.0)"),
        ("'-1' n", Reading::Milliseconds, "[]"),
        ("'soon' n", Reading::Milliseconds, "no duration"),
        (
            "ARRAY[0.5] n, ARRAY[2] n_bucket, 3 n_count",
            Reading::Buckets,
            r#""0.5"], 2.0), (["a", "+Inf"], 3.0)"#,
        ),
        ("ARRAY[1, 1] n, ARRAY[2, 2] n_bucket, 3 n_count", Reading::Buckets, "no histogram"),
        ("1 n FROM nowhere", Reading::Gauge, "write its schema"),
    ] {
        expect_answer(&primary, &query(&format!("SELECT 'a' l, {columns}"), reading), words).await;
    }
    let wide = "SELECT repeat('x', 9999) l, array_agg(i) n, array_agg(i) n_bucket, 1 n_count FROM generate_series(1, 999) i";
    expect_answer(&primary, &query(wide, Reading::Buckets), "over 1000 rows").await;

    let one = query("SELECT current_database() l, 1 n", Reading::Gauge);
    for (predicate, words) in [
        ("SELECT true;", " 1.0)"),
        ("SELECT false", "[]"),
        ("SELECT NULL::bool", "[]"),
        ("SELECT true WHERE false", "[]"),
        ("VALUES (true), (true)", "one boolean column"),
        ("COMMIT", "one boolean column"),
        ("COMMIT; SELECT true", "multiple commands"),
    ] {
        expect_answer(&primary, &UserQuery { predicate: Some(predicate.to_owned()), ..one.clone() }, words)
            .await;
    }
    for is_optional in [false, true] {
        let targets = ["gone", "postgres"].map(|it| Target { database: it.to_owned(), is_optional });
        let mut samples = 0;
        let refusals = one.run(&primary.layout, &targets, |series| samples += series.samples.len()).await;
        assert_eq!(refusals.ok().map(|it| (it.len(), samples)), is_optional.then_some((1, 1)));
    }
});

each_major!(a_users_query_stays_within_its_rights_and_limits, async |lab| {
    let (primary, standby) = PgMember::pair(&lab).await;
    assert!(!ensure_monitor_role(&standby.session().await).await.unwrap());
    assert!(ensure_monitor_role(&primary.session().await).await.unwrap());
    primary.sql("CREATE TABLE public.t (n int); GRANT INSERT ON public.t TO PUBLIC").await;
    let run = async |sql: &str| ask(&primary, &query(sql, Reading::Gauge)).await;
    let all =
        run("SELECT current_user AS l, 1.5 AS n UNION ALL SELECT 'b', NULL; -- two rows").await.unwrap();
    assert_eq!(all[0].samples, [(vec!["matriarch_monitor".to_owned()], 1.5)]);
    for (sql, words) in [
        ("SELECT set_config('role', 'postgres', false)", "permission denied"),
        ("SELECT n FROM public.t", "permission denied"),
        ("INSERT INTO public.t VALUES (1)", "read-only"),
        ("COMMIT; BEGIN READ WRITE; INSERT INTO public.t VALUES (1); COMMIT", "multiple commands"),
        ("SELECT n AS l, n FROM generate_series(1, 1001) n", "over 1000 rows"),
        ("SELECT repeat('x', 5000000) AS l, 1 AS n", "over 1000 rows or 256 KiB"),
        ("SELECT 1 AS l, 1 AS n UNION ALL SELECT 1, 2", "the same labels"),
        ("SELECT 1 AS l, interval '1 day' AS n", "is no number"),
        ("SELECT 1 AS n", "no column l"),
        ("SELECT 'a secret'::text::int", "SQLSTATE 22P02; PostgreSQL's log"),
        ("SELECT set_config('statement_timeout', '0', false), pg_sleep(60)", "time"),
    ] {
        let error = run(sql).await.unwrap_err();
        assert!(
            error.contains(words) || error.contains("no answer within") && sql.contains("pg_sleep"),
            "{sql}: {error}"
        );
    }
    let names = Statistics::open(&primary.layout).await.unwrap().names().await.unwrap();
    assert!(read(&primary).await.iter().all(|series| names.contains(&series.name)));
});
