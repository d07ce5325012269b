//! The condition `Restored`: whether a restored cluster has the data that was asked for.

use api::{
    RestoreEnd, Restored,
    health::{Kind, Reason, WantedCondition},
};
use jiff::SignedDuration;

pub(in crate::status) mod drill;
pub(in crate::status) mod skipped;

/// Returns `None` if the member that restored the cluster did not say why the restore ended.
pub(in crate::status) fn restored(restored: &Restored) -> Option<WantedCondition> {
    let Restored {
        end,
        seconds_before_target,
        unusable_databases,
        missing_segment,
        cluster_uid,
        later_cluster_uid,
        collation_change,
        unconfirmed_by,
        ..
    } = restored;
    let rehearsal =
        restored.verified_in_rehearsal.then(|| "it was verified in the rehearsal, and not again".to_owned());
    let ends = [
        Some(describe_data(restored)),
        rehearsal,
        describe_cron_jobs(restored),
        describe_repository(restored),
    ];
    let ends = ends.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let abandoned = describe_abandoned_wal(restored);
    let ends = abandoned.as_ref().map_or_else(|| ends.clone(), |abandoned| format!("{ends}; {abandoned}"));
    if let Some((uid, later)) = cluster_uid.as_ref().zip(later_cluster_uid.as_ref()) {
        let message = format!(
            "the directory {uid} is restored, but the database went on in {later}, and its writes \
             are missing: {ends}; if {later} has a backup, restore that directory to get them, as in \
             docs/go-back-in-time.md"
        );
        return Some(WantedCondition::unknown(Kind::Restored, Reason::LaterWritesMissing, message));
    }
    if let Some(segment) = missing_segment {
        let message = format!(
            "the archive lacks the WAL segment {segment}, so the few later ones could not be replayed: \
             {ends}; that happens when the original is lost while it archives, so check for missing writes \
             before you rely on this cluster"
        );
        return Some(WantedCondition::unknown(Kind::Restored, Reason::EndsAtMissingSegment, message));
    }
    if let Some(original) = unconfirmed_by {
        let message = format!(
            "everything that was archived is restored, but {original} has not told where its WAL ends, so \
             its volumes may have later writes: {ends}; check for missing writes before you delete those \
             volumes, or restore again while {original} has a primary, or at the active site if it is a \
             standby site"
        );
        return Some(WantedCondition::unknown(Kind::Restored, Reason::EndUnconfirmed, message));
    }
    let (reason, outcome) = match (*end)? {
        RestoreEnd::Target => (Reason::TargetReached, "the target was reached"),
        RestoreEnd::EndOfArchive => (Reason::EndOfArchive, "everything that was archived is restored"),
        RestoreEnd::BeforeTarget => {
            let short = SignedDuration::from_secs((*seconds_before_target)?);
            let message = format!(
                "the archive ends {short:#} before bootstrap.restore.target.time: {ends}; either the \
                 original wrote nothing in that time, or its last WAL was not archived, so check for missing \
                 writes before you rely on this cluster"
            );
            return Some(WantedCondition::unknown(Kind::Restored, Reason::EndsBeforeTarget, message));
        }
    };
    let message = format!("{outcome}; {ends}");
    Some(if abandoned.is_some() {
        WantedCondition::unknown(Kind::Restored, Reason::WalAbandoned, ends)
    } else if restored.doubtful_repository.is_some() {
        WantedCondition::unknown(Kind::Restored, Reason::EndUnconfirmed, ends)
    } else if restored.missing_modules.is_some() {
        WantedCondition::unknown(Kind::Restored, Reason::ModulesMissing, message)
    } else if !unusable_databases.is_empty() {
        WantedCondition::unknown(Kind::Restored, Reason::DatabaseUnusable, message)
    } else if collation_change.is_some() {
        WantedCondition::unknown(Kind::Restored, Reason::CollationsDiffer, message)
    } else {
        WantedCondition::new(Kind::Restored, true, reason, message)
    })
}

/// Says where the data ends, and which parts of it cannot be used.
fn describe_data(restored: &Restored) -> String {
    let Restored { lsn, last_commit, unusable_databases, collation_change, missing_modules, .. } = restored;
    let ends = match last_commit {
        Some(time) => format!("the data ends at {lsn}, and its last commit was at {}", time.0),
        None => format!("the data ends at {lsn}, without a commit after the backup"),
    };
    let unusable = (!unusable_databases.is_empty()).then(|| {
        format!(
            "DROP DATABASE had begun by then, so these databases accept no connections: {}; drop them \
             again unless you have done so since, or restore to an earlier time to get them back",
            unusable_databases.join(", ")
        )
    });
    let ends = unusable.as_ref().map_or_else(|| ends.clone(), |unusable| format!("{ends}; {unusable}"));
    let ends = match collation_change {
        Some(change) => {
            format!("{ends}; {change}; follow docs/reference/collations.md, unless you have done so since")
        }
        None => ends,
    };
    let Some(modules) = missing_modules else { return ends };
    format!(
        "{ends}; statements fail if they need these modules of extensions, which did not load: {modules}; \
         write the original's spec.image, spec.postgres.extensionImages and sharedPreloadLibraries, unless \
         you have done so since"
    )
}

fn describe_cron_jobs(restored: &Restored) -> Option<String> {
    let jobs: Vec<_> = restored.deactivated_cron_jobs.iter().map(i64::to_string).collect();
    (!jobs.is_empty()).then(|| {
        format!(
            "these jobs of pg_cron were deactivated, because the original may run them: {}; to run one \
             here, call cron.alter_job(ID, active := true)",
            jobs.join(", ")
        )
    })
}

fn describe_repository(restored: &Restored) -> Option<String> {
    restored.doubtful_repository.as_ref().map(|name| {
        format!(
            "the repository {name} may have later writes, because it did not answer or has later WAL, so \
             check for missing writes before you rely on this cluster, or restore from there"
        )
    })
}

fn describe_abandoned_wal(restored: &Restored) -> Option<String> {
    if let Some(later) = restored.later_timeline {
        return Some(format!(
            "the original went on with timeline {later}, of which no WAL is archived, so the data lacks \
             those writes and may have some that the failover abandoned; check it before you rely on this \
             cluster"
        ));
    }
    let timelines: Vec<_> = restored.abandoned_timelines.iter().map(i64::to_string).collect();
    (!timelines.is_empty()).then(|| {
        format!(
            "a failover abandoned WAL there, which may have further commits from before the target time; to \
             get them, restore into another cluster with bootstrap.restore.target.timeline set to {}",
            timelines.join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_repository_is_a_doubt_and_deactivated_jobs_are_none() {
        let judge = |field: &str, value: serde_json::Value| {
            let status = serde_json::json!({"lsn": "0/1", "end": "EndOfArchive", field: value});
            restored(&serde_json::from_value(status).unwrap()).unwrap()
        };
        let doubtful = judge("doubtfulRepository", "offsite".into());
        assert_eq!((doubtful.status, doubtful.reason), (None, Reason::EndUnconfirmed));
        assert!(doubtful.message.contains("repository offsite"));
        let copy = judge("deactivatedCronJobs", vec![1, 3].into());
        assert_eq!(copy.status, Some(true));
        assert!(copy.message.contains("1, 3; to run one"));
        let repeated = judge("verifiedInRehearsal", true.into());
        assert!(repeated.status == Some(true) && repeated.message.contains("verified in the rehearsal"));
    }

    #[test]
    fn changed_collations_are_named_beside_any_other_doubt() {
        for (end, reason) in
            [("Target", Reason::CollationsDiffer), ("BeforeTarget", Reason::EndsBeforeTarget)]
        {
            let status = serde_json::json!({"lsn": "0/1", "end": end, "secondsBeforeTarget": 1,
                "collationChange": "app.public.names"});
            let condition = restored(&serde_json::from_value(status).unwrap()).unwrap();
            assert_eq!((condition.status, condition.reason), (None, reason));
            assert!(condition.message.contains("app.public.names"));
        }
    }
}
