//! Tests a failover after the primary was lost while it had locked a catalog that every login reads.

use anyhow::{Result, ensure};
use libtest_mimic::Trial;
use postgres::Session;

use crate::pools::checks::{connect, wait_for_writes, wait_until_current};
use crate::suite::on_new_cluster;
use crate::test_cluster::{TestCluster, WAIT_TIMEOUT};

pub(crate) fn trials() -> Vec<Trial> {
    let cases = [
        ("locked-pg-authid", "BEGIN; REINDEX TABLE pg_authid; SELECT pg_switch_wal()"),
        ("locked-pg-class", "BEGIN; REINDEX TABLE pg_class; SELECT pg_switch_wal()"),
    ];
    let trial = |(name, lock): (&str, &'static str)| {
        on_new_cluster(name, async move |cluster| fail_over(cluster, lock).await).with_kind("long")
    };
    cases.into_iter().map(trial).collect()
}

async fn fail_over(cluster: &TestCluster, lock: &str) -> Result<()> {
    cluster.start_both().await?;
    let primary = cluster.member("pg-0");
    let standby = cluster.member("pg-1");
    wait_until_current(cluster, standby).await?;
    let reader = connect(standby).await?;
    let session = Session::open(&primary.layout, WAIT_TIMEOUT).await?;
    session.batch("lock a catalog", lock).await?;
    // The standby has the lock in its WAL once it has acknowledged a later commit.
    wait_for_writes(cluster).await?;
    primary.kill();
    cluster.wait_for_roles("the failover", "pg-1", None).await?;
    wait_until_current(cluster, standby).await?;
    ensure!(reader.is_closed(), "a reader's session has survived the promotion");
    primary.start();
    wait_until_current(cluster, primary).await
}
