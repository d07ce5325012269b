//! Tests the statistics for `/metrics` on a primary and on its standby.

use postgres::roles::ensure_monitor_role;
use postgres::statistics::user_query::{Usage, UserQuery};
use postgres::statistics::{Series, Statistics};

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

each_major!(a_users_query_stays_within_its_rights_and_limits, async |lab| {
    let (primary, standby) = PgMember::pair(&lab).await;
    assert!(!ensure_monitor_role(&standby.session().await).await.unwrap());
    assert!(ensure_monitor_role(&primary.session().await).await.unwrap());
    primary.sql("CREATE TABLE public.t (n int); GRANT INSERT ON public.t TO PUBLIC").await;
    let run = async |sql: &str| {
        let query = UserQuery {
            name: "q".to_owned(),
            sql: sql.to_owned(),
            columns: vec![("l".to_owned(), Usage::Label), ("n".to_owned(), Usage::Gauge)],
            databases: vec!["postgres".to_owned()],
        };
        let mut all = Vec::new();
        query.run(&primary.layout, |series| all.push(series)).await.map(|()| all).map_err(|it| it.to_string())
    };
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
        ("SELECT 1 AS l, now() AS n", "is no number"),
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
