//! Asks the rule of [`api::volume_deletion`] about a cluster's volumes, and has the operator renew what it needs.

use anyhow::{Result, bail};
use api::PostgresCluster;
use api::names::labels::CHECK_PODS;
use api::volume_deletion::{self, DeletionFacts, VolumeObjection};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::journal::{Journal, Stage};
use super::original::list_claims;
use crate::members;
use crate::operate::follow::Progress;

/// Says why one of these claims must stay. `is_given_up` tells whose diverged WAL the user does not need.
pub(super) fn find_objection<'a>(
    cluster: &PostgresCluster,
    claims: impl IntoIterator<Item = &'a PersistentVolumeClaim>,
    is_given_up: impl Fn(&PersistentVolumeClaim) -> bool,
) -> Option<String> {
    let pod_obstacle =
        cluster.status.as_ref().and_then(|it| it.operator.pod_check.as_ref()?.obstacle.as_deref());
    let objection = claims.into_iter().find_map(|claim| {
        // The operator withdraws its note from the claim of a ready member that has no such WAL.
        let facts =
            DeletionFacts { is_member_ready: false, is_wal_given_up: is_given_up(claim), pod_obstacle };
        volume_deletion::find_objection(claim, cluster, facts)
    })?;
    Some(match objection {
        VolumeObjection::DivergedWal(_) => format!("{objection} --discard, or pass --allow-data-loss"),
        VolumeObjection::NoNewPod(why) => format!("{} could not come back: {why}", cluster.name_any()),
    })
}

/// Fails if a volume of the cluster must stay.
pub(super) async fn ensure_deletable(journal: &Journal, cluster: &PostgresCluster) -> Result<()> {
    let claims = list_claims(&journal.place, &journal.place.name).await?;
    if let Some(why) = find_objection(cluster, &claims, |claim| journal.state.gives_up_wal_of(claim)) {
        bail!(why);
    }
    // Once the members stop, the status no longer shows which of them had returned.
    if journal.state.stage != Stage::JudgeStop
        && let Some(claim) =
            claims.iter().find(|it| may_hide_wal(it, cluster) && !journal.state.gives_up_wal_of(it))
    {
        bail!(
            "the former primary {0} has not rejoined since a failover that may have lost commits, so its volume may be \
            their only copy; let {0} run again, or pass --allow-data-loss",
            volume_deletion::member_of(claim).unwrap_or_default()
        );
    }
    Ok(())
}

/// Whether the volume may hold diverged WAL that nobody has reported. A former leader finds that only when it rejoins.
///
/// The shared rule lacks this, because the operator must still replace the volume of a leader whose node is lost.
pub(super) fn may_hide_wal(claim: &PersistentVolumeClaim, cluster: &PostgresCluster) -> bool {
    let Some((status, member)) = cluster.status.as_ref().zip(volume_deletion::member_of(claim)) else {
        return false;
    };
    let Some(failover) = &status.leader.last_failover else { return false };
    let has_rejoined = members::status(cluster, member).is_some_and(|it| {
        it.streaming == Some(true) || (it.timeline.is_some() && it.timeline == status.leader.timeline)
    });
    let is_bound = claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some());
    let is_newer = claim.metadata.creation_timestamp.as_ref().is_some_and(|time| time.0 > failover.at.0);
    failover.from.as_deref() == Some(member)
        && failover.lost_bytes != Some(0)
        && is_bound
        && !is_newer
        && !has_rejoined
}

/// Returns `None` once the operator has checked the pods during this stage. It does not watch all that they need, so
/// its status may be minutes old.
pub(super) async fn renew_pod_check(
    journal: &Journal,
    cluster: &PostgresCluster,
) -> Result<Option<Progress>> {
    let request = journal.revision();
    if cluster
        .status
        .as_ref()
        .and_then(|it| it.operator.pod_check.as_ref())
        .is_none_or(|it| it.request == request)
    {
        return Ok(None);
    }
    if cluster.annotations().get(CHECK_PODS) != Some(&request) {
        let patch = json!({"metadata": {"annotations": {CHECK_PODS: request}}});
        journal.place.handle(cluster.clone()).patch(patch).await?;
    }
    Ok(Some(Progress::Unseen))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::checks::tests::{NOON, stopped};
    use super::*;

    #[test]
    fn a_former_leader_may_hide_wal_until_it_rejoins_or_nothing_is_lost() {
        let hides = |lost: Option<i64>, mut member: Value, created: &str| {
            member["name"] = json!("pg-1");
            let cluster = stopped(|it| {
                it["status"]["timeline"] = json!(2);
                it["status"]["members"] = json!([member]);
                it["status"]["lastFailover"] =
                    json!({"from": "pg-1", "to": "pg-0", "reason": "", "at": NOON, "lostBytes": lost});
            });
            let claim = json!({"metadata": {"name": "pgdata-pg-1", "creationTimestamp": created}, "spec": {"volumeName": "a"}});
            may_hide_wal(&serde_json::from_value(claim).unwrap(), &cluster)
        };
        let (before, after) = ("2026-12-24T11:00:00Z", "2026-12-24T13:00:00Z");
        assert!(hides(None, json!({}), before));
        assert!(hides(Some(8), json!({"timeline": 1}), before), "it is heard, but not rewound yet");
        assert!(!hides(Some(0), json!({}), before));
        assert!(!hides(None, json!({"timeline": 2}), before));
        assert!(!hides(None, json!({"streaming": true}), before));
        assert!(!hides(None, json!({}), after), "its volume has been replaced");
    }
}
