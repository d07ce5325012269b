//! Tests of a spare.

use anyhow::ensure;
use api::PoolRole;
use serde_json::json;

use super::checks::{holds, readers, wait_for_label, wait_for_status, wait_for_writes, wait_until_holds};
use crate::test_cluster::{TestCluster, until};

const MEMBER: &str = "pg--spare-0";

pub(super) async fn it_acknowledges_and_leads_but_serves_no_reads(
    cluster: &TestCluster,
) -> anyhow::Result<()> {
    cluster.change_settings(&json!({"failover": {"detectionMs": 2000}}));
    cluster.start_both().await?;
    cluster.member(MEMBER).start();
    let both_count = "SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'";
    wait_until_holds(cluster.member("pg-0"), both_count).await?;
    wait_for_status(cluster, MEMBER, "streaming", true).await?;
    wait_for_label(cluster, MEMBER, Some("replica")).await?;
    wait_for_readers(cluster, &["pg-1"]).await?;

    cluster.member("pg-1").kill();
    cluster.wait_for_roles("the spare as the only standby", "pg-0", Some(MEMBER)).await?;
    wait_for_writes(cluster).await?;
    wait_for_readers(cluster, &[]).await?;

    cluster.member("pg-0").kill();
    cluster.wait_for_roles("the failover", MEMBER, None).await?;
    wait_for_writes(cluster).await?;
    wait_for_label(cluster, MEMBER, Some("master")).await?;
    cluster.writer.verify_rows(&cluster.member(MEMBER).layout, None).await
}

/// The spare's volume gets a passive role. Its slots must keep no WAL, and the leader's no dead rows.
pub(super) async fn its_role_leaves_nothing(cluster: &mut TestCluster, role: PoolRole) -> anyhow::Result<()> {
    let feedback = json!({"parameters": {"hot_standby_feedback": "on"}});
    cluster.change_settings(&json!({"members": {"pg-1": null}, "postgres": feedback}));
    cluster.member("pg-0").start();
    cluster.wait_for_roles("the first leader", "pg-0", None).await?;
    cluster.member(MEMBER).start();
    cluster.wait_for_roles("the spare", "pg-0", Some(MEMBER)).await?;
    wait_until_holds(cluster.member(MEMBER), "SELECT count(*) = 1 FROM pg_replication_slots").await?;
    wait_until_holds(cluster.member("pg-0"), "SELECT count(xmin) = 1 FROM pg_replication_slots").await?;

    cluster.member(MEMBER).kill();
    cluster.set_pool_role("spare", role);
    let (primary, member) = (cluster.member("pg-0"), cluster.member(MEMBER));
    member.start();
    cluster.wait_for_roles("the leader alone", "pg-0", None).await?;
    wait_until_holds(primary, "SELECT bool_and(active AND xmin IS NULL) FROM pg_replication_slots").await?;
    wait_until_holds(member, "SELECT count(*) = 0 FROM pg_replication_slots").await?;
    wait_for_label(cluster, MEMBER, (role == PoolRole::Reporting).then_some("replica")).await?;
    let counts = "SELECT bool_or(sync_state <> 'async') FROM pg_stat_replication";
    ensure!(!holds(primary, counts).await?, "commits wait for it");
    Ok(())
}

async fn wait_for_readers(cluster: &TestCluster, wanted: &[&str]) -> anyhow::Result<()> {
    until("pgread", || match readers(cluster) {
        found if found == wanted => Ok(()),
        found => Err(format!("{found:?}")),
    })
    .await
}
