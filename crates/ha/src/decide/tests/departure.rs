//! Tests of a site whose `spec.site` is removed.

use super::*;
use crate::site::{Departure, Notices, SiteRecord, SiteView, StartNotice, Tenure};

fn notices(number: u16, cluster: &str) -> Notices {
    Notices::from(StartNotice {
        tenure: Tenure { number, cluster_uid: cluster.into(), major: 17, is_upgraded: false },
        site: cluster.into(),
        system_identifier: 1,
        origin: "cluster".into(),
        ancestors: Vec::new(),
    })
}

fn second(n: u64) -> Instant {
    Instant(NOW.0 + n * 1_000_000_000)
}

/// The leader of an active site, which serves clients.
fn leader(has_left: bool, facts: Option<SiteView>) -> View {
    let site = SiteRecord { has_left, ..notices(1, "cluster").into() };
    let record = Record { phase: Phase::Active, site: Some(Box::new(site)), ..record() };
    let mut view = view(0, record, running_primary(&[(1, 100), (2, 100)], Gate::Open));
    hear(&mut view, sent_by(1));
    hear(&mut view, sent_by(2));
    view.promise.join(notices(1, "cluster").start);
    view.site = facts.map(Box::new);
    view
}

/// One store remains in the spec, and another has left it. Each argument is the time of a store's listing.
fn departing(remaining: Option<Instant>, removed: Option<Instant>) -> SiteView {
    let departure = Departure { remaining_listed_at: vec![remaining] };
    let mut facts = SiteView { departure: Some(departure), ..SiteView::default() };
    facts.group.all_listed_at = remaining.min(removed);
    facts
}

fn written_has_left(decision: &Decision) -> Option<bool> {
    Some(swap(decision)?.record.site.as_ref()?.has_left)
}

/// Whether a leader that has known of the removal since [`NOW`] leaves at `now`.
fn leaves_at(now: Instant, facts: SiteView) -> bool {
    let mut memory = Memory::default();
    let first = decide(&mut memory, &leader(false, Some(departing(None, None))), NOW);
    assert_eq!(first.site.list_after, Some(NOW));
    let mut view = leader(false, Some(facts));
    for peer in view.peers.values_mut() {
        peer.heard_at = now;
        peer.confirmed_at = Some(now);
    }
    if let RecordView::Known { confirmed_at, .. } = &mut view.record {
        *confirmed_at = now;
    }
    written_has_left(&decide(&mut memory, &view, now)) == Some(true)
}

#[test]
fn a_site_leaves_only_after_fresh_listings() {
    assert!(leaves_at(second(1), departing(Some(NOW), Some(NOW))));
    assert!(!leaves_at(second(1), departing(Some(NOW), Some(Instant(NOW.0 - 1)))));
    assert!(!leaves_at(second(600), departing(Some(NOW), Some(NOW))));
}

#[test]
fn only_the_wait_for_a_removed_store_ends() {
    assert!(!leaves_at(second(59), departing(Some(second(58)), None)));
    assert!(leaves_at(second(60), departing(Some(second(58)), None)));
    assert!(!leaves_at(second(600), departing(None, Some(second(599)))));
}

#[test]
fn a_replaced_site_resigns_instead_of_leaving() {
    let mut facts = departing(Some(NOW), Some(NOW));
    facts.group.newest = Some(notices(3, "partner"));
    for had_left in [false, true] {
        let decision = first_decision(&leader(had_left, Some(facts.clone())));
        assert!(swap(&decision).unwrap().record.is_standby_site());
        assert_eq!(written_has_left(&decision), Some(false));
    }
}

#[test]
fn a_site_returns_when_the_removal_is_taken_back() {
    assert_eq!(written_has_left(&first_decision(&leader(true, Some(SiteView::default())))), Some(false));
}

#[test]
fn a_removal_under_an_older_operator_is_noted() {
    assert_eq!(written_has_left(&first_decision(&leader(false, None))), Some(true));
}

#[test]
fn the_copy_of_an_older_agent_does_not_contradict_the_record() {
    let [written, kept] = [true, false]
        .map(|has_left| Record { generation: 7, ..leader(has_left, None).newest_record().unwrap().clone() });
    assert!(!written.contradicts(&kept) && !kept.contradicts(&written));
}
