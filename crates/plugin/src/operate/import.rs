//! `restart` of a cluster that waits for its import: begins another attempt, and follows it.

use anyhow::{Result, bail};
use api::health::Kind;
use api::requests::{Request as _, Restart};
use api::{ImportPhase, ImportStatus, PostgresCluster};
use kube::ResourceExt as _;

use super::follow::Progress;
use crate::members;

/// Whether the attempt will not open the cluster unless a user acts.
fn has_ended(import: &ImportStatus) -> bool {
    import.has_failed() || import.awaits_acceptance()
}

/// A restart would discard all that a running attempt has copied.
pub(super) fn ensure_not_running(cluster: &PostgresCluster) -> Result<()> {
    if let Some(import) = cluster.import_status().filter(|it| !has_ended(it)) {
        bail!(
            "{} is importing, and a restart would discard what it has copied; to begin again anyway: kubectl annotate postgrescluster {} -n {} --overwrite {}={:.0}",
            import.member,
            cluster.name_any(),
            cluster.namespace().unwrap_or_default(),
            Restart::ANNOTATION,
            jiff::Timestamp::now()
        );
    }
    Ok(())
}

pub(super) fn progress(cluster: &PostgresCluster) -> Progress {
    let name = cluster.name_any();
    if members::has_status(cluster, Kind::Ready, "True") {
        let doubt = [Kind::ImportSkipped, Kind::ImportSourceChanged]
            .into_iter()
            .find_map(|type_| cluster.condition(type_).filter(|it| it.status != "False"));
        return match doubt {
            Some(doubt) => Progress::Doubtful(format!("{name} accepts writes, but {}", doubt.message)),
            None => Progress::Done(format!("{name} accepts writes; see `kubectl matriarch status {name}`")),
        };
    }
    match cluster.import_status() {
        Some(import) if has_ended(import) && import.is_about(cluster) => {
            Progress::Failed(import.join_obstacles())
        }
        Some(import) if has_ended(import) => Progress::Running("waiting for the next attempt".to_owned()),
        Some(import) if import.phase != ImportPhase::Done => match import.percent() {
            Some(percent) if import.phase == ImportPhase::Rows => Progress::Percent(percent),
            _ => Progress::Running(import.phase.describe().to_owned()),
        },
        _ => Progress::of_condition(cluster, Kind::Ready),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_failure_of_the_new_attempt_ends_the_command() {
        let after = |phase: &str, restarted_at: &str| {
            let mut cluster = members::example(
                json!({"bootstrap": {"import": {"host": "old", "user": "shop"}}}),
                &json!({"import": {"phase": phase, "member": "pg-0", "observedGeneration": 1,
                    "restartedAt": restarted_at, "obstacles": ["no route"], "bytes": 1, "totalBytes": 4}}),
            );
            cluster.annotations_mut().insert(Restart::ANNOTATION.to_owned(), "now".to_owned());
            progress(&cluster)
        };
        assert!(matches!(after("GivenUp", "earlier"), Progress::Running(_)));
        assert_eq!(after("Rows", "now"), Progress::Percent(25));
        assert_eq!(after("Failed", "now"), Progress::Failed("no route".to_owned()));
    }

    #[test]
    fn a_copy_that_lacks_writes_may_be_made_again() {
        let finishing = |report| {
            members::example(
                json!({"bootstrap": {"import": {"host": "old", "user": "shop"}}}),
                &json!({"import": {"phase": "Finishing", "member": "pg-0", "observedGeneration": 1,
                    "obstacles": ["why"], "report": report}}),
            )
        };
        let held = finishing(json!({"changedTables": ["shop.public.orders"]}));
        assert!(ensure_not_running(&held).is_ok() && ensure_not_running(&finishing(json!(null))).is_err());
        assert_eq!(progress(&held), Progress::Failed("why".to_owned()));
    }
}
