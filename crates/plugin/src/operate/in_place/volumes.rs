//! Asks the rule of [`api::volume_deletion`] about a cluster's volumes, and has the operator renew what it needs.

use anyhow::{Result, bail};
use api::PostgresCluster;
use api::names::labels::CHECK_PODS;
use api::volume_deletion::{self, DeletionFacts, VolumeObjection};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::journal::Journal;
use super::original::list_claims;
use crate::operate::follow::Progress;

/// Says why one of these claims must stay. `is_given_up` tells whose diverged WAL the user does not need.
pub(super) fn find_objection<'a>(
    cluster: &PostgresCluster,
    claims: impl IntoIterator<Item = &'a PersistentVolumeClaim>,
    is_given_up: impl Fn(&PersistentVolumeClaim) -> bool,
) -> Option<String> {
    let pod_obstacle = cluster.status.as_ref().and_then(|it| it.pod_check.as_ref()?.obstacle.as_deref());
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
    Ok(())
}

/// Returns `None` once the operator has checked the pods during this stage. It does not watch all that they need, so
/// its status may be minutes old.
pub(super) async fn renew_pod_check(
    journal: &Journal,
    cluster: &PostgresCluster,
) -> Result<Option<Progress>> {
    let request = journal.revision();
    if cluster.status.as_ref().and_then(|it| it.pod_check.as_ref()).is_none_or(|it| it.request == request) {
        return Ok(None);
    }
    if cluster.annotations().get(CHECK_PODS) != Some(&request) {
        let patch = json!({"metadata": {"annotations": {CHECK_PODS: request}}});
        journal.place.handle(cluster.clone()).patch(patch).await?;
    }
    Ok(Some(Progress::Unseen))
}
