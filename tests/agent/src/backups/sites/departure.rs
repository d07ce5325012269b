//! `spec.site` is removed at a site that was replaced, and then at its successor.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::fixture::{PromoteFlags, Sites, TestSite, execute};
use crate::test_cluster::until;

/// Writes what the operator does when `site` leaves the spec, and only these repositories stay in it.
fn remove_site(site: &TestSite, remaining: &[&str]) {
    site.change_settings(&json!({"siteRemoval": {"remainingRepositories": remaining}}));
}

async fn wait_for_membership(site: &TestSite, has_left: bool) -> Result<()> {
    let holds = |record: &ha::Record| record.site.as_ref().is_some_and(|it| it.has_left == has_left);
    site.wait_for_record("a change of the site's membership in its group", holds).await
}

pub(super) async fn only_the_successor_leaves(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, writer } = sites;
    writer.stop();
    sites.start().await?;
    east.kill();
    let before = east.record().unwrap();

    // Only the members find these mistakes, and they must not hold up the promotion either.
    west.change_settings(
        &json!({"postgres": {"parameters": {"work_mem": "plenty"}, "hbaSecret": "missing"}}),
    );
    west.promote().await?;
    execute(west.leader(), "CREATE TABLE public.later ()").await?;

    remove_site(west, &["a", "b"]);
    wait_for_membership(west, true).await?;
    west.change_settings(&json!({"siteRemoval": null}));
    wait_for_membership(west, false).await?;

    stores[0].seen_from(west).stop();
    remove_site(west, &["b"]);
    tokio::time::sleep(Duration::from_secs(30)).await;
    ensure!(!west.record().unwrap().site.unwrap().has_left, "west has not waited for the removed store");

    remove_site(east, &[]);
    east.start();
    east.wait_for_record("the end of the old site's tenure", ha::Record::is_standby_site).await?;
    let after = east.record().unwrap();
    ensure!(after.history == before.history, "east has led again: {after:?}");
    wait_for_membership(west, true).await
}

pub(super) async fn departure_awaits_a_promotion(sites: &Sites) -> Result<()> {
    let Sites { east, west, stores, writer } = sites;
    writer.stop();
    sites.start().await?;
    // Without an electable member, the promotion lasts as long as a slow restore would.
    west.change_settings(&json!({"members": {"pg-0": {"electable": false}}}));
    west.request_promotion(PromoteFlags { stop_partner: true, skip_wait: false });
    until("the report of the promotion", || {
        let reports: String =
            stores[0].files("/status.").iter().filter_map(|it| std::fs::read_to_string(it).ok()).collect();
        reports.contains("isPromoting").then_some(()).ok_or(reports)
    })
    .await?;

    remove_site(east, &["a"]);
    west.wait_for_status("warnings", "PartnerLeft").await?;
    tokio::time::sleep(Duration::from_secs(20)).await;
    ensure!(!east.record().unwrap().site.unwrap().has_left, "east has left during the promotion");
    west.change_settings(&json!({"siteOrder": null}));
    wait_for_membership(east, true).await
}
