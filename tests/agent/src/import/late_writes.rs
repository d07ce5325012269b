//! Imports from a source that a forgotten client still writes to.

use std::time::Duration;

use anyhow::{Result, ensure};
use libtest_mimic::Trial;
use serde_json::json;

use super::brake::{Brake, times_in_phase, wait_for_copies, wait_for_obstacle, wait_for_status};
use super::fixture::{ImportingCluster, on_import_from};
use super::source::{PLAIN_SOURCE, SourceOptions};

pub(super) fn trials() -> Vec<Trial> {
    let source =
        SourceOptions { settings: "timezone = 'Asia/Tokyo'\ndatestyle = 'ISO, DMY'", ..PLAIN_SOURCE };
    vec![on_import_from("late-write", source, late_write)]
}

/// Also shows that the cluster has the source's parameters, unless the spec has its own.
async fn late_write(importing: &ImportingCluster) -> Result<()> {
    const ANSWER: &str =
        "SELECT count(*), current_setting('TimeZone'), current_setting('DateStyle') FROM public.braked";
    let (cluster, brake) = (&importing.cluster, Brake::in_shop(importing).await?);
    cluster.change_settings(&json!({"postgres": {"parameters": {"DateStyle": "ISO, YMD"}}}));
    let member = cluster.member("pg-0");
    member.start();
    wait_for_copies(member, 1).await?;
    importing.source.admin().sql("shop", "INSERT INTO public.braked VALUES (2)").await?;
    brake.release();
    wait_for_obstacle(cluster, "shop.public.braked").await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let status: api::ImportStatus = serde_json::from_value(cluster.status()["import"].clone())?;
    ensure!(status.awaits_acceptance() && importing.target().is_err(), "the copy opens: {status:?}");

    cluster.change_settings(&json!({"import": {"acceptMissingWrites": true}}));
    cluster.wait_for_roles("the accepted copy", "pg-0", None).await?;
    ensure!(times_in_phase(member, "Rows") == 1, "the copy was made again");
    let answer = importing.target()?.sql("shop", ANSWER).await?;
    ensure!(answer == "1|Asia/Tokyo|ISO, YMD", "{answer}");
    wait_for_status(cluster, json!({"phase": "Done", "obstacles": null})).await
}
