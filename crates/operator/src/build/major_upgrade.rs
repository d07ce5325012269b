//! Decides what the members may do for a major upgrade now: check, begin an attempt, or finish.

use std::time::Duration;

use api::major_upgrade::{MajorUpgrade, UpgradeObstacle, UpgradeSettings, UpgradeStep};
use serde_json::json;

use super::{DesiredMembers, plan::actions::Progress};
use crate::{
    dereference::{ObservedCluster, facts::ClusterFacts, major_upgrade::UpgradeTarget},
    digest::short_digest,
    validate::{cluster::ValidatedCluster, image_update, maintenance_windows},
};

mod obstacles;
pub mod patches;

/// The check waits this long for a new pod's member. After that, the leader names it as an obstacle.
const JOINING_TIME: Duration = Duration::from_secs(120);

/// What the operator knows about an upgrade that is asked for and not committed.
#[derive(Clone, Debug)]
pub struct UpgradePlan {
    pub digest: String,
    pub preparation: Preparation,
    /// The leader finds further ones.
    pub obstacles: Vec<UpgradeObstacle>,
    /// Whether the record notes an attempt with this digest.
    pub is_attempted: bool,
    /// Completes "it waits ..." while no maintenance window is open.
    pub window: Option<String>,
}

/// How far the roll-out of the container `next` has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preparation {
    Impossible,
    UnderWay,
    Complete,
}

/// Fills in `members.upgrade` and `members.settings.upgrade`.
pub(super) fn decide(observed: &ObservedCluster, cluster: &ValidatedCluster, members: &mut DesiredMembers) {
    let Some(target) = &cluster.choices.upgrade else { return };
    let request = target.request(&cluster.spec);
    if cluster.choices.pending_upgrade().is_none() {
        // The leader keeps its report until the status has taken it over.
        let is_reported = observed.reported_step(target) == Some(UpgradeStep::Done);
        // Another digest would restart the leader's work, so an unreadable record must not change it.
        let shown = || Some(observed.cluster.status.as_ref()?.operator.upgrade.as_ref()?.digest.as_str());
        let digest = attempted(observed).or_else(shown).unwrap_or_default();
        let default = MajorUpgrade::new(target.to);
        members.settings.upgrade =
            (!is_reported).then(|| settings(target, request.unwrap_or(&default), digest));
        return;
    }
    let Some(major) = request else { return };
    let plan = make_plan(observed, cluster, members, target, major);
    members.settings.upgrade = cluster.upgrade_to_prepare().map(|_| {
        let check = plan.preparation == Preparation::Complete;
        let may_begin = check
            && !major.check_only
            && !plan.is_attempted
            && plan.obstacles.is_empty()
            && plan.window.is_none();
        let report =
            observed.cluster.status.as_ref().and_then(|status| status.leader.upgrade_report.as_ref());
        let report = report.filter(|it| may_begin && it.digest == plan.digest && it.obstacles.is_empty());
        let consent = report.and_then(|report| report.request.clone());
        UpgradeSettings {
            allows_other_namespaces: true,
            check,
            may_begin,
            consent,
            ..settings(target, major, &plan.digest)
        }
    });
    members.upgrade = Some(plan);
}

/// The digest of the last attempt.
pub fn attempted(observed: &ObservedCluster) -> Option<&str> {
    observed.objects.known_record()?.attempted_upgrade.as_deref()
}

fn settings(target: &UpgradeTarget, major: &MajorUpgrade, digest: &str) -> UpgradeSettings {
    UpgradeSettings {
        to: target.to,
        image: target.image.clone(),
        digest: digest.to_owned(),
        max_pause_ms: major.max_pause.as_millis(),
        without_backup: major.without_backup,
        accept_collation_change: major.accept_collation_change,
        trust_roles: major.trust_roles.clone(),
        ..UpgradeSettings::default()
    }
}

fn make_plan(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    members: &DesiredMembers,
    target: &UpgradeTarget,
    major: &MajorUpgrade,
) -> UpgradePlan {
    // These inputs must never change, or a new operator would repeat a failed attempt.
    let options =
        json!([major.max_pause, major.check_only, major.without_backup, major.accept_collation_change]);
    let options = if major.trust_roles.is_empty() { options } else { json!([options, major.trust_roles]) };
    let attempt = &cluster.choices.triggers.upgrade_attempt;
    let digest =
        short_digest(&json!([target.hash_suffix(), options, cluster.restarted_at, attempt]).to_string());
    let mut obstacles = obstacles::of_roll_out(cluster, members, target);
    obstacles.extend(obstacles::of_volumes(observed));
    obstacles.extend(obstacles::of_slots(observed, cluster));
    let preparation = if !obstacles.is_empty() {
        Preparation::Impossible
    } else if members.progress == Progress::Settled && are_members_prepared(&observed.facts, target) {
        Preparation::Complete
    } else {
        Preparation::UnderWay
    };
    obstacles.extend(obstacles::of_attempt(observed, cluster, major));
    let windows = image_update::parse_windows(&observed.cluster).unwrap_or_default();
    let is_open = maintenance_windows::is_open(&windows, observed.now);
    let window = (!is_open).then(|| image_update::until_next_window(&windows, observed.now).until);
    UpgradePlan {
        is_attempted: attempted(observed) == Some(digest.as_str()),
        digest,
        preparation,
        obstacles,
        window,
    }
}

fn are_members_prepared(facts: &ClusterFacts, target: &UpgradeTarget) -> bool {
    let suffix = target.hash_suffix();
    let has_next = |pod: &String| {
        facts.member(pod).and_then(|it| it.hash.as_ref()).is_some_and(|it| it.ends_with(&suffix))
    };
    let is_joining = |pod: &String| {
        let has_place = facts.is_passive(pod)
            || facts.leadership.is_leader(pod)
            || facts.in_current_electorate.contains(pod);
        facts.member(pod).is_some_and(|it| it.age < JOINING_TIME && !(it.is_pod_ready() && has_place))
    };
    let electable = facts.wanted_electable();
    facts.leadership.accepts_writes()
        && electable.iter().all(has_next)
        && !electable.iter().chain(&facts.wanted_passive()).any(is_joining)
}
