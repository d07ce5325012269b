//! Lets a restore repeat another one that has passed its verification, so that the same data is not verified twice.
//!
//! A restore gives a proof of its result. The next one skips its verification only if its own proof would be the same.

use api::{Restore, RestoreEnd, RestoreProof, RestoreTarget, Restored};
use backup::Info;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::plan::RestorePlan;
use crate::acts::collations::platform;

/// A digest of what a restore is asked for, and of the libraries by whose order it verifies the indexes.
pub(super) fn digest_request(restore: &Restore, repository: &str, directory: &str) -> String {
    let Restore { target, backup, repository_as_of, .. } = restore;
    let request = json!([repository, directory, target, backup, repository_as_of, platform::name()]);
    BASE64_STANDARD.encode(digest(&SHA256, request.to_string().as_bytes()))
}

/// Returns the restore with the backup and the position of its rehearsal. A target time alone could end later than
/// it did then, because the archive has grown. Returns it unchanged if the rehearsal cannot be repeated.
pub(super) fn pin(restore: &Restore, request: &str, info: &Info) -> Restore {
    let Some(proof) = restore.rehearsal.as_deref() else { return restore.clone() };
    if proof.request != request || !info.backup.iter().any(|backup| backup.label == proof.backup) {
        tracing::info!(
            "the rehearsal was of another restore, or its backup has expired, so it does not count"
        );
        return restore.clone();
    }
    let (lsn, timeline) = (Some(proof.lsn.clone()), Some(proof.timeline));
    // The position is the end of the last restored record, and so the beginning of the next one.
    let target = RestoreTarget { lsn, timeline, exclusive: true, ..RestoreTarget::default() };
    Restore { backup: Some(proof.backup.clone()), target: Some(target), ..restore.clone() }
}

/// What this restore proves once it is verified. There is no proof of a doubtful end, because a restore to its
/// position would not notice the doubt again.
pub(super) fn proof_of(
    request: String,
    plan: &RestorePlan,
    restored: &Restored,
) -> Option<Box<RestoreProof>> {
    let is_certain = restored.end == Some(RestoreEnd::Target)
        && restored.abandoned_timelines.is_empty()
        && restored.later_timeline.is_none();
    let (backup, lsn) = (plan.backup.label.clone(), restored.lsn.clone());
    is_certain.then(|| Box::new(RestoreProof { request, backup, timeline: plan.timeline, lsn }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bootstrap::restore::plan::tests::{at, info, plan};

    fn prove(request: &str, end: &str) -> Option<Box<RestoreProof>> {
        let restored = serde_json::from_value(json!({"lsn": "0/3000000", "end": end})).unwrap();
        proof_of(request.to_owned(), &plan(at(1500)).unwrap(), &restored)
    }

    #[test]
    fn a_rehearsal_counts_only_for_the_same_request_and_while_its_backup_exists() {
        let asked = Restore { target: Some(at(1500)), ..Restore::default() };
        let request = digest_request(&asked, "main", "uid");
        let rehearsed = Restore { rehearsal: prove(&request, "Target"), ..asked };
        let pinned = pin(&rehearsed, &digest_request(&rehearsed, "main", "uid"), &info());
        assert_eq!(pinned.backup.as_deref(), Some("one"));
        assert_eq!(json!(pinned.target), json!({"lsn": "0/3000000", "timeline": 4, "exclusive": true}));

        let later = Restore { target: Some(at(1501)), ..rehearsed.clone() };
        for (restore, repository, directory) in
            [(&later, "main", "uid"), (&rehearsed, "other", "uid"), (&rehearsed, "main", "other")]
        {
            assert_eq!(pin(restore, &digest_request(restore, repository, directory), &info()), *restore);
        }
        let mut expired = info();
        expired.backup.remove(0);
        assert_eq!(pin(&rehearsed, &request, &expired), rehearsed);
    }

    #[test]
    fn only_a_reached_target_is_proved() {
        assert_eq!(["EndOfArchive", "BeforeTarget"].map(|end| prove("request", end)), [None, None]);
    }
}
