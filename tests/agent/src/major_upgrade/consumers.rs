//! Upgrades a cluster whose consumer, like Debezium, leaves as soon as its ordinary connection ends.

use anyhow::Result;
use libtest_mimic::Trial;
use serde_json::json;
use tokio_postgres::NoTls;

use super::fixture::UpgradingCluster;
use crate::logical_slots::consumer::SlotConsumer;
use crate::logical_slots::{expect_rows_after, start_with_slot};
use crate::suite::trial;

pub(super) fn leaving() -> Trial {
    let trial = trial("major-upgrade::leaving-consumer", async |binaries| {
        let upgrading = UpgradingCluster::new(binaries, 2).await;
        Box::pin(misses_no_row(&upgrading)).await.inspect_err(|_| upgrading.print_logs())
    });
    trial.with_kind("long upgrades major=17")
}

async fn misses_no_row(upgrading: &UpgradingCluster) -> Result<()> {
    let cluster = &upgrading.cluster;
    let copied = start_with_slot(cluster).await?;
    upgrading.start().await?;
    let consumer = SlotConsumer::start(cluster)?;
    upgrading.until("the consumer reads", || !consumer.rows().is_empty()).await?;
    let server = format!("host={} dbname=app user=feed", upgrading.leader()?.address);
    let (_client, connection) = tokio_postgres::connect(&server, NoTls).await?;
    tokio::spawn(async move {
        drop(connection.await);
        drop(consumer);
    });

    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await?;
    expect_rows_after(cluster, "pg-0", &SlotConsumer::start(cluster)?, copied).await
}
