//! Checks that WAL reaches the repositories, and that they can be restored.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::health::Kind;
use api::names::{self, paths};
use api::{PostgresCluster, RepositoryStatus};
use serde_json::{Value, json};

use super::patience::{Finding, wait_for};
use super::rows;
use crate::cluster::{Cluster, HANG_LIMIT};
use crate::faults::exec;
use crate::life::clients::ledger::{Reach, show_time};
use crate::life::clients::{Clients, micros};
use crate::snapshot::ClusterSnapshot;
use crate::steps::sql_on;
use crate::wait;
use crate::world::{E2eWorld, now};

/// The status moves the end of the window every five minutes, and a segment is archived after one.
const MAX_WINDOW_AGE: Duration = Duration::from_mins(7);
const OPEN_TEAM_ROLES: &str = "SELECT rolname FROM pg_roles WHERE rolname LIKE 'team-%' AND rolcanlogin";
/// The message comes first, because PostgreSQL does not switch an empty segment.
const SWITCH_WAL: &str =
    "SELECT pg_logical_emit_message(false, 'life', ''); SELECT pg_walfile_name(pg_switch_wal())";

pub(super) async fn ensure_archived(
    world: &E2eWorld,
    cluster: &Cluster,
    seen: &ClusterSnapshot,
    clients: &Clients,
) -> Result<()> {
    if written_repositories(seen).is_empty() {
        return Ok(());
    }
    let clusters = world.api::<PostgresCluster>(&cluster.namespace);
    // The backups come first, since their retention could remove the segment before it is seen.
    wait_for("the backups become healthy", async || {
        let status = clusters.get(&cluster.name).await?.status.unwrap_or_default();
        let condition = status.operator.conditions.iter().find(|it| it.type_ == Kind::BackupHealthy);
        let repositories = status.leader.backup.iter().flat_map(|backup| &backup.repositories);
        let running: Vec<_> = repositories.filter_map(|it| Some((&it.name, it.running.as_ref()?))).collect();
        Ok(if running.is_empty() && condition.is_some_and(|it| it.status == "True") {
            Finding::Reached(())
        } else {
            Finding::pending(format!("{running:?}"), format!("{condition:?}, running: {running:?}"))
        })
    })
    .await?;
    let switched_at = now();
    ensure_segment_arrives(world, cluster, seen).await?;
    clients.archived_until.set(switched_at);
    wait::until("each restorable window ends at most seven minutes ago", HANG_LIMIT, async || {
        let backup = clusters.get(&cluster.name).await?.status.and_then(|status| status.leader.backup);
        let repositories = backup.context("the status has no backups")?.repositories;
        let stale = repositories.iter().find(|repository| !has_recent_window(repository, switched_at));
        wait::when(stale.is_none(), || format!("{stale:?}"))
    })
    .await
}

fn written_repositories(seen: &ClusterSnapshot) -> Vec<&str> {
    let backup = seen.cluster.iter().filter_map(|cluster| cluster.spec.backup.as_ref());
    backup.flat_map(|it| &it.repositories).filter(|it| !it.read_only).map(|it| it.name.as_str()).collect()
}

fn has_recent_window(repository: &RepositoryStatus, now: u64) -> bool {
    let end = repository.restorable_until.as_ref().map_or(0, micros);
    repository.restorable_from.is_some() && Duration::from_micros(now.saturating_sub(end)) <= MAX_WINDOW_AGE
}

/// Lists the stores themselves, because a faulty agent may call a segment archived that it never sent.
async fn ensure_segment_arrives(world: &E2eWorld, cluster: &Cluster, seen: &ClusterSnapshot) -> Result<()> {
    let leader = &seen.leader_pod()?.name;
    let answer = sql_on(world, cluster, leader, SWITCH_WAL).await?;
    let segment = answer.lines().next_back().context("the switch names no segment")?;
    let program = format!("{}/pgbackrest", paths::PGBACKREST);
    for repository in written_repositories(seen) {
        let configuration =
            format!("--config={}/pgbackrest/archive-{repository}/pgbackrest.conf", paths::TLS);
        let list = [program.as_str(), &configuration, "repo-ls", "--recurse", "archive"];
        wait_for(&format!("{segment} of {leader} reaches the repository {repository}"), async || {
            let files = exec(world, &cluster.namespace, leader, &list).await?;
            let lack = || format!("it is missing, and the last file is {:?}", files.lines().next_back());
            Ok(Finding::unless((!lists_segment(&files, segment)).then(lack)))
        })
        .await?;
    }
    Ok(())
}

fn lists_segment(files: &str, segment: &str) -> bool {
    let name = format!("/{segment}-");
    files.lines().any(|file| file.contains(&name) && !file.contains(".pgbackrest.tmp"))
}

/// Restores a drawn moment into a second cluster, which stays if it is wrong.
pub(super) async fn ensure_restorable(
    world: &E2eWorld,
    cluster: &Cluster,
    clients: &Clients,
    dice: u64,
) -> Result<()> {
    let original = world.api::<PostgresCluster>(&cluster.namespace).get(&cluster.name).await?;
    let Some(backup) = original.status.as_ref().and_then(|status| status.leader.backup.as_ref()) else {
        return Ok(());
    };
    let index = usize::try_from(dice >> 32)? % backup.repositories.len().max(1);
    let Some(repository) = backup.repositories.get(index) else { return Ok(()) };
    let moment = clients.draw_moment(repository, dice)?;
    let time = show_time(moment);
    let name = format!("copy{}", world.next_number());
    world.say(format!("restoring {time} from {} into {name}", repository.name));
    let spec = json!(original.spec);
    let change = json!({"metadata": {"name": name}, "spec": {
        "instances": 1, "deletionPolicy": "Delete", "version": spec["version"], "image": spec["image"],
        "storage": spec["storage"], "backup": backup_of_copy(&spec),
        "bootstrap": {"restore": {
            "cluster": cluster.name, "repository": repository.name, "target": {"time": time},
        }},
    }});
    let copy = Cluster::minimal(world, &cluster.namespace, &change).await?;
    let seen = wait_for(&format!("{name} is restored to {time}"), async || {
        let seen = copy.snapshot(world).await?;
        let Some(lack) = seen.deficiency(1) else { return Ok(Finding::Reached(seen)) };
        let conditions = [Kind::SpecValid, Kind::Ready].map(|type_| Some(&seen.condition(type_)?.message));
        Ok(Finding::pending(&lack, format!("{lack}; {conditions:?}")))
    })
    .await?;
    rows::wait_for_writes(world, cluster, clients, moment).await?;
    rows::ensure_rows(world, &copy, &names::pod(&name, 0), clients, Reach::Exactly(moment), false).await?;
    let open = sql_on(world, &copy, &names::pod(&name, 0), OPEN_TEAM_ROLES).await?;
    ensure!(open.trim().is_empty(), "roles of the original's resources log in to the copy: {open}");
    if !written_repositories(&seen).is_empty() {
        // The first backup waits for its own WAL, so it shows that the copy archives.
        copy.wait_for_condition(world, Kind::BackupHealthy, |it| it.status == "True").await?;
        ensure_segment_arrives(world, &copy, &seen).await?;
    }
    copy.delete_and_wait(world).await
}

/// A copy inherits a history whose later forks it has not reached, and must archive all the same. It gets a
/// prefix beside the original's, where `restore.optional` does not look. Null if there is no such place.
fn backup_of_copy(spec: &Value) -> Value {
    let mut repositories = spec["backup"]["repositories"].as_array().into_iter().flatten();
    let Some(source) = repositories.find(|it| it["s3"]["prefix"].is_string()) else { return Value::Null };
    let mut own = json!({"name": "own", "s3": source["s3"], "encryptionSecret": source["encryptionSecret"]});
    own["s3"]["prefix"] = json!("restored-copies");
    json!({"repositories": [own]})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_complete_segment_counts() {
        let segment = "000000030000000000000007";
        let lists = |file: &str| lists_segment(&format!("postgres/17-1/0000000300000000/{file}\n"), segment);
        assert!(lists("000000030000000000000007-5d.zst"));
        assert!(!lists("000000030000000000000008-5d.zst"));
        assert!(!lists("000000030000000000000007.partial-5d.zst"));
        assert!(!lists("000000030000000000000007-5d.zst.pgbackrest.tmp"));
    }

    #[test]
    fn a_window_must_exist_and_end_recently() {
        let time = "1970-01-01T00:01:00Z";
        let status = json!({"name": "main", "restorableFrom": time, "restorableUntil": time});
        let status = serde_json::from_value(status).unwrap();
        assert!(has_recent_window(&status, 480_000_000));
        assert!(!has_recent_window(&status, 481_000_000));
        assert!(!has_recent_window(&RepositoryStatus::default(), 0));
    }
}
