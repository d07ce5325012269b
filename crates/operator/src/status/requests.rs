//! Builds `status.requests`: one entry for each annotation that makes a request.

use std::collections::BTreeMap;

use api::site::{SitePromote, SiteSwitchover};
use api::{
    PostgresCluster,
    names::labels,
    requests::{
        Promote, Reclone, ReplaceVolumes, Request, RequestReason as Reason, RequestState, RequestStatus,
        Restart, RotateCa, Switchover,
    },
};
use kube::ResourceExt as _;

use crate::site;
use crate::{
    apply::ApplyOutcome,
    build::{
        DesiredCluster,
        certificates::rotation::has_begun,
        logical_slots::plan_wait,
        plan::actions::{HeldMember, Progress},
        requests::{CREATED_WITH_CLUSTER, Verdict, promote, reclone, replace_volumes, switchover},
    },
    dereference::ObservedCluster,
};

type Entries = BTreeMap<String, RequestStatus>;

/// `desired` is `None` if the spec is refused.
pub(super) fn all(
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
    applied: &ApplyOutcome,
) -> Entries {
    let (cluster, valid) = (&observed.cluster, desired.map(|desired| &desired.cluster));
    let entries = [
        entry::<Switchover, _>(cluster, switchover::decide(observed, valid)),
        entry::<Reclone, _>(
            cluster,
            reclone::decide(observed, valid).map(|it| unless_kept(it, desired, applied)),
        ),
        entry::<Promote, _>(cluster, promote::decide(observed, valid)),
        entry::<SiteSwitchover, _>(cluster, site::requests::switchover(observed, valid)),
        entry::<SitePromote, _>(cluster, site::requests::promote(observed)),
        entry::<ReplaceVolumes, _>(cluster, volume_replacement(observed, desired, applied)),
        entry::<Restart, _>(cluster, Restart::of(cluster).map(|it| restart(observed, desired, applied, &it))),
        entry::<RotateCa, _>(
            cluster,
            RotateCa::of(cluster).map(|it| rotation(observed, desired, applied, &it)),
        ),
    ];
    let mut entries: Entries = entries.into_iter().flatten().collect();
    let Verdict::<()> { reason, message, .. } = Verdict::blocked();
    for (name, status) in &mut entries {
        let is_in_settings = [Switchover::NAME, Promote::NAME, SiteSwitchover::NAME].contains(&name.as_str());
        let is_blocked = if is_in_settings {
            applied.are_settings_blocked()
        } else if name == SitePromote::NAME {
            let needs_old_settings = desired.is_none() || applied.are_settings_blocked();
            applied.are_requests_blocked() || (needs_old_settings && observed.objects.settings.is_none())
        } else if name == RotateCa::NAME {
            applied.is_rotation_blocked()
        } else {
            applied.is_blocked()
        };
        if is_blocked && status.state == RequestState::Running {
            *status = RequestStatus::new(&status.value, reason, &message);
        }
    }
    entries
}

/// The entries for a PostgresCluster that has no status yet. They are written before any of its objects.
pub(super) fn of_new_cluster(cluster: &PostgresCluster) -> Entries {
    let message = format!("{CREATED_WITH_CLUSTER}; remove it");
    let refusal = || Some(Verdict::<()>::new(Reason::CreatedWithCluster, &message));
    let entries = [
        entry::<Switchover, _>(cluster, refusal()),
        entry::<Reclone, _>(cluster, refusal()),
        entry::<SiteSwitchover, _>(cluster, refusal()),
        entry::<SitePromote, _>(cluster, refusal()),
        entry::<ReplaceVolumes, _>(cluster, refusal()),
    ];
    entries.into_iter().flatten().collect()
}

fn entry<R: Request, Step>(
    cluster: &PostgresCluster,
    verdict: Option<Verdict<Step>>,
) -> Option<(String, RequestStatus)> {
    let Verdict { reason, message, .. } = verdict?;
    Some((R::NAME.to_owned(), RequestStatus::new(R::text(cluster)?, reason, &message)))
}

/// A request that would replace a volume now waits for as long as the leader does not confirm the record, or
/// a new pod could not start.
fn unless_kept(
    verdict: Verdict<reclone::RecloneStep>,
    desired: Option<&DesiredCluster>,
    applied: &ApplyOutcome,
) -> Verdict<reclone::RecloneStep> {
    let member = verdict.step.as_ref().map(|step| &step.member);
    if let Some(held) = awaiting_successor(desired, applied).iter().find(|it| Some(&it.pod) == member) {
        return Verdict::new(Reason::Blocked, held.describe());
    }
    let wait = applied.replacement_wait().filter(|_| verdict.step.is_some());
    wait.map_or(verdict, |why| Verdict::new(Reason::CopyNeeded, why))
}

fn awaiting_successor<'a>(
    desired: Option<&'a DesiredCluster>,
    applied: &'a ApplyOutcome,
) -> &'a [HeldMember] {
    let members = applied.members_after_refusal.as_ref().or(desired.map(|desired| &desired.members));
    members.map_or(&[], |members| &members.plan.awaiting_successor)
}

fn is_done<R: Request>(cluster: &PostgresCluster) -> bool {
    R::status(cluster).is_some_and(|status| status.state == RequestState::Done)
}

fn restart(
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
    applied: &ApplyOutcome,
    request: &Restart,
) -> Verdict<()> {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    // A pod on a lost node never ends, and nothing may wait for a passive member.
    let is_ending = |pod: &str| facts.passive.get(pod).is_some_and(|member| member.terminating);
    let mut pods = objects.pods.iter().filter(|pod| !is_ending(&pod.name_any()));
    let is_new = pods.all(|pod| pod.annotations().get(labels::RESTARTED_AT) == Some(&request.0));
    // No pod is ready before an import has succeeded, which may take hours or a further restart.
    let awaits_import = facts.leadership.is_uninitialised() && cluster.spec.bootstrap.import.is_some();
    let is_back = |pod: &String| awaits_import && facts.member(pod).is_some();
    if is_done::<Restart>(cluster) || (is_new && facts.missing_members().iter().all(is_back)) {
        return Verdict::new(Reason::Completed, "no pod is older than the request");
    }
    if let Some(held_up) = Verdict::held_up(desired.map(|desired| &desired.cluster)) {
        // A rollback stays in the entry, because that keeps the request from admitting newer images.
        let rolled_back = Restart::status(cluster).filter(|status| status.reason == Reason::RolledBack);
        return rolled_back.map_or(held_up, Verdict::repeat);
    }
    if let Some(why) = desired.and_then(|desired| desired.members.halted.as_ref()) {
        return Verdict::new(Reason::RolledBack, why);
    }
    if let Some(held) = awaiting_successor(desired, applied).first() {
        return Verdict::new(Reason::Blocked, held.describe());
    }
    let Some(desired) = desired else { return Verdict::blocked() };
    if applied.members_after_refusal.is_some() || desired.cluster.pod_template_refusal.is_some() {
        return Verdict::blocked();
    }
    let members = &desired.members;
    match &members.progress {
        Progress::Rolling(what) if plan_wait(observed, &members.plan).is_some() => {
            Verdict::new(Reason::SlotNotReady, what)
        }
        Progress::Rolling(what) => Verdict::new(Reason::InProgress, what),
        Progress::Settled if members.plan.postponed.is_some() => {
            Verdict::new(Reason::CopyNeeded, members.plan.postponed.clone().unwrap_or_default())
        }
        _ => Verdict::new(
            Reason::InProgress,
            "the pods are replaced one at a time; the conditions Progressing and Degraded have details",
        ),
    }
}

fn volume_replacement(
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
    applied: &ApplyOutcome,
) -> Option<Verdict<reclone::RecloneStep>> {
    let Some(desired) = desired else { return Some(replace_volumes::blocked(observed)) };
    let members = applied.members_after_refusal.as_ref().unwrap_or(&desired.members);
    let verdict = unless_kept(members.volumes.verdict.clone()?, Some(desired), applied);
    let is_queued = verdict.step.as_ref().is_some_and(|step| !observed.facts.is_passive(&step.member));
    if let Some(why) = plan_wait(observed, &members.plan).filter(|_| is_queued) {
        return Some(Verdict::new(Reason::SlotNotReady, why));
    }
    Some(match &members.plan.progress {
        Progress::Scaling(what) if is_queued => Verdict::new(Reason::Scaling, what),
        Progress::Rolling(what) | Progress::Restarting(what) if is_queued => {
            Verdict::new(Reason::MemberNotReady, format!("another change goes first: {what}"))
        }
        _ => verdict,
    })
}

fn rotation(
    observed: &ObservedCluster,
    desired: Option<&DesiredCluster>,
    applied: &ApplyOutcome,
    request: &RotateCa,
) -> Verdict<()> {
    let done = Verdict::new(
        Reason::Completed,
        "the certificate authority is newer than the first request with this value",
    );
    if is_done::<RotateCa>(&observed.cluster) {
        return done;
    }
    if let Some(held_up) = Verdict::held_up(desired.map(|desired| &desired.cluster)) {
        return held_up;
    }
    let authority = observed.objects.certificates.authority.as_ref();
    match &applied.rotation.state {
        Some(state) => Verdict::new(Reason::InProgress, state),
        None if has_begun(authority, &request.0) && !applied.is_rotation_blocked() => done,
        None => Verdict::new(Reason::InProgress, "a new certificate authority is about to be made"),
    }
}
