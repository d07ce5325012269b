//! Upgrades clusters whose definitions or parameters need more than `pg_upgrade` does.

use anyhow::{Result, ensure};
use api::major_upgrade::ObstacleCode;
use serde_json::json;

use super::faults;
use super::fixture::{REMOVE_NEWER_OPTIONS, UpgradingCluster, session};

pub(super) async fn unicode_and_statistics(upgrading: &UpgradingCluster) -> Result<()> {
    const TABLES: &str = "
        CREATE TABLE public.words (w text CHECK (w IS NORMALIZED));
        CREATE UNIQUE INDEX normal ON public.words (normalize(w));
        CREATE TABLE public.people AS SELECT 0 AS x;
        CREATE STATISTICS public.broken ON (1 / x) FROM public.people";
    upgrading.execute(TABLES).await?;
    upgrading.execute(REMOVE_NEWER_OPTIONS).await?;
    // `pg_upgrade` cannot ask an older server for its version of Unicode.
    let has_list = upgrading.old_major >= 17;
    upgrading.request(&json!({"mayBegin": false, "acceptCollationChange": false}));
    let checked = || upgrading.report().filter(|it| it.checked_at.is_some());
    let obstacles = upgrading.wait_for("the check ends", checked).await?.obstacles;
    let is_named = obstacles.iter().any(|it| {
        it.code == ObstacleCode::Collation
            && it.message.contains("Unicode")
            && it.message.contains("app.public.normal")
    });
    ensure!(is_named == has_list, "{obstacles:?}");

    upgrading.request(&json!({}));
    let report = upgrading
        .wait_for("the upgrade ends", || upgrading.report().filter(|it| it.finished.is_some()))
        .await?;
    for name in ["app.public.normal", "app.public.words"] {
        ensure!(!has_list || report.indexes_to_rebuild.iter().any(|it| it.starts_with(name)), "{report:?}");
    }
    ensure!(report.failure.as_ref().is_some_and(|it| it.contains("app.public.people")), "{report:?}");
    ensure!(!upgrading.leader()?.layout.data().join("pg_upgrade_output.d").exists(), "the dumps are left");
    Ok(())
}

/// A role creates its function after the last trial. In the next attempt, a setting of all roles comes as late.
pub(super) async fn late_untrusted_code(upgrading: &UpgradingCluster) -> Result<()> {
    const FUNCTION: &str = "
        CREATE ROLE team;
        CREATE FUNCTION public.late() RETURNS int IMMUTABLE RETURN 1;
        ALTER FUNCTION public.late OWNER TO team";
    let begun = faults::BEGIN.hold(upgrading, upgrading.leader()?);
    upgrading.request(&json!({}));
    let held = upgrading.wait_for("the attempt begins", || begun.try_recv().ok()).await?;
    upgrading.execute(FUNCTION).await?;
    drop(held);
    upgrading.verify_on_old_version().await?;
    let failure = upgrading.wait_for("the failure is reported", || upgrading.report()?.failure).await?;
    ensure!(failure.contains("public.late()"), "{failure}");

    let begun = faults::BEGIN.hold(upgrading, upgrading.leader()?);
    upgrading.request(&json!({"trustRoles": ["team"]}));
    let held = upgrading.wait_for("the attempt begins", || begun.try_recv().ok()).await?;
    upgrading.execute("ALTER ROLE ALL SET app.region = 'late'").await?;
    drop(held);
    upgrading.verify_on_new_version().await?;
    let query = "SELECT current_setting('app.region')";
    let value: String = session(upgrading.leader()?).await?.value("read a parameter", query, &[]).await?;
    ensure!(value == "late", "app.region is {value}");
    Ok(())
}

/// One edit asks for the upgrade, and replaces a parameter that only the old version accepts.
pub(super) async fn new_parameters(upgrading: &UpgradingCluster) -> Result<()> {
    let (old, old_value) = outdated_parameter(upgrading.old_major);
    let new = match upgrading.old_major {
        ..17 => "io_combine_limit",
        17 => "vacuum_max_eager_freeze_failure_rate",
        _ => "wal_sender_shutdown_timeout",
    };
    upgrading.cluster.change_settings(&json!({"postgres": {"parameters": {old: old_value}}}));
    let obstacles = upgrading.check().await?.obstacles;
    ensure!(obstacles.iter().any(|it| it.message.contains(old)), "{obstacles:?}");

    upgrading.cluster.change_settings(&json!({"postgres": {"parameters": {old: null, new: "1"}}}));
    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await?;
    let query = "SELECT setting FROM pg_settings WHERE name = $1";
    let value: String = session(upgrading.leader()?).await?.value("read a parameter", query, &[&new]).await?;
    ensure!(value == "1", "{new} is {value}");
    Ok(())
}

/// Only a pool has the parameter that the new version refuses. It is added after a check that has passed.
pub(super) async fn pool_parameters(upgrading: &UpgradingCluster) -> Result<()> {
    let set = |pool: &str, parameters| {
        upgrading.cluster.change_settings(&json!({"pools": {pool: {"parameters": parameters}}}));
    };
    set("first", json!({"work_mem": "77MB"}));
    let obstacles = upgrading.check().await?.obstacles;
    ensure!(obstacles.is_empty(), "{obstacles:?}");

    let (name, value) = outdated_parameter(upgrading.old_major);
    set("second", json!({name: value}));
    let blocked = || upgrading.report().filter(|it| !it.obstacles.is_empty());
    let obstacles = upgrading.wait_for("the check objects", blocked).await?.obstacles;
    ensure!(
        matches!(&obstacles[..], [only] if only.message.contains(name) && only.message.contains("second")),
        "{obstacles:?}"
    );

    set("second", json!({name: null}));
    upgrading.request(&json!({}));
    upgrading.verify_on_new_version().await
}

/// A name and a value that this version accepts, and the next one does not.
fn outdated_parameter(major: u16) -> (&'static str, &'static str) {
    match major {
        ..17 => ("old_snapshot_threshold", "-1"),
        17 => ("log_connections", "tr"),
        _ => ("escape_string_warning", "off"),
    }
}
