//! Decides what becomes of the requests that name an epoch or a claim: switchover, reclone and promote.
//! The request to replace volumes selects its claims itself.
//!
//! The epoch or the claim's UID makes sure that a request runs at most once. The status adds one rule: a
//! refusal is final. Otherwise a forgotten annotation could run weeks later, when its epoch has come or its
//! member has ceased to lead. Members can write the status, but gain nothing by it: an entry never causes what
//! the annotation does not ask for.

use api::{
    PostgresCluster,
    requests::{Request, RequestError, RequestReason, RequestState, RequestStatus},
};
use kube::ResourceExt as _;

use crate::{
    dereference::{ObservedCluster, facts::ClusterFacts},
    site::requests::NEEDS_PRIMARY,
    validate::cluster::ValidatedCluster,
};

pub mod promote;
pub mod reclone;
pub mod replace_volumes;
pub mod switchover;

/// What becomes of a request, and what the operator does for it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict<Step> {
    pub reason: RequestReason,
    pub message: String,
    pub step: Option<Step>,
}

impl<Step> Verdict<Step> {
    pub fn new(reason: RequestReason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into(), step: None }
    }

    pub(crate) fn with(self, step: Step) -> Self {
        Self { step: Some(step), ..self }
    }

    pub(crate) fn repeat(earlier: &RequestStatus) -> Self {
        Self::new(earlier.reason, &earlier.message)
    }

    pub(crate) fn unreadable(error: &RequestError, remedy: &str) -> Self {
        Self::new(RequestReason::Unreadable, format!("the annotation cannot be read: {error}; {remedy}"))
    }

    pub fn blocked() -> Self {
        let message = "the operator cannot apply the cluster's spec; the condition SpecValid or the operator's log says why";
        Self::new(RequestReason::Blocked, message)
    }

    pub fn paused() -> Self {
        Self::new(RequestReason::Paused, "spec.paused is set; the request runs when you unset it")
    }

    pub(crate) fn unknown_leader() -> Self {
        Self::new(RequestReason::NoLeader, "the Lease that names the leader cannot be read")
    }

    /// Why the operator changes nothing in the cluster now, if that is so. `valid` is `None` for a refused spec.
    pub fn held_up(valid: Option<&ValidatedCluster>) -> Option<Self> {
        let upgrade = valid.and_then(|valid| valid.observed_upgrade.as_ref()).filter(|it| it.holds_changes);
        let message = "a major upgrade pauses the cluster; the request waits for its end";
        Self::blocked_or_paused(valid)
            .or_else(|| upgrade.map(|_| Self::new(RequestReason::Upgrading, message)))
    }

    /// What holds up even a forced promotion.
    fn blocked_or_paused(valid: Option<&ValidatedCluster>) -> Option<Self> {
        valid.map_or_else(|| Some(Self::blocked()), |valid| valid.spec.paused.then(Self::paused))
    }
}

/// The cause for [`RequestReason::CreatedWithCluster`]. A new cluster counts its epochs from 1 again, so the
/// manifest of a deleted cluster would otherwise repeat that cluster's switchover.
pub const CREATED_WITH_CLUSTER: &str = "the annotation was already there when the PostgresCluster was created, so it was meant for an earlier one";
const ASK_AGAIN: &str = "remove the annotation, wait until this entry is gone, and write it again";

/// The entry of the current status for the request, if it says that the request has run or was refused.
pub(crate) fn final_status<R: Request>(cluster: &PostgresCluster) -> Option<&RequestStatus> {
    R::status(cluster).filter(|status| matches!(status.state, RequestState::Done | RequestState::Refused))
}

/// Tells the user how to make `request`. It must hold no text of a user, because it is meant for a shell.
fn how_to_ask<R: Request>(observed: &ObservedCluster, request: &R) -> String {
    let (cluster, text) = (&observed.cluster, request.write());
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let command = format!(
        "kubectl annotate postgrescluster {name} -n {namespace} --overwrite {}='{text}'",
        R::ANNOTATION
    );
    if R::text(cluster) == Some(&text) {
        format!("{ASK_AGAIN}: {command}")
    } else {
        format!("run: {command}")
    }
}

fn is_member(facts: &ClusterFacts, name: &str) -> bool {
    wanted_members(facts).iter().any(|pod| pod == name)
}

fn wanted_members(facts: &ClusterFacts) -> Vec<String> {
    [facts.wanted_electable(), facts.wanted_passive()].concat()
}

fn passive_member(name: &str) -> String {
    format!("{name} is a reporting member or a shadow, and those never lead")
}

fn unknown_member(facts: &ClusterFacts, name: &str) -> String {
    let members = wanted_members(facts);
    format!("{name:?} was not a member when the request was made; the members are {}", members.join(", "))
}

/// Reads and judges a request that needs a primary. A standby site refuses it for good, so that it does not run
/// after a takeover. `remedy` says what to write if the annotation is unreadable.
fn decide_at_primary<R: Request, Step>(
    observed: &ObservedCluster,
    remedy: &str,
    judge: impl FnOnce(&R) -> Verdict<Step>,
) -> Option<Verdict<Step>> {
    let text = R::text(&observed.cluster)?;
    let earlier =
        final_status::<R>(&observed.cluster).map(|status| status.reason == RequestReason::OtherSite);
    if earlier.unwrap_or_else(|| observed.facts.leadership.is_standby_site()) {
        return Some(Verdict::new(RequestReason::OtherSite, NEEDS_PRIMARY));
    }
    Some(R::parse(text).map_or_else(|error| Verdict::unreadable(&error, remedy), |request| judge(&request)))
}
