//! Checks that a settled cluster keeps its commits on two nodes, and that its spec cannot lose a needed `whenShort`.

use anyhow::{Result, ensure};
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::cluster::clusters;
use crate::life::Life;
use crate::life::expected::CLUSTER;
use crate::life::handle::is_invalid;
use crate::snapshot::ClusterSnapshot;

/// Describes an electorate in which the standbys on the leader's node can acknowledge a commit by themselves,
/// although another node has one too.
pub(super) fn commits_on_one_node(seen: &ClusterSnapshot) -> Option<String> {
    let node = &seen.leader_pod().ok()?.node;
    let electorate = seen.record.as_ref()?.current_electorate()?;
    let is_beside = |name: &str| seen.member(name).is_some_and(|pod| pod.node == *node);
    let beside = electorate.members.iter().filter(|member| is_beside(&member.name.0)).count();
    let acks = usize::try_from(electorate.acks).ok()?;
    (acks <= beside && beside < electorate.members.len())
        .then(|| format!("a commit needs {acks} standbys, and {beside} share the leader's node"))
}

/// Removes `whenShort` in a dry run. That must be refused exactly if the loss of one standby would stop writes.
pub(super) async fn ensure_choice_is_demanded(life: &Life<'_>) -> Result<()> {
    let removal = Patch::Merge(json!({"spec": {"durability": {"whenShort": null}}}));
    let clusters = clusters(life.world, &life.cluster().namespace);
    let is_refused = life
        .retry("the removal of whenShort is answered", async || {
            let answer = clusters.patch(CLUSTER, &PatchParams::default().dry_run(), &removal).await;
            match answer.map_err(anyhow::Error::from) {
                Err(error) if !is_invalid(&error) => Err(error),
                answer => Ok(answer.is_err()),
            }
        })
        .await?;
    let expected = life.expected();
    let verdict = if is_refused { "refused" } else { "accepted" };
    ensure!(
        is_refused == expected.site().must_state_when_short(),
        "without whenShort, this spec is {verdict}: {}",
        expected.spec()
    );
    Ok(())
}
