//! Decides the next step of a request to replace volumes by smaller ones, or by those of another class.
//!
//! Each stage begins only when the result of the previous one has been read back, so the operator may crash
//! anywhere:
//! 1. The selection of claims is stored, and the sizes that their pools have grown to are forgotten.
//! 2. The selected claims are annotated as retired.
//! 3. The StatefulSets get claim templates that ignore the retired claims.
//! 4. One member at a time goes through [`reclone`].

use std::collections::BTreeMap;

use api::{
    PoolRole,
    requests::{Reclone, ReplaceVolumes, Request as _, RequestReason as Reason, RequestState},
};
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};

use super::{
    Verdict, final_status, is_member,
    reclone::{self, RecloneStep},
};
use crate::dereference::leadership::Leadership;
use crate::{
    build::{config_map, plan::targets::Targets},
    dereference::{ObservedCluster, claims, facts::ClusterFacts, pool_id::PoolId},
    validate::cluster::ValidatedCluster,
};

mod checks;
mod seen_values;
mod selection;

use checks::{
    Checked, check_deletion, check_ready, check_refusals, check_sizes, check_template, check_usage_known,
    stop,
};
use seen_values::SeenValues;
use selection::{OldVolume, Selection};

const RETIRING: &str = "the old volume claims are marked as retired";
const REPEATED: &str = "the annotation has had this value before, and each value runs only once; to replace volumes again, write a new one";

#[derive(Clone, Debug, Default)]
pub struct VolumeReplacement {
    /// `None` if there is no request.
    pub verdict: Option<Verdict<RecloneStep>>,
    /// The claims whose annotation changes, each with whether it becomes retired.
    pub retirements: Vec<(PersistentVolumeClaim, bool)>,
    pub needs_usage: bool,
    selection: Option<Selection>,
    seen: SeenValues,
    /// The pools whose claims are being selected now.
    reset_pools: Vec<PoolId>,
}

impl VolumeReplacement {
    pub fn decide(observed: &ObservedCluster, cluster: &ValidatedCluster, targets: &Targets) -> Self {
        let Some(request) = ReplaceVolumes::text(&observed.cluster) else {
            return Self { retirements: retirements(observed, &[]), ..Self::default() };
        };
        let stored = Selection::stored_for(request, observed);
        let mut old = OldVolume::find_all(observed, cluster);
        old.retain(|volume| stored.as_ref().is_none_or(|stored| stored.includes(volume.claim)));
        let seen = SeenValues::up_to(request, observed);
        let next = if seen.is_repeated() {
            stop(Reason::Repeated, REPEATED)
        } else {
            judge(observed, cluster, targets, stored.as_ref(), &old)
        };
        let mut result = Self { selection: stored.clone(), seen, ..Self::default() };
        let verdict = match next {
            Ok(Next::Select) => {
                result.selection = Some(Selection::new(request, &old));
                result.reset_pools = old.iter().map(|volume| volume.pool.id.clone()).collect();
                Verdict::new(Reason::InProgress, RETIRING)
            }
            Ok(Next::Replace(volume)) => replace(&observed.facts, volume),
            Err(verdict) => *verdict,
        };
        let is_over = matches!(verdict.reason.state(), RequestState::Done | RequestState::Refused);
        // Until it has selected, a request keeps the annotations of the one that it replaces. Otherwise the
        // volumes that are new already would grow back.
        if is_over || stored.is_some() {
            result.retirements = retirements(observed, if is_over { &[] } else { &old });
        }
        Self { verdict: Some(verdict), needs_usage: !is_over && old.iter().any(OldVolume::shrinks), ..result }
    }

    /// [`config_map::templates`] with the state of the request.
    pub(crate) fn templates(
        &self,
        cluster: &ValidatedCluster,
        mut data: BTreeMap<String, String>,
    ) -> ConfigMap {
        data.extend(self.selection.as_ref().and_then(Selection::to_entry));
        data.extend(self.seen.to_entry());
        let mut cluster = cluster.clone();
        for pool in &self.reset_pools {
            cluster.choices.grown_sizes.remove(pool.name());
        }
        config_map::templates(&cluster, data)
    }
}

/// The verdict while the spec is refused.
pub fn blocked(observed: &ObservedCluster) -> Verdict<RecloneStep> {
    final_status::<ReplaceVolumes>(&observed.cluster).map_or_else(Verdict::blocked, Verdict::repeat)
}

/// A retired claim that no member uses stays retired, because it would make all other volumes large again.
fn retirements(observed: &ObservedCluster, old: &[OldVolume<'_>]) -> Vec<(PersistentVolumeClaim, bool)> {
    let change = |claim: &PersistentVolumeClaim| {
        let (pod, is_retired) = (claims::pod_of(claim)?, claims::is_retired(claim));
        let is_unused = || !is_member(&observed.facts, pod) || claim.metadata.deletion_timestamp.is_some();
        let wanted = old.iter().any(|volume| volume.pod == pod) || (is_retired && is_unused());
        (wanted != is_retired).then(|| (claim.clone(), wanted))
    };
    observed.objects.claims.iter().filter_map(change).collect()
}

enum Next<'a> {
    Select,
    Replace(&'a OldVolume<'a>),
}

fn judge<'a>(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    targets: &Targets,
    selection: Option<&Selection>,
    old: &'a [OldVolume<'a>],
) -> Checked<Next<'a>> {
    let facts = &observed.facts;
    let earlier = final_status::<ReplaceVolumes>(&observed.cluster).map(Verdict::repeat);
    if let Some(verdict) = earlier.or_else(|| Verdict::held_up(Some(cluster))) {
        return Err(Box::new(verdict));
    }
    if facts.instances == 0 {
        return stop(Reason::Stopped, "the cluster was stopped with instances: 0; start it, and ask again");
    }
    let due = in_order(facts, old);
    // A volume that is being deleted can no longer be saved by a refusal.
    let intact: Vec<_> =
        due.iter().copied().filter(|it| it.claim.metadata.deletion_timestamp.is_none()).collect();
    for volume in &intact {
        check_refusals(observed, volume)?;
        check_deletion(observed, targets, volume)?;
    }
    let renewed = selection.map_or_default(|it| renewed_members(observed, it));
    check_sizes(observed, &intact, !renewed.is_empty())?;
    for pod in renewed.iter().chain(&facts.wanted_electable()) {
        check_ready(facts, pod, renewed.contains(pod))?;
    }
    match facts.leadership {
        Leadership::Led { writable: true, .. } => {}
        Leadership::StandbySite => return stop(Reason::OtherSite, crate::site::requests::NEEDS_PRIMARY),
        Leadership::Led { writable: false, .. }
        | Leadership::Unknown
        | Leadership::Uninitialised
        | Leadership::Leaderless => return stop(Reason::NoLeader, "no member accepts writes"),
    }
    for volume in due.iter().filter(|it| !facts.is_passive(&it.pod)) {
        check_usage_known(observed, volume)?;
    }
    if selection.is_none() && !old.is_empty() {
        return Ok(Next::Select);
    }
    if !old.iter().all(|volume| claims::is_retired(volume.claim)) {
        return stop(Reason::InProgress, RETIRING);
    }
    let Some(next) = due.first() else {
        let leftover = describe_other_class(observed, cluster, &renewed).unwrap_or_default();
        return stop(Reason::Completed, summary(&renewed, old) + &leftover);
    };
    check_template(observed, next)?;
    check_ready(facts, &next.pod, false)?;
    check_usage_known(observed, next)?;
    Ok(Next::Replace(next))
}

/// The volumes of the wanted members, in the order of a roll-out. Passive members follow, so that the others
/// never wait for them.
fn in_order<'a>(facts: &ClusterFacts, old: &'a [OldVolume<'a>]) -> Vec<&'a OldVolume<'a>> {
    let members = super::wanted_members(facts);
    let mut due: Vec<_> =
        members.iter().rev().filter_map(|pod| old.iter().find(|it| it.pod == *pod)).collect();
    due.sort_by_key(|it| {
        // A deletion that a crash has interrupted is finished first.
        let is_intact = it.claim.metadata.deletion_timestamp.is_none();
        let (role, leads) = (it.pool.role, facts.leadership.is_leader(&it.pod));
        (is_intact, role == Some(PoolRole::Delayed), facts.is_passive(&it.pod), leads, role.is_some())
    });
    due
}

/// The wanted members whose selected claim is gone, or is being deleted.
fn renewed_members(observed: &ObservedCluster, selection: &Selection) -> Vec<String> {
    let intact = observed.objects.claims.iter().filter(|claim| claim.metadata.deletion_timestamp.is_none());
    let keeping: Vec<&str> =
        intact.filter(|claim| selection.includes(claim)).filter_map(claims::pod_of).collect();
    let pods = selection.claims.keys();
    pods.filter(|pod| is_member(&observed.facts, pod) && !keeping.contains(&pod.as_str())).cloned().collect()
}

fn replace(facts: &ClusterFacts, volume: &OldVolume<'_>) -> Verdict<RecloneStep> {
    let member = volume.pod.clone();
    if volume.pool.role == Some(PoolRole::Delayed) {
        let message = format!(
            "the shadow {member} would lose its delay; when you can do without it, run kubectl matriarch reclone {member}"
        );
        return Verdict::new(Reason::CopyNeeded, message);
    }
    let leads = |pod: &String| facts.leadership.is_leader(pod);
    let is_outside =
        |pod: &String| *pod != member && !leads(pod) && !facts.in_current_electorate.contains(pod);
    if let Some(other) = facts.wanted_electable().into_iter().find(is_outside) {
        return Verdict::new(Reason::MemberNotReady, format!("{other} is not a synchronous standby yet"));
    }
    if leads(&member) {
        let message = format!("{member} switches over before its volume is replaced");
        return Verdict::new(Reason::InProgress, message).with(RecloneStep { member, delete: None });
    }
    reclone::give_up_copy(facts, &Reclone { member, claim_uid: volume.uid.clone() }, true)
}

/// Names the members whose new volume has a class that the spec has taken back meanwhile.
fn describe_other_class(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    renewed: &[String],
) -> Option<String> {
    let differing = OldVolume::find_all(observed, cluster).into_iter();
    let pods: Vec<String> = differing
        .filter(|it| renewed.contains(&it.pod) && selection::has_other_class(it.claim, &it.pool))
        .map(|it| it.pod)
        .collect();
    (!pods.is_empty())
        .then(|| format!("; the spec names another class by now, so ask again to move {}", pods.join(", ")))
}

fn summary(renewed: &[String], unused: &[OldVolume<'_>]) -> String {
    let result = if renewed.is_empty() {
        "no member's volume is larger than the spec says, or of another class".to_owned()
    } else {
        format!("there are new volumes for {}", renewed.join(", "))
    };
    if unused.is_empty() {
        return result;
    }
    let names: Vec<String> = unused.iter().map(|it| api::names::data_claim(&it.pod)).collect();
    format!(
        "{result}; before you add members, delete the old claims of removed ones, which destroys their copies of the data: {}",
        names.join(", ")
    )
}
