//! Chooses the repository and the directory to restore, and accepts only those that are known to reach the target.
//!
//! Two things prove that: a rehearsal, or the stopping primary's report that the repository has all WAL.

use anyhow::{Context as _, Result, bail, ensure};
use api::{PostgresBackup, PostgresCluster, Restore, RestoreTarget};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt as _;

use super::journal::{Present, State};
use super::present::report_of;
use crate::operate::{backup, directories};
use crate::{cli, moment};

pub(in crate::operate) fn target(arguments: &cli::Restore) -> RestoreTarget {
    let time = arguments.to.as_ref().map(|to| MicroTime(to.time));
    RestoreTarget { time, lsn: arguments.to_lsn.clone(), ..RestoreTarget::default() }
}

pub(super) fn target_time(restore: &Restore) -> Option<Timestamp> {
    Some(restore.target.as_ref()?.time.as_ref()?.0)
}

/// Without `--repository`, the first one that covers the target is chosen, and a failing one only as a last resort.
pub(super) fn choose(
    cluster: &PostgresCluster,
    backups: &[PostgresBackup],
    arguments: &cli::Restore,
) -> Result<Restore> {
    let (name, named) = (cluster.name_any(), arguments.repository.as_deref());
    backup::ensure_repository(cluster, named)?;
    let restore_from = |repository: &str, directory: &str| Restore {
        repository: Some(repository.to_owned()),
        cluster_uid: Some(directory.to_owned()),
        target: Some(target(arguments)),
        // The target may lie after the first database was dropped.
        allow_missing_database: true,
        ..Restore::default()
    };
    let is_rehearsed = !arguments.no_rehearsal;
    let time = arguments.to.as_ref().filter(|_| arguments.from_directory.is_none()).map(|to| to.time);
    if let Some(earlier) = time.and_then(|time| directories::find_earlier(cluster, backups, named, time)) {
        let restore = restore_from(&earlier.repository, &earlier.directory);
        return ensure_in_window(cluster, &restore, is_rehearsed).map(|()| restore);
    }
    let report = report_of(cluster);
    let directory = arguments.from_directory.as_ref().or(report.map(|it| &it.cluster_uid)).with_context(|| {
        format!("{name} reports no backups; name their directory with --from-directory, which `kubectl get postgresbackups -o yaml` shows as clusterUid")
    })?;
    let problem = |repository: &str| report?.repository(repository)?.problem.as_ref();
    let written = cluster.spec.backup.iter().flat_map(api::Backup::written).map(|it| it.name.as_str());
    let mut candidates: Vec<&str> = named.map_or_else(|| written.collect(), |named| vec![named]);
    candidates.sort_by_key(|repository| {
        let restore = restore_from(repository, directory);
        let mut locations = directories::locations(backups);
        (
            ensure_in_window(cluster, &restore, is_rehearsed).is_err(),
            problem(repository).is_some(),
            ensure_in_window(cluster, &restore, false).is_err(),
            !locations.any(|it| it.repository == *repository && it.directory == *directory),
        )
    });
    let chosen = *candidates.first().with_context(|| format!("{name} writes to no repository"))?;
    let restore = restore_from(chosen, directory);
    ensure_in_window(cluster, &restore, is_rehearsed)?;
    if let Some(problem) = problem(chosen).filter(|_| !is_rehearsed) {
        bail!(
            "the repository {chosen} may lack the target, so leave out --no-rehearsal; it fails: {problem}"
        );
    }
    Ok(restore)
}

/// Fails if the status shows that the target is out of reach. Only a rehearsal can show more than the status does: what
/// another directory has, or that the target precedes a gap.
pub(super) fn ensure_in_window(
    cluster: &PostgresCluster,
    restore: &Restore,
    is_rehearsed: bool,
) -> Result<()> {
    let name = cluster.name_any();
    let directory = restore.cluster_uid.as_deref().unwrap_or_default();
    let Some(report) = report_of(cluster).filter(|it| it.cluster_uid == directory) else {
        ensure!(
            is_rehearsed,
            "the target lies in an earlier directory of {name}, which needs a rehearsal; pass --from-directory {directory} in place of --no-rehearsal"
        );
        return Ok(());
    };
    let Some(time) = target_time(restore) else { return Ok(()) };
    let wanted = restore.repository.as_deref().unwrap_or_default();
    let repository =
        report.repository(wanted).with_context(|| format!("{name} makes no backups in {wanted}"))?;
    let oldest = directories::oldest_backup(repository)
        .with_context(|| format!("the repository {wanted} has no backup yet"))?;
    if time < oldest {
        let restored = cluster.status.as_ref().and_then(|it| it.restored.as_ref()?.cluster_uid.as_ref());
        let hint = restored
            .map_or_default(|it| format!(", or try --from-directory {it}, from which it was restored"));
        bail!(
            "{name} can be restored only from {} on, because its directory in {wanted} has no earlier backup; choose a later time{hint}",
            moment::write(oldest)
        );
    }
    let is_whole =
        repository.gap.is_none() && repository.restorable_from.as_ref().is_some_and(|it| it.0 <= time);
    ensure!(
        is_rehearsed || is_whole,
        "the repository {wanted} lacks some WAL, so only a rehearsal can show that it reaches the target; leave out --no-rehearsal"
    );
    Ok(())
}

/// After the stop: keeps the source if it is proved, and otherwise changes to one that is, unless the user has named it.
pub(super) fn settle(cluster: &PostgresCluster, state: &mut State) -> Result<()> {
    if state.is_rehearsed {
        return ensure_in_window(cluster, &state.restore, true);
    }
    let present = state.present.as_ref().context("nothing shows that the backups reach the target")?;
    let chosen = state.restore.repository.clone().unwrap_or_default();
    let reported = report_of(cluster).into_iter().flat_map(|it| &it.repositories).map(|it| &it.name);
    let others = reported.filter(|_| state.request.repository.is_none());
    let proved = [&chosen]
        .into_iter()
        .chain(others)
        .filter(|name| !present.lacking.contains(name))
        .map(|name| Restore { repository: Some(name.clone()), ..state.restore.clone() })
        .find(|restore| ensure_in_window(cluster, restore, false).is_ok());
    state.restore = proved.with_context(|| {
        format!("the repository {chosen} lacks WAL or a backup, and may not reach the target; name another one, or leave out --no-rehearsal")
    })?;
    Ok(())
}

/// Chooses the source of another target after the deletion, when no cluster is left to rehearse beside.
pub(super) fn retarget(
    state: &State,
    backups: &[PostgresBackup],
    arguments: &cli::Restore,
) -> Result<Restore> {
    let (before, present) = (&state.restore, state.present.as_ref());
    let (repository, directory) = (arguments.repository.as_ref(), arguments.from_directory.as_ref());
    let is_lacking = |it: &Present, repository: &String, directory: &String| {
        it.directory == *directory && it.lacking.contains(repository)
    };
    let locations = directories::locations(backups).filter(|it| {
        repository.is_none_or(|named| *named == it.repository)
            && directory.is_none_or(|named| *named == it.directory)
            && !present.is_some_and(|present| is_lacking(present, &it.repository, &it.directory))
    });
    let found = arguments.to.as_ref().and_then(|to| directories::last_before(locations, to.time));
    let found = found.as_ref();
    let restore = Restore {
        repository: repository.or(found.map(|it| &it.repository)).or(before.repository.as_ref()).cloned(),
        cluster_uid: directory.or(found.map(|it| &it.directory)).or(before.cluster_uid.as_ref()).cloned(),
        target: Some(target(arguments)),
        rehearsal: None,
        ..before.clone()
    };
    let (repository, directory) = restore
        .repository
        .as_ref()
        .zip(restore.cluster_uid.as_ref())
        .context("the journal names no source")?;
    let has_all =
        present.is_some_and(|it| it.directory == *directory && !is_lacking(it, repository, directory));
    let is_on_the_way = (&restore.repository, &restore.cluster_uid)
        == (&before.repository, &before.cluster_uid)
        && target_time(&restore).zip(target_time(before)).is_some_and(|(new, old)| new <= old);
    ensure!(
        has_all || is_on_the_way || arguments.allow_data_loss,
        "nothing shows that the directory {directory} of {repository} reaches that target, so the cluster could open without some commits; choose another one, or pass --allow-data-loss"
    );
    Ok(restore)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::checks::tests::{NOON, stopped};
    use super::*;

    #[test]
    fn a_target_before_the_window_is_refused_and_one_before_a_gap_needs_a_rehearsal() {
        const EARLY: &str = "2026-12-24T11:59:59Z";
        let whole = stopped(|_| {});
        let gap = json!({"lastSegment": "7", "cause": "Dropped"});
        let open_gap = stopped(|it| it["status"]["backup"]["repositories"][0]["gap"] = gap);
        // A backup after a gap closes it, and the window then begins with that backup.
        let earlier = json!([{"name": "F", "type": "full", "startedAt": EARLY, "duration": "1s",
            "restorableFrom": EARLY, "size": 1, "storedSize": 1}]);
        let closed_gap = stopped(|it| it["status"]["backup"]["repositories"][0]["backups"] = earlier);
        for (case, cluster, directory, time, with_rehearsal, without) in [
            ("in the window", &whole, "own", NOON, true, true),
            ("before the first backup", &whole, "own", EARLY, false, false),
            ("before an open gap", &open_gap, "own", NOON, true, false),
            ("before a closed gap", &closed_gap, "own", EARLY, true, false),
            ("after a closed gap", &closed_gap, "own", NOON, true, true),
            ("in another directory", &whole, "earlier", EARLY, true, false),
        ] {
            let restore = json!({"repository": "a", "clusterUid": directory, "target": {"time": time}});
            let restore: Restore = serde_json::from_value(restore).unwrap();
            let is_accepted = |is_rehearsed| ensure_in_window(cluster, &restore, is_rehearsed).is_ok();
            assert_eq!((is_accepted(true), is_accepted(false)), (with_rehearsal, without), "{case}");
        }
    }
}
