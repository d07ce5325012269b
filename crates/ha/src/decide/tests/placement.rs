//! Tests of shared nodes and of `acrossZones`. A layout has one letter for each member's place, or `?` if it is unknown.

use super::*;

fn place(view: &mut View, layout: &str, when_short: WhenShort) {
    let members = || layout.chars().zip(0..).map(|(zone, n)| (id(n).name, zone.to_string()));
    view.settings = Settings {
        across_zones: true,
        zones: members().filter(|(_, zone)| zone != "?").collect(),
        when_short,
        ..Settings::new(members().map(|(name, _)| name))
    };
}

fn leader(layout: &str, acks: u32, streaming: &[u64]) -> View {
    let standbys: Vec<u64> = (1..layout.len() as u64).collect();
    let current = electorate(0, &standbys, acks);
    let flushed: Vec<_> = streaming.iter().map(|n| (*n, 100)).collect();
    let server = Primary { names: crate::names_for(&current), ..primary(&[], &flushed, Gate::Open) };
    let mut view =
        view(0, Record { electorates: vec![current], ..record() }, Postgres::Primary(Box::new(server)));
    place(&mut view, layout, WhenShort::Block);
    view
}

fn new_acks(decision: &Decision) -> Option<u32> {
    Some(swap(decision)?.record.current_electorate()?.acks)
}

#[test]
fn a_commit_waits_for_one_standby_more_than_the_leaders_zone_has() {
    for (layout, acks) in
        [("abc", 1), ("aab", 2), ("abb", 1), ("aabc", 2), ("aabbc", 2), ("aaab", 3), ("aaa", 1), ("aab?", 1)]
    {
        let mut view = leader(layout, 1, &[1, 2, 3, 4]);
        assert_eq!(new_acks(&first_decision(&view)).unwrap_or(1), acks, "{layout}");
        view.settings.across_zones = false;
        assert_eq!(new_acks(&first_decision(&view)), None, "{layout}");
    }
}

#[test]
fn an_announced_zone_counts_if_the_settings_lack_it() {
    let mut view = leader("aa?", 1, &[1, 2]);
    hear(&mut view, Announcement { zone: Some("b".into()), ..sent_by(2) });
    assert_eq!(new_acks(&first_decision(&view)), Some(2));
}

#[test]
fn a_standby_without_a_stream_neither_raises_nor_lowers_the_number_until_it_leaves() {
    for acks in [1, 2] {
        assert_eq!(new_acks(&first_decision(&leader("aab", acks, &[2]))), None);
    }
    for streaming in [&[1][..], &[]] {
        assert_eq!(new_acks(&decide_late(&leader("aab", 2, streaming))), Some(1));
    }
}

#[test]
fn a_winner_counts_only_live_standbys() {
    for when_short in [WhenShort::Continue, WhenShort::Block] {
        for (layout, acks) in [("aabc", 1), ("abbc", 2)] {
            let record = Record { electorates: vec![electorate(0, &[1, 2, 3], 3)], ..record() };
            let mut view = candidate(record, at(1, 50), Some((Epoch(2), at(1, 40))));
            let third = Announcement { member: id(3), ..peer_mut(&mut view, 2).announcement.clone() };
            hear(&mut view, third);
            place(&mut view, layout, when_short);
            assert_eq!(new_acks(&decide_late(&view)), Some(acks), "{layout} {when_short:?}");
        }
    }
}

#[test]
fn a_commit_waits_for_a_standby_on_another_node_whenever_one_streams() {
    for (layout, streaming, acks) in [
        ("abc", &[1, 2][..], 1),
        ("aab", &[1, 2], 2),
        ("aab", &[1], 1),
        ("aaa", &[1, 2], 1),
        ("aaab", &[1, 2, 3], 3),
    ] {
        let mut view = leader(layout, 1, streaming);
        view.settings.across_zones = false;
        view.node = "a".into();
        for (node, n) in layout.chars().zip(0..).skip(1) {
            hear(&mut view, Announcement { node: Some(node.into()), ..sent_by(n) });
        }
        assert_eq!(new_acks(&first_decision(&view)).unwrap_or(1), acks, "{layout} {streaming:?}");
    }
}

#[test]
fn a_restarted_agent_keeps_the_number_until_it_has_heard_its_standbys() {
    let mut view = leader("abc", 2, &[1, 2]);
    assert_eq!(new_acks(&first_decision(&view)), None);
    (1..3).for_each(|n| hear(&mut view, sent_by(n)));
    assert_eq!(new_acks(&first_decision(&view)), Some(1));
}

#[test]
fn standbys_that_leave_but_must_stay_keep_the_raised_number() {
    let mut view = leader("aab", 2, &[1, 2]);
    view.settings.leaving = [id(1).name, id(2).name].into();
    (1..3).for_each(|n| hear(&mut view, sent_by(n)));
    assert_eq!(new_acks(&first_decision(&view)), None);
}

#[test]
fn a_standby_joins_at_once_if_it_has_seen_its_stream_and_no_commit_will_depend_on_it() {
    for (layout, streaming, said, joins) in [
        ("abc", &[1, 2][..], follower(2), true),
        ("abc", &[1, 2], sent_by(2), false),
        ("abc", &[2], follower(2), false),
        ("aab", &[1, 2], follower(2), false),
    ] {
        let server = Postgres::Primary(Box::new(primary(
            &[1],
            &streaming.iter().map(|n| (*n, 100)).collect::<Vec<_>>(),
            Gate::Open,
        )));
        let mut view = view(0, Record { electorates: vec![electorate(0, &[1], 1)], ..record() }, server);
        place(&mut view, layout, WhenShort::Block);
        hear(&mut view, follower(1));
        hear(&mut view, said);
        assert_eq!(swap(&first_decision(&view)).is_some(), joins, "{layout} {streaming:?}");
    }
}
