//! Judges whether the standby site could take over, and names what is in the way, the worst first.

mod conflict;
mod stores;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::site::{AbandonedCommits, SiteRole, SiteState, SiteStatus};
use ha::{Phase, Record};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::group::Group;
use super::group::site_report::{SiteReport, TOLERATED_LAG};
use super::{SiteConfig, SiteFacts};
use crate::clock;
pub(super) use conflict::find_shared_name;
pub(super) use stores::WAY_OUT;

const MAX_CHARS: usize = 2048;
const REFUSAL_SHOWN_FOR: Duration = Duration::from_secs(60);

struct SiteFinding {
    state: SiteState,
    message: String,
}

pub(super) fn describe(
    config: &SiteConfig,
    facts: &SiteFacts,
    record: &Record,
    own: Option<&SiteReport>,
) -> SiteStatus {
    let group = &facts.group;
    let partner = group.partner(record);
    let (active, standby) = if record.is_standby_site() { (partner, own) } else { (own, partner) };
    let comparison =
        active.zip(standby).map(|(active, standby)| compare(active, standby, facts.feed_error.as_deref()));
    let findings = match own {
        Some(_) => rank_findings(group, record, comparison),
        None => {
            stores::find_failures(group, record).into_iter().chain(stores::find_unanswered(group)).collect()
        }
    };
    let state = findings.first().map_or(SiteState::NotJoined, |worst| worst.state);
    let mut messages: Vec<String> = findings.into_iter().map(|it| it.message).collect();
    if messages.is_empty() {
        messages.push(explain_joining(config, group, record));
    }
    let refusal = group.refusal.as_ref().filter(|(at, _)| clock::now().since(*at) < REFUSAL_SHOWN_FOR);
    messages.extend(refusal.map(|(_, cause)| format!("a switchover was refused: {cause}")));
    let rescued = record.site.as_ref().and_then(|site| site.progress.rescued());
    SiteStatus {
        role: match record.phase {
            Phase::Uninitialised | Phase::Running => SiteRole::Joining,
            Phase::Active => SiteRole::Active,
            Phase::Standby => SiteRole::Standby,
        },
        cluster_uid: record.cluster_uid.clone(),
        state,
        message: messages.join("; also, ").chars().take(MAX_CHARS).collect(),
        conflict: conflict::find_conflict(&config.stores, group, record),
        partner_reported_at: partner.map(|it| Time(it.time)),
        last_replayed_commit: standby.and_then(|it| it.last_commit).map(Time),
        lag_bytes: active.zip(standby).and_then(|(active, standby)| lag_bytes(active, standby)),
        promotion: None,
        unread_repositories: stores::unread(group, record),
        repositories_without_notice: stores::without_notice(group, record),
        warnings: stores::find_late_reports(group, record).into_iter().collect(),
        earlier_directories: Vec::new(),
        directory: record.start_notice().map(|start| start.tenure.directory().to_string()),
        role_salts: [].into(),
        abandoned: rescued.map(|it| AbandonedCommits {
            repository: it.repository.clone(),
            cluster_uid: it.tenure.directory().to_string(),
        }),
    }
}

/// Returns the findings of a site that has joined its group, the worst first. A failing store comes late,
/// because after a disaster one usually fails, and would hide two writers or a site that cannot follow.
fn rank_findings(group: &Group, record: &Record, comparison: Option<SiteFinding>) -> Vec<SiteFinding> {
    let is_heard = group.partner(record).is_some_and(|it| it.is_younger_than(TOLERATED_LAG));
    let is_fault = |it: &SiteFinding| match it.state {
        SiteState::Current | SiteState::Unknown => false,
        // However old the report is, a partner that has taken over since would have left a notice.
        SiteState::RolesDiffer if record.is_standby_site() => {
            is_heard || stores::unread(group, record).is_empty()
        }
        _ => is_heard,
    };
    let (faults, rest): (Vec<_>, Vec<_>) = comparison.into_iter().partition(is_fault);
    let mut findings: Vec<_> = stores::find_unheard_promotion(group, record).into_iter().collect();
    if findings.is_empty() {
        findings = faults;
    }
    let silence = stores::find_silence(group, record);
    let failures = stores::find_failures(group, record);
    // A partner that is heard nowhere is worse than a failing store.
    let of_stores = if is_heard { [failures, silence] } else { [silence, failures] };
    findings.extend(of_stores.into_iter().flatten());
    findings.extend(stores::find_unanswered(group));
    if findings.is_empty() { rest } else { findings }
}

fn lag_bytes(active: &SiteReport, standby: &SiteReport) -> Option<i64> {
    let is_comparable =
        active.is_recent() && standby.is_recent() && active.standing.tenure == standby.standing.tenure;
    i64::try_from(active.position?.0.saturating_sub(standby.position?.0)).ok().filter(|_| is_comparable)
}

fn explain_joining(config: &SiteConfig, group: &Group, record: &Record) -> String {
    let view = group.view(record);
    let name = &group.name;
    match view.newest.map(|notices| notices.start.tenure.major) {
        Some(major) if i32::from(major) != config.version => {
            format!("the active site has PostgreSQL {major}; write that in spec.version")
        }
        Some(_) => format!("this cluster becomes the standby site of the group {name}"),
        None if !view.is_empty => format!(
            "the group {name} has files that this cluster cannot follow; see the condition SiteConflict"
        ),
        None if record.phase.has_data() => format!(
            "this cluster begins the group {name} once it has a primary, and all members have a current agent"
        ),
        None if config.spec.creates_data => format!("this cluster creates the database of the group {name}"),
        None => {
            let places = group.listings().map(|(store, it)| {
                format!("the repository {store} has the groups [{}]", it.other_groups.join(", "))
            });
            format!(
                "the group {name} has no database; add spec.site at the partner first, or correct site.group \
                 or the repository's prefix, or set site.createsData for a new database; {}",
                places.collect::<Vec<_>>().join(", and ")
            )
        }
    }
}

/// Compares the reports of the sites that this site's record takes for the active and the standby one.
fn compare(active: &SiteReport, standby: &SiteReport, feed_error: Option<&str>) -> SiteFinding {
    let writer = &active.standing.site;
    let reader = &standby.standing.site;
    if standby.standing.is_active {
        let message = format!(
            "{reader} last reported that it is active too; the site that was replaced stops when it reads \
             of that, so keep clients away from it"
        );
        return SiteFinding { state: SiteState::RolesDiffer, message };
    }
    if !active.standing.is_active {
        let message = "neither site is active; if no switchover ends this within a minute, run \
                       `kubectl matriarch site promote --allow-data-loss` at the site that was active last";
        return SiteFinding { state: SiteState::RolesDiffer, message: message.to_owned() };
    }
    // This comes before the profiles, whose remedy would destroy the only copy of those commits.
    if standby.standing.awaits_rescue {
        let message = format!(
            "{reader} has WAL that {writer} lacks, and archives it before it follows, so keep its volumes; \
             its condition Degraded says what holds that up"
        );
        return SiteFinding { state: SiteState::RescuePending, message };
    }
    for (name, ours) in &active.standing.profile {
        let differing = standby.standing.profile.iter().find(|(of, theirs)| of == name && theirs != ours);
        if let Some((_, theirs)) = differing {
            let message = format!(
                "{name} is {ours:?} at {writer} and {theirs:?} at {reader}; make them equal; for another \
                 version, delete {reader} with its volumes and its Lease, and create it anew, which \
                 destroys that copy of the data; if a promotion has replaced {reader}, first save the rows \
                 that only it has, by a dump there or by a restore of its status.site.abandoned"
            );
            return SiteFinding { state: SiteState::ProfilesDiffer, message };
        }
    }
    compare_positions(active, standby, feed_error)
}

fn compare_positions(active: &SiteReport, standby: &SiteReport, feed_error: Option<&str>) -> SiteFinding {
    let writer = &active.standing.site;
    let reader = &standby.standing.site;
    let cause = feed_error.map_or_default(|error| format!("; {error}"));
    let replayed = standby.position.filter(|_| active.standing.tenure == standby.standing.tenure);
    let (state, message) = match (replayed, active.due) {
        (None, _) => (
            SiteState::Behind,
            format!("no member of {reader} follows {writer} yet; its condition Degraded says why{cause}"),
        ),
        (_, None) => (SiteState::Unknown, format!("{writer} has no running primary to compare with")),
        (Some(replayed), Some(due)) if replayed < due => (
            SiteState::Behind,
            format!(
                "{reader} has not caught up with {writer}; status.site says how far it is; check the \
                 conditions BackupHealthy and ArchiveGap at {writer}{cause}"
            ),
        ),
        _ => {
            (SiteState::Current, format!("{writer} is active, and {reader} is less than five minutes behind"))
        }
    };
    SiteFinding { state, message }
}
