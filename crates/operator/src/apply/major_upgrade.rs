//! The only writes during the pause of a major upgrade, and their dry run before it.

use futures::future::join_all;
use kube::ResourceExt as _;
use kubernetes::{Calls, Object};
use serde_json::Value;

use super::{error::ApplyError, settings_patch};
use crate::{
    build::{DesiredCluster, DesiredMembers, major_upgrade::patches::CommitPatches},
    dereference::{ObservedCluster, major_upgrade::ObservedUpgrade},
    writes::strategic_patch,
};

/// Changes the images if the upgrade is committed. Of the spec, only a cancellation and a forced promotion
/// reach the members.
pub(super) async fn write_during_pause(
    calls: &Calls,
    observed: &ObservedCluster,
    upgrade: &ObservedUpgrade,
    desired: Option<&DesiredCluster>,
) -> Result<(), ApplyError> {
    let is_committed = upgrade.stage.is_committed();
    let patched = if is_committed {
        send(calls, &CommitPatches::new(observed, &upgrade.target), false).await
    } else {
        Ok(())
    };
    let action = "change the members' settings during a major upgrade";
    let edited = settings_patch::edit(calls, &observed.cluster, action, |settings| {
        if is_committed {
            settings.version = upgrade.target.to;
        } else if upgrade.target.request(&observed.cluster.spec).is_none() {
            settings.upgrade = None;
        }
        let desired = desired.filter(|it| !it.cluster.spec.paused);
        settings.promote = desired.and_then(|it| it.members.settings.promote.clone());
    });
    patched.and(edited.await)
}

/// Says why the writes after a commit would fail. Makes no request unless the leader is checking.
pub(super) async fn find_refusal(
    calls: &Calls,
    observed: &ObservedCluster,
    members: &DesiredMembers,
) -> Option<String> {
    members.settings.upgrade.as_ref().filter(|upgrade| upgrade.check)?;
    let patches = CommitPatches::new(observed, &observed.facts.upgrade.as_ref()?.target);
    send(calls, &patches, true).await.err().as_ref().map(ApplyError::message)
}

/// An error stops no other write, because clients wait for the last ones.
async fn send(calls: &Calls, patches: &CommitPatches<'_>, dry_run: bool) -> Result<(), ApplyError> {
    let choices = send_together(calls, patches.choices.as_slice(), dry_run).await;
    let sets = send_together(calls, &patches.sets, dry_run).await;
    send_together(calls, &patches.pods, dry_run).await.and(sets).and(choices)
}

async fn send_together<K: Object>(
    calls: &Calls,
    patches: &[(&K, Value)],
    dry_run: bool,
) -> Result<(), ApplyError> {
    let requests: Vec<_> =
        patches.iter().map(|(object, patch)| strategic_patch(calls, *object, patch, dry_run)).collect();
    for (result, (object, _)) in join_all(requests).await.into_iter().zip(patches) {
        result.map_err(|source| ApplyError::object::<K>(&object.name_any(), source))?;
    }
    Ok(())
}
