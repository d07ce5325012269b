//! Judges whether the standby site could take over, and names the first thing that is in the way.

use api::site::{AbandonedCommits, SiteRole, SiteState, SiteStatus};
use ha::{Phase, Record};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::group::Group;
use super::report::{SiteReport, TOLERATED_LAG};
use super::{SiteConfig, SiteFacts};

const MAX_CHARS: usize = 2048;

type Finding = (SiteState, String);

pub(super) fn describe(
    config: &SiteConfig,
    facts: &SiteFacts,
    record: &Record,
    own: Option<&SiteReport>,
) -> SiteStatus {
    let (group, partner) = (&facts.group, facts.group.partner(record));
    let (active, standby) = if record.is_standby_site() { (partner, own) } else { (own, partner) };
    let finding = find_failing_store(group).or_else(|| own.and_then(|_| find_silence(group, record)));
    let (state, mut message) = finding.unwrap_or_else(|| match active.zip(standby) {
        Some((active, standby)) => compare(active, standby),
        None => (SiteState::NotJoined, explain_joining(config, group, record)),
    });
    if let Some(error) = facts.feed_error.as_ref().filter(|_| state == SiteState::Behind) {
        message = format!("{message}; {error}");
    }
    let comparable = active.zip(standby).filter(|(one, other)| {
        one.is_recent() && other.is_recent() && one.standing.tenure == other.standing.tenure
    });
    let rescued = record.site.as_ref().and_then(|site| site.progress.rescued());
    SiteStatus {
        role: match record.phase {
            Phase::Uninitialised | Phase::Running => SiteRole::Joining,
            Phase::Active => SiteRole::Active,
            Phase::Standby => SiteRole::Standby,
        },
        cluster_uid: record.cluster_uid.clone(),
        state,
        message: message.chars().take(MAX_CHARS).collect(),
        conflict: find_conflict(config, group, record),
        partner_reported_at: partner.map(|it| Time(it.time)),
        last_replayed_commit: standby.and_then(|it| it.last_commit).map(Time),
        lag_bytes: comparable.and_then(|(active, standby)| {
            i64::try_from(active.position?.0.saturating_sub(standby.position?.0)).ok()
        }),
        promotion: None,
        unread_repositories: Vec::new(),
        repositories_without_notice: None,
        warnings: Vec::new(),
        earlier_directories: Vec::new(),
        directory: record.start_notice().map(|start| start.tenure.directory().to_string()),
        role_salts: [].into(),
        abandoned: rescued.map(|it| AbandonedCommits {
            repository: it.repository.clone(),
            cluster_uid: it.tenure.directory().to_string(),
        }),
    }
}

fn find_failing_store(group: &Group) -> Option<Finding> {
    group.stores.iter().find_map(|(name, store)| match (&store.error, &store.listing) {
        (Some(error), _) => Some((SiteState::StoreFails, format!("repository {name}: {error}"))),
        (None, None) => Some((SiteState::Unknown, format!("the repository {name} has not answered yet"))),
        (None, Some(_)) => None,
    })
}

fn explain_joining(config: &SiteConfig, group: &Group, record: &Record) -> String {
    let (view, name) = (group.view(record), &group.name);
    match view.newest {
        Some(notices) if i32::from(notices.start.tenure.major) != config.version => {
            format!(
                "the active site has PostgreSQL {}; write that in spec.version",
                notices.start.tenure.major
            )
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
                "the group {name} has no database; add spec.site at the partner first, or correct site.group or the repository's prefix, or set site.createsData for a new database; {}",
                places.collect::<Vec<_>>().join(", and ")
            )
        }
    }
}

fn find_silence(group: &Group, record: &Record) -> Option<Finding> {
    group.listings().find_map(|(store, listing)| {
        let (name, partner) = (&group.name, &group.partner_name);
        let heard: Vec<&str> = listing.others(record).filter(|it| it.is_younger_than(TOLERATED_LAG)).map(|it| it.standing.site.as_str()).collect();
        let advice = match heard.first() {
            Some(other) => format!("a site named {other} reports there, so correct site.partner"),
            None => "check that it runs and has restored its first copy, and that it has the same group, prefix and key".to_owned(),
        };
        let message = format!("the site {partner} has not reported to the group {name} in the repository {store} for five minutes; {advice}");
        (!heard.contains(&partner.as_str())).then_some((SiteState::PartnerSilent, message))
    })
}

fn compare(active: &SiteReport, standby: &SiteReport) -> Finding {
    let (one, other) = (&active.standing, &standby.standing);
    let (writer, reader) = (&one.site, &other.site);
    if other.is_active {
        return (
            SiteState::RolesDiffer,
            format!(
                "{reader} last reported that it is active too; the site that was replaced stops when it reads of that, so keep clients away from it"
            ),
        );
    }
    if !one.is_active {
        return (SiteState::RolesDiffer, "neither site is active; if no switchover ends this within a minute, run `kubectl matriarch site promote --allow-data-loss` at the site that was active last".to_owned());
    }
    for (name, ours) in &one.profile {
        if let Some((_, theirs)) = other.profile.iter().find(|(of, theirs)| of == name && theirs != ours) {
            let message = format!(
                "{name} is {ours:?} at {writer} and {theirs:?} at {reader}; make them equal; for another version, delete {reader} with its volumes and its Lease, and create it anew, which destroys that copy of the data"
            );
            return (SiteState::ProfilesDiffer, message);
        }
    }
    if other.awaits_rescue {
        return (
            SiteState::RescuePending,
            format!(
                "{reader} has WAL that {writer} lacks, and archives it before it follows; its condition Degraded says what holds that up"
            ),
        );
    }
    match (standby.position.filter(|_| one.tenure == other.tenure), active.due) {
        (None, _) => (
            SiteState::Behind,
            format!("no member of {reader} follows {writer} yet; its condition Degraded says why"),
        ),
        (_, None) => (SiteState::Unknown, format!("{writer} has no running primary to compare with")),
        (Some(replayed), Some(due)) if replayed < due => (
            SiteState::Behind,
            format!(
                "{reader} has not caught up with {writer}; status.site says how far it is; check the condition BackupHealthy at {writer}"
            ),
        ),
        _ => {
            (SiteState::Current, format!("{writer} is active, and {reader} is less than five minutes behind"))
        }
    }
}

fn find_conflict(config: &SiteConfig, group: &Group, record: &Record) -> Option<String> {
    let (origin, name) = (group.origin(record), &group.name);
    group.listings().find_map(|(store, listing)| {
        if let Some(folder) = listing.unsigned.first() {
            let secret = config.stores.iter().find(|it| it.name == *store)?.encryption_secret.as_ref()?;
            return Some(format!("_sites/{name}/{folder} in the repository {store} was written with another key than that in the Secret {secret}; copy the key of the site that has the data"));
        }
        let (folder, notices) = listing.notices.iter().find(|(_, it)| Some(&it.start.origin) != origin)?;
        Some(format!(
            "_sites/{name}/{folder} in the repository {store} belongs to a separate database of the site {}; give each database its own site.group; a standby site must begin without data",
            notices.start.site
        ))
    })
}
