//! Tests that watches which deliver their events late neither stop a failover nor cause a flood of requests.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use crate::test_cluster::{TestCluster, until};

const DELAY: Duration = Duration::from_secs(5);
const WINDOW: Duration = Duration::from_secs(60);
/// A call that is repeated until its event arrives would add thousands.
const MAX_REQUESTS: usize = 400;

pub(crate) async fn scenario(cluster: &TestCluster) -> Result<()> {
    cluster.start_both().await?;
    cluster.api.delay_watches(DELAY);
    let (before, window) = (cluster.api.request_count(), tokio::time::sleep(WINDOW));
    cluster.member("pg-0").signal_postgres(Signal::KILL);
    cluster.wait_for_roles("the failover", "pg-1", Some("pg-0")).await?;
    let written = cluster.writer.acknowledged();
    until("a write", || {
        if cluster.writer.acknowledged() > written { Ok(()) } else { Err(cluster.status().to_string()) }
    })
    .await?;
    window.await;
    let requests = cluster.api.request_count() - before;
    println!("{requests} requests");
    ensure!(requests <= MAX_REQUESTS, "the members have sent {requests} requests");
    cluster.writer.verify_rows(&cluster.member("pg-1").layout, None).await
}
