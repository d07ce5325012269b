//! Repeats the phase of a PostgresBackup in the fields that Helm and Flux read.

use api::{
    PostgresBackup,
    backups::{BackupPhase, PostgresBackupStatus},
    health::{Kind, Reason, WantedCondition, merge},
};
use jiff::Timestamp;

/// Completes `status`, which is about to replace that of `object`.
pub(super) fn with_conditions(
    object: &PostgresBackup,
    status: PostgresBackupStatus,
    now: Timestamp,
) -> PostgresBackupStatus {
    let Some(phase) = status.phase else { return status };
    let condition = |type_, is_true, reason, otherwise: &str| {
        WantedCondition::new(type_, is_true, reason, status.message.as_deref().unwrap_or(otherwise))
    };
    let failed = |type_, is_true| condition(type_, is_true, Reason::Failed, "the backup has failed");
    let wanted = match phase {
        BackupPhase::Pending => {
            vec![condition(Kind::Ready, false, Reason::Pending, "the backup has not started")]
        }
        BackupPhase::Running => {
            vec![condition(Kind::Ready, false, Reason::Running, "the backup is being made")]
        }
        BackupPhase::Completed => {
            vec![condition(Kind::Ready, true, Reason::Completed, "the backup is complete")]
        }
        BackupPhase::Failed => vec![failed(Kind::Ready, false), failed(Kind::Stalled, true)],
        // With a false `Ready`, an old request that is still in Git would hold up every later release.
        BackupPhase::Expired => Vec::new(),
    };
    let before = object.status.as_ref().map_or_default(|status| status.conditions.as_slice());
    let observed_generation = object.metadata.generation;
    let conditions = merge(before, wanted, observed_generation, now);
    PostgresBackupStatus { observed_generation, conditions, ..status }
}

/// The status of an object that cannot be read. It keeps its phase, which its correction would not bring back.
pub(super) fn refused(object: &PostgresBackup, why: String, now: Timestamp) -> PostgresBackupStatus {
    let (before, observed_generation) =
        (object.status.clone().unwrap_or_default(), object.metadata.generation);
    let wanted = [(Kind::Ready, false), (Kind::Stalled, true)]
        .map(|(type_, is_true)| WantedCondition::new(type_, is_true, Reason::Refused, &why));
    let conditions = merge(&before.conditions, wanted.into(), observed_generation, now);
    PostgresBackupStatus { observed_generation, conditions, message: Some(why), ..before }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_conditions_follow_the_phase_and_then_stay_the_same() {
        let object = json!({"metadata": {"generation": 1}, "spec": {"cluster": {"name": "pg"}}});
        let mut object: PostgresBackup = serde_json::from_value(object).unwrap();
        for (phase, wanted) in [
            (BackupPhase::Running, "Ready False"),
            (BackupPhase::Failed, "Ready False Stalled True"),
            (BackupPhase::Completed, "Ready True"),
            (BackupPhase::Expired, ""),
        ] {
            let bare = PostgresBackupStatus { phase: Some(phase), ..PostgresBackupStatus::default() };
            let status = with_conditions(&object, bare.clone(), Timestamp::UNIX_EPOCH);
            let words: Vec<&str> =
                status.conditions.iter().flat_map(|it| [&*it.type_, &*it.status]).collect();
            assert_eq!((words.join(" ").as_str(), status.observed_generation), (wanted, Some(1)));
            object.status = Some(status.clone());
            assert_eq!(with_conditions(&object, bare, Timestamp::MAX), status);
        }
    }
}
