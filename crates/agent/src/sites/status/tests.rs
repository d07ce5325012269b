//! What a site concludes from the reports in its stores.

use backup::SiteFile;
use ha::site::Notices;
use ha::{Instant, Lsn};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::*;
use crate::sites::group::folder::GroupFile;
use crate::sites::group::{Listing, StoreFacts};

fn tenure() -> Value {
    json!({"number": 1, "clusterUid": "east", "major": 17, "isUpgraded": false})
}

fn record_of_west() -> Record {
    let start = json!({
        "tenure": tenure(), "site": "east", "systemIdentifier": 1, "origin": "east", "ancestors": [],
    });
    let notices: Notices = serde_json::from_value(json!({"start": start})).unwrap();
    Record { phase: Phase::Standby, site: Some(Box::new(notices.into())), ..Record::uninitialised("west") }
}

/// Every cluster but west reports as the active site east.
fn report(uid: &str, seconds_old: u64) -> SiteReport {
    let is_active = uid != "west";
    let site = if is_active { "east" } else { "west" };
    let time = Timestamp::now() - Duration::from_secs(seconds_old);
    let standing = json!({
        "site": site, "clusterUid": uid, "origin": "east", "tenure": tenure(), "isActive": is_active,
        "serves": is_active, "hasPosition": true, "isSwitching": false, "awaitsRescue": false, "profile": [],
    });
    let report = json!({"time": time, "standing": standing, "position": "0/10", "due": "0/10"});
    serde_json::from_value(report).unwrap()
}

fn two_stores() -> Group {
    let store = |name: &str| (name.to_owned(), StoreFacts::default());
    Group { partner_name: "east".to_owned(), stores: ["a", "b"].map(store).into(), ..Group::default() }
}

/// Lets the look of `began` find a report in the store b, which dates the file to `written`.
fn show(group: &mut Group, folder: &str, report: SiteReport, written: i64, began: Instant) {
    let listing = group.stores.get_mut("b").unwrap().listing.get_or_insert_with(Listing::default);
    let version =
        SiteFile { folder: folder.to_owned(), name: "status".to_owned(), size: 1, written: Some(written) };
    let file = GroupFile { version, content: Some(report), flaw: None };
    listing.folders.entry(folder.to_owned()).or_default().note_status(Some(file), began, began);
}

#[test]
fn a_failing_store_is_added_to_a_worse_state() {
    let mut group = two_stores();
    group.stores.get_mut("a").unwrap().read_error = Some("it does not answer".to_owned());
    show(&mut group, "east-17", report("east", 0), 0, clock::now());
    let states = |own: SiteReport| -> Vec<SiteState> {
        let comparison = compare(&report("east", 0), &own, None);
        rank_findings(&group, &record_of_west(), Some(comparison)).iter().map(|it| it.state).collect()
    };
    assert_eq!(states(report("west", 0)), [SiteState::StoreFails]);
    let stranded = SiteReport { position: None, ..report("west", 0) };
    assert_eq!(states(stranded), [SiteState::Behind, SiteState::StoreFails]);
}

#[test]
fn a_site_is_behind_once_every_store_has_a_gap_ahead_of_it() {
    let mut group = two_stores();
    for (store, state) in [("a", SiteState::Current), ("b", SiteState::Behind)] {
        group.stores.get_mut(store).unwrap().gap_end = Some(Lsn(0x20));
        let active = SiteReport { due: Some(group.past_gap(Lsn(0x10))), ..report("east", 0) };
        assert_eq!(compare(&active, &report("west", 0), None).state, state);
    }
}

#[test]
fn the_first_look_dates_a_report_although_all_three_clocks_differ() {
    let store_time = Timestamp::now().as_second() - 300;
    for (seconds_in_store, serves) in [(10, true), (90, false)] {
        let mut group = two_stores();
        show(&mut group, "west-17", report("west", 0), store_time, clock::now());
        show(&mut group, "east-17", report("east", 600), store_time - seconds_in_store, clock::now());
        assert_eq!(group.view(&record_of_west()).partner_serves, serves);
    }
}

#[test]
fn only_two_clusters_that_report_side_by_side_conflict() {
    let recreated = ["east-17", "east-17", "new-17", "new-17"];
    let upgraded = ["east-17", "east-18", "east-17", "east-18", "east-17"];
    let copied = ["east-17", "new-17", "east-17", "new-17", "east-17"];
    for (writers, conflicts) in [(&recreated[..], false), (&upgraded[..], false), (&copied[..], true)] {
        let mut group = two_stores();
        for (seconds, folder) in (0_u64..).zip(writers) {
            let (uid, _) = folder.split_once('-').unwrap();
            let began = clock::now().after(Duration::from_secs(seconds));
            show(&mut group, folder, report(uid, 10 - seconds), 0, began);
        }
        assert_eq!(find_shared_name(&group, &record_of_west()).is_some(), conflicts, "{writers:?}");
    }
}

#[test]
fn a_site_with_unsaved_commits_is_not_told_to_delete_itself_for_its_version() {
    let mut active = report("east", 0);
    let mut upgraded = report("west", 0);
    active.standing.profile = vec![("spec.version".to_owned(), "17".to_owned())];
    upgraded.standing.profile = vec![("spec.version".to_owned(), "18".to_owned())];
    assert_eq!(compare(&active, &upgraded, None).state, SiteState::ProfilesDiffer);
    upgraded.standing.awaits_rescue = true;
    assert_eq!(compare(&active, &upgraded, None).state, SiteState::RescuePending);
}

#[test]
fn removing_a_failing_store_is_advised_only_while_another_connects_the_sites() {
    for (seconds_old, is_writable, is_advised) in [(0, true, true), (600, true, false), (0, false, false)] {
        let mut group = two_stores();
        group.stores.get_mut("a").unwrap().read_error = Some("it does not answer".to_owned());
        group.stores.get_mut("b").unwrap().write_error = (!is_writable).then(|| "it refuses".to_owned());
        show(&mut group, "east-17", report("east", seconds_old), 0, clock::now());
        let message = stores::find_failures(&group, &record_of_west()).unwrap().message;
        assert_eq!(message.contains("or remove it"), is_advised, "{seconds_old} s: {message}");
    }
}
