//! What the status says about the stores: which fail, and what does not get through them.

use api::site::{SiteState, SiteWarning, SiteWarningReason};
use ha::{Phase, Record};
use jiff::SignedDuration;

use super::SiteFinding;
use crate::clock;
use crate::sites::group::site_report::{SiteReport, TOLERATED_LAG};
use crate::sites::group::{Group, StoreFacts};

pub(in crate::sites) const WAY_OUT: &str = "a switchover needs every repository, so repair what fails, \
    or remove it from spec.backup.repositories at both sites";
const KEEP_STORES: &str = "repair what fails, and keep every repository in the spec until the partner is \
    heard again or known to be stopped, because otherwise both sites can come to accept writes";
/// A long error must leave room for the other stores, and for the advice.
const MAX_ERROR_CHARS: usize = 600;
/// Two working stores differ by at most one report and one look, which is half of this.
const MAX_REPORT_DISTANCE: SignedDuration = SignedDuration::from_secs(40);

fn names_where(group: &Group, holds: impl Fn(&StoreFacts) -> bool) -> Vec<String> {
    group.stores.iter().filter(|(_, store)| holds(store)).map(|(name, _)| name.clone()).collect()
}

pub(super) fn unread(group: &Group, record: &Record) -> Vec<String> {
    names_where(group, |store| store.read_at(&record.cluster_uid).is_none())
}

/// Returns `None` unless this site is the active one. It also does while a working store is yet to get the
/// notice, or each takeover would begin with a false alarm.
pub(super) fn without_notice(group: &Group, record: &Record) -> Option<Vec<String>> {
    let site = record.site.as_ref().filter(|_| record.phase == Phase::Active)?;
    let lacks = |store: &StoreFacts| !store.has_notice(&site.notices);
    let is_under_way =
        group.stores.values().any(|it| lacks(it) && it.read_error.is_none() && it.write_error.is_none());
    (!is_under_way).then(|| names_where(group, lacks))
}

/// Warns of two writers while a replaced partner may reach only stores that lack the promotion's notice.
pub(super) fn find_unheard_promotion(group: &Group, record: &Record) -> Option<SiteFinding> {
    let site = record.site.as_ref().filter(|it| it.progress.takeover().is_some_and(|it| it.is_forced))?;
    let lacking = without_notice(group, record).filter(|it| !it.is_empty())?;
    let state = match group.partner(record).map(|it| &it.standing) {
        Some(partner) if partner.tenure >= site.notices.start.tenure => return None,
        Some(partner) if partner.is_active => SiteState::RolesDiffer,
        _ => SiteState::StoreFails,
    };
    let partner = &group.partner_name;
    let names = lacking.join(", ");
    let extent = if lacking.len() == group.stores.len() {
        format!("because no repository is known to hold the notice ({names})")
    } else {
        format!("if it reaches only the repositories without the notice ({names})")
    };
    let message = format!(
        "{partner} cannot learn of this site's promotion {extent}; it may still accept writes, which this \
         site will lack, so stop it or keep all clients away from it"
    );
    Some(SiteFinding { state, message })
}

/// Names every store that fails for this site or for its partner.
pub(super) fn find_failures(group: &Group, record: &Record) -> Option<SiteFinding> {
    let newest = group.partner(record).filter(|it| it.is_recent());
    let failures = group.stores.iter().filter_map(|(name, store)| {
        if let Some(error) = store.read_error.as_ref().or(store.write_error.as_ref()) {
            let error: String = error.chars().take(MAX_ERROR_CHARS).collect();
            return Some(format!("repository {name}: {error}"));
        }
        // A member that has just become the reporter has old listings.
        let listing = store.listing.as_ref()?;
        let listing_age = SignedDuration::try_from(clock::now().since(listing.began)).ok()?;
        let here = listing.report_of(&group.partner_name, record)?;
        (newest?.time.duration_since(here.time) > MAX_REPORT_DISTANCE + listing_age).then(|| {
            format!("repository {name}: the reports of {} no longer arrive there", group.partner_name)
        })
    });
    let failures: Vec<String> = failures.collect();
    let advice = if are_sites_connected(group, record) { WAY_OUT } else { KEEP_STORES };
    (!failures.is_empty()).then(|| SiteFinding {
        state: SiteState::StoreFails,
        message: format!("{}; {advice}", failures.join("; ")),
    })
}

/// Whether the partner is heard in a store that works. If not, a failing store may be the only one in which
/// it reports that it accepts writes, and in which it can read of a promotion.
fn are_sites_connected(group: &Group, record: &Record) -> bool {
    let working = group.stores.values().filter(|it| it.read_error.is_none() && it.write_error.is_none());
    working
        .filter_map(|it| it.listing.as_ref()?.report_of(&group.partner_name, record))
        .any(SiteReport::is_recent)
}

pub(super) fn find_unanswered(group: &Group) -> Option<SiteFinding> {
    let name = names_where(group, |it| it.listing.is_none() && it.read_error.is_none()).into_iter().next()?;
    let message = format!("the repository {name} has not answered yet");
    Some(SiteFinding { state: SiteState::Unknown, message })
}

/// Finds a store that answers, but has no recent report of the partner.
pub(super) fn find_silence(group: &Group, record: &Record) -> Option<SiteFinding> {
    let partner = &group.partner_name;
    group.stores.iter().filter(|(_, store)| store.read_error.is_none()).find_map(|(name, store)| {
        let reports = store.listing.as_ref()?.others(record).map(|(_, report)| report);
        let heard: Vec<&String> =
            reports.filter(|it| it.is_younger_than(TOLERATED_LAG)).map(|it| &it.standing.site).collect();
        if heard.contains(&partner) {
            return None;
        }
        let advice = match heard.first() {
            Some(other) => format!("a site named {other} reports there, so correct site.partner"),
            None => "check that it runs and has restored its first copy, and that it has the same group, \
                     prefix and key"
                .to_owned(),
        };
        let message = format!(
            "the site {partner} has not reported to the group {} in the repository {name} in the last five \
             minutes; {advice}",
            group.name
        );
        Some(SiteFinding { state: SiteState::PartnerSilent, message })
    })
}

/// Warns of reports that are always old when they appear. WAL and notices are probably just as late.
pub(super) fn find_late_reports(group: &Group, record: &Record) -> Option<SiteWarning> {
    group.listings().find_map(|(store, listing)| {
        let (_, report) = listing.others(record).find(|(folder, _)| {
            folder.arrivals.are_always_late()
                && folder.arrivals.has_changed_within(TOLERATED_LAG, clock::now())
        })?;
        let message = format!(
            "the reports of {} are over 30 s old when they appear in the repository {store}; either the \
             sites' clocks differ, or the bucket is a replica, with which a promotion loses more commits \
             and the replaced site stops late; let both sites use the same plain buckets",
            report.standing.site
        );
        Some(SiteWarning { reason: SiteWarningReason::LateReports, message })
    })
}
