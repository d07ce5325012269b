//! Tests of an "orphan": a rewound copy that was not yet consistent when its leader was replaced (P12).

use super::*;

/// The view of `pg-1`, which was rewound to `pg-0` on timeline 1 and started as a standby of `pg-0`. The
/// record now names `pg-2` as the leader, on `timeline`.
fn rewound(timeline: u32, postgres: Postgres) -> View {
    let mut record = record();
    record.epoch = Epoch(2);
    record.leader = Some(life(2));
    record.timeline = Timeline(timeline);
    let mut view = view(1, record, postgres);
    view.promise.catching_up = Some(Timeline(1));
    view.promise.last_epoch = Epoch(1);
    let leads =
        Announcement { leads: Some(Epoch(2)), rewind_source: true, record_epoch: Epoch(2), ..sent_by(2) };
    hear(&mut view, leads);
    hear(&mut view, Announcement { streams_from: Some(id(2)), record_epoch: Epoch(2), ..sent_by(0) });
    view
}

fn stopped() -> Postgres {
    Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: true, clean: false, end: None })
}

#[test]
fn p12_an_orphan_is_stopped_when_it_had_its_time_and_never_follows() {
    let view = rewound(2, Postgres::Starting);
    let mut memory = Memory::default();
    let decision = decide(&mut memory, &view, NOW);
    assert_eq!(decision.actions, []);
    let due = decision.wake_at.expect("looks again");
    assert_eq!(decide(&mut memory, &view, due).actions, [STOP_IMMEDIATE]);
    // If the server was started in the current epoch, it has unlimited time to become consistent.
    let mut same = view.clone();
    same.promise.last_epoch = Epoch(2);
    let mut memory = Memory::default();
    assert_eq!(decide(&mut memory, &same, NOW).actions, []);
    assert_eq!(decide(&mut memory, &same, due).actions, []);
}

#[test]
fn p12_an_orphan_is_rebuilt_and_not_started() {
    let decision = first_decision(&rewound(2, stopped()));
    assert!(matches!(decision.actions[..], [Action::Server(ServerAction::Reclone { .. })]), "{decision:?}");
    // If the new leader is still on timeline 1, its log has not forked, so the copy can be started.
    let decision = first_decision(&rewound(1, stopped()));
    assert_eq!(decision.actions, [START_STANDBY]);
}

#[test]
fn a_half_rewound_copy_is_rebuilt_when_the_epoch_cannot_be_committed_without_it() {
    for (members, rebuilt) in [(&[1][..], true), (&[0], false)] {
        let mut view = rewound(2, stopped());
        view.promise.rewinding = true;
        let RecordView::Known { record, .. } = &mut view.record else { panic!("known") };
        record.fence_xid = None;
        record.electorates = vec![electorate(2, members, 1)];
        // Remove the standby `pg-0`, so that only the leader has a good copy.
        view.peers.remove(&id(0).name);
        let mut memory = Memory::default();
        let first = decide(&mut memory, &view, NOW);
        assert_eq!(first.actions, [], "another copy may come");
        let later = NOW.after(view.settings.shrink_after * 3);
        let RecordView::Known { confirmed_at, .. } = &mut view.record else { panic!("known") };
        *confirmed_at = later;
        for peer in view.peers.values_mut() {
            peer.heard_at = later;
        }
        let decision = decide(&mut memory, &view, later);
        assert_eq!(
            matches!(decision.actions[..], [Action::Server(ServerAction::Reclone { .. })]),
            rebuilt,
            "{decision:?}"
        );
    }
}

#[test]
fn only_starts_that_were_ordered_count_as_failed_repairs() {
    let (view, mut memory) = (rewound(1, stopped()), Memory::default());
    assert_eq!(decide(&mut memory, &view, NOW).actions, [START_STANDBY]);
    for _ in 0..10 {
        assert_eq!(decide(&mut memory, &view, NOW).actions, [], "the next start is not due yet");
    }
}
