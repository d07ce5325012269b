//! What a user must know before a check or an upgrade, and after it.

use std::time::Duration;

use api::PostgresCluster;
use api::health::Kind;
use api::major_upgrade::{UpgradeStatus, UpgradeStep};
use kube::ResourceExt as _;

use crate::cli;

/// How much longer than `maxPause` the proxy should hold its sessions.
const START_ALLOWANCE: Duration = Duration::from_secs(10);

pub(super) fn warn_of_check(cluster: &PostgresCluster) -> String {
    format!(
        "Even the check restarts the members of {} in {}, one at a time. Like every switchover, that empties unlogged tables.",
        cluster.name_any(),
        cluster.namespace().unwrap_or_default()
    )
}

pub(super) fn warn_of_upgrade(cluster: &PostgresCluster, arguments: &cli::Upgrade, to: i32) -> String {
    let way_back = if arguments.without_backup {
        "Without a backup, that cannot be undone."
    } else {
        "Only a restore undoes that, and new writes have no backup until the first full one ends."
    };
    format!(
        "This upgrades {} in {} to PostgreSQL {to}. {way_back} Writes pause, and direct connections end.",
        cluster.name_any(),
        cluster.namespace().unwrap_or_default()
    )
}

pub(super) fn details(cluster: &PostgresCluster) -> Vec<String> {
    match super::status(cluster) {
        Some(upgrade) if upgrade.step == UpgradeStep::Done => after_upgrade(cluster, upgrade),
        Some(upgrade) => after_check(cluster, upgrade),
        None => Vec::new(),
    }
}

fn after_check(cluster: &PostgresCluster, upgrade: &UpgradeStatus) -> Vec<String> {
    let obstacles = upgrade.obstacles.iter().map(|it| format!("{}: {}", it.code.as_str(), it.message));
    let estimate =
        upgrade.estimated_pause_ms.map(|it| format!("writes would pause for about {}", seconds(it)));
    obstacles
        .chain(estimate)
        .chain(upgrade.warnings.iter().cloned())
        .chain(warn_of_short_hold(cluster))
        .chain(["for minor and agent updates, cancel or finish the upgrade first".to_owned()])
        .collect()
}

fn warn_of_short_hold(cluster: &PostgresCluster) -> Option<String> {
    let hold = cluster.spec.proxy.as_ref()?.hold_timeout;
    let needed = cluster.spec.update.major.as_ref()?.max_pause.as_std() + START_ALLOWANCE;
    (hold.as_std() < needed).then(|| {
        format!(
            "the proxy ends sessions that wait for {hold}; raise spec.proxy.holdTimeout to {needed:?} first"
        )
    })
}

fn after_upgrade(cluster: &PostgresCluster, upgrade: &UpgradeStatus) -> Vec<String> {
    let pause = upgrade.pause_ms.map(|it| format!("writes paused for {}", seconds(it)));
    let backup = cluster.condition(Kind::BackupHealthy).filter(|it| it.status != "True");
    pause
        .into_iter()
        .chain(upgrade.indexes_to_rebuild.iter().map(|it| format!("rebuild at once: {it}")))
        .chain(upgrade.outdated_extensions.iter().map(|it| format!("needs ALTER EXTENSION ... UPDATE: {it}")))
        .chain(upgrade.failure.clone())
        .chain(backup.map(|it| format!("new writes may have no backup yet: {}", it.message)))
        .chain(["the members restart once more, one at a time".to_owned()])
        .collect()
}

fn seconds(millis: i64) -> String {
    format!("{:.1} s", Duration::from_millis(millis.unsigned_abs()).as_secs_f64())
}
