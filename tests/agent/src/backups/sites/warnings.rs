//! The status tells beforehand what a takeover would change, and what it would keep.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::databases::{ComingPassword, FIRST_FORMAT, WantedObjects, WantedPassword};
use jiff::Timestamp;
use postgres::catalog::scram::Verifier;
use serde_json::json;

use super::fixture::{Sites, TestSite, execute, query};
use crate::databases::{request_objects, role};
use crate::objects::{CLUSTER, put_app_secret};
use crate::test_cluster::until;

/// Does what the operator of a standby site does for a PostgresRole with this password, or without one.
fn announce_password(site: &TestSite, password: Option<&str>) {
    let wanted = password.map(|password| {
        let status = site.status();
        let verifier =
            Verifier::with_salt_text(password, status["site"]["roleSalts"]["shop"].as_str().unwrap());
        WantedPassword { verifier: verifier.unwrap().as_str().to_owned(), generated: false }
    });
    let coming =
        ComingPassword { role: "shop".to_owned(), resource: "team/shop".to_owned(), password: wanted };
    let list =
        WantedObjects { format: FIRST_FORMAT, coming_passwords: vec![coming], ..WantedObjects::default() };
    request_objects(site, &list, password.unwrap_or("generated"));
}

async fn expect_warnings(sites: &Sites, present: &[&str], absent: &[&str]) -> Result<()> {
    for site in sites.both() {
        until(&format!("warnings of {present:?} and not of {absent:?} at {}", site.name), || {
            let shown = site.status()["site"]["warnings"].to_string();
            let is_right =
                present.iter().all(|it| shown.contains(it)) && !absent.iter().any(|it| shown.contains(it));
            is_right.then_some(()).ok_or(shown)
        })
        .await?;
    }
    Ok(())
}

pub(super) async fn show_at_both_sites_until_corrected(sites: &Sites) -> Result<()> {
    let Sites { east, west, .. } = sites;
    sites.writer.stop();
    let limits = json!({"max_connections": "222", "max_replication_slots": "33"});
    east.change_settings(&json!({"postgres": {"parameters": limits}}));
    let roles = vec![role("r", "shop")];
    request_objects(east, &WantedObjects { format: FIRST_FORMAT, roles, ..WantedObjects::default() }, "1");
    put_app_secret(&west.api, "only-at-west");
    announce_password(west, None);
    sites.start().await?;
    let slots = "max_replication_slots from 33 to 20";
    let all = ["pg-app", "team/shop", "max_connections from 222", slots, "ShortWalRetention"];
    expect_warnings(sites, &all, &["pg-superuser"]).await?;

    let mut published = vec![east.status().to_string(), west.status().to_string()];
    for file in sites.stores[0].files("status.json") {
        published.extend(std::fs::read_to_string(file).ok());
    }
    ensure!(published[2..].iter().any(|text| text.contains("team/shop")), "no status file was read");
    ensure!(!published.iter().any(|text| text.contains("SCRAM") || text.contains("only-at-west")));

    put_app_secret(&west.api, "secret");
    announce_password(west, Some("secret"));
    west.change_settings(&json!({"postgres": {"parameters": {"max_connections": "222"}}}));
    expect_warnings(sites, &[slots], &["PasswordsDiffer", "max_connections"]).await?;

    announce_password(west, Some("another"));
    expect_warnings(sites, &["team/shop", slots], &["pg-app"]).await?;
    sites.switch_over().await?;
    expect_warnings(sites, &[], &["PasswordsDiffer", "LowerLimits"]).await
}

pub(super) async fn new_archive_timeout_blames_nobody(sites: &Sites) -> Result<()> {
    let east = &sites.east;
    sites.writer.stop();
    east.start();
    east.wait_for_backup().await?;
    east.change_settings(&json!({"site": {"archiveTimeout": "7s"}}));
    east.expect("SELECT current_setting('archive_timeout')", "7s").await?;
    // An inspection would send its Event just after its reload.
    tokio::time::sleep(Duration::from_secs(3)).await;
    ensure!(!east.api.has_event("pg-0", "SettingsChanged"), "the edit was taken for an ALTER SYSTEM");
    Ok(())
}

/// The standby site replays no commit, because its backup began after all of them.
pub(super) async fn replayed_time_outlasts_a_restart(sites: &Sites) -> Result<()> {
    const IS_UNKNOWN: &str = "SELECT (pg_last_xact_replay_timestamp() IS NULL)::text";
    const REDO: &str = "SELECT redo_lsn::text FROM pg_control_checkpoint()";
    let Sites { east, west, .. } = sites;
    sites.writer.stop();
    east.change_settings(&json!({"postgres": {"parameters": {"autovacuum": "off"}}}));
    east.start();
    east.wait_for_backup().await?;
    let earliest = Timestamp::now().as_second();
    execute(east.leader(), "CREATE TABLE public.last ()").await?;
    east.take_backup(&sites.stores[0]).await?;
    let latest = Timestamp::now().as_second();
    let redo = query(east.leader(), REDO).await?;

    for what in ["restore", "restart"] {
        west.start();
        west.expect(REDO, &redo).await?;
        west.wait_for_status("lastReplayedCommit", "Z").await.context(what)?;
        west.expect(IS_UNKNOWN, "true").await?;
        let time: Timestamp = serde_json::from_value(west.status()["site"]["lastReplayedCommit"].clone())?;
        ensure!((earliest..=latest).contains(&time.as_second()), "{time} after the {what}");
        west.stop().await?;
        let mut object = west.api.get("postgresclusters", CLUSTER).unwrap();
        object["status"] = json!({});
        west.api.put("postgresclusters", object);
    }
    Ok(())
}
