//! Tests the statistics for `/metrics` on a primary and on its standby.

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
