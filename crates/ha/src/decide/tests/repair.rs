//! Tests the repair of a standby that cannot be rewound, or that needs WAL which the leader has removed (S6).

use super::*;

/// The state of the standby `pg-2`. The leader `pg-0` has led for a minute, and has no WAL before LSN 80.
struct Lagging {
    view: View,
    memory: Memory,
}

impl Lagging {
    fn new(electorate_of: &[u64], postgres: Postgres) -> Self {
        let record = Record { electorates: vec![electorate(0, electorate_of, 1)], ..record() };
        let mut view = view(2, record, postgres);
        let leads = Announcement {
            leads: Some(Epoch(1)),
            rewind_source: true,
            wal_begins: Some(Lsn(80)),
            ..sent_by(0)
        };
        hear(&mut view, leads);
        let epoch_seen = Some((Epoch(1), NOW.before(Duration::from_secs(60))));
        Self { view, memory: Memory { epoch_seen, ..Memory::default() } }
    }

    fn decide(&mut self) -> Decision {
        decide(&mut self.memory, &self.view, NOW)
    }
}

fn not_streaming(replayed: u64, end: Option<u64>, upstream: Option<Upstream>) -> Postgres {
    let Postgres::Standby(seen) = standby(end.map(|end| at(1, end)), upstream) else { unreachable!() };
    Postgres::Standby(Standby { streaming: false, replayed: Some(Lsn(replayed)), ..seen })
}

fn stopped() -> Postgres {
    Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: true, clean: true, end: None })
}

#[test]
fn s6_a_standby_whose_wal_is_removed_is_cloned_anew() {
    let mut lagging = Lagging::new(&[1], not_streaming(50, None, Some(upstream(0, 1))));
    let detaches = lagging.decide().actions;
    assert_eq!(
        detaches,
        [Action::Server(ServerAction::Seal { below: Epoch(1) })],
        "its files may hold more than it has replayed"
    );

    lagging.view.postgres = not_streaming(50, Some(50), None);
    let decision = lagging.decide();
    assert_eq!(decision.actions, [STOP_FAST]);
    assert!(decision.because.contains(&Reason::WalRemoved { needs: Lsn(50), begins: Lsn(80) }));

    lagging.view.postgres = stopped();
    let from = upstream(0, 1);
    assert_eq!(lagging.decide().actions, [Action::Server(ServerAction::Reclone { from, diverged: false })]);
}

#[test]
fn a_copy_that_returns_after_its_wal_was_removed_keeps_what_has_diverged() {
    for (end, diverged) in [(40, false), (50, true)] {
        let mut record =
            Record { epoch: Epoch(2), timeline: Timeline(2), fork_lsn: Some(Lsn(40)), ..record() };
        record.electorates = vec![electorate(0, &[1], 1)];
        record.remember_term(Some(Timeline(1)));
        let mut view = view(2, record, not_streaming(end, Some(end), None));
        let leads = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
        hear(&mut view, Announcement { rewind_source: true, wal_begins: Some(Lsn(80)), ..leads });
        hear(&mut view, Announcement { streams_from: Some(id(0)), ..sent_by(1) });
        let mut late = Lagging { view, memory: Memory::default() };
        assert_eq!(late.decide().actions, [STOP_FAST]);
        late.view.postgres = stopped();
        let clone = ServerAction::Reclone { from: upstream(0, 2), diverged };
        assert_eq!(late.decide().actions, [Action::Server(clone)]);
    }
}

#[test]
fn s9_a_listed_standby_clones_only_after_the_answer_to_this_request() {
    let clones = |listed: &[u64], answered: Option<Instant>| {
        let mut lagging = Lagging::new(listed, stopped());
        lagging.view.promise.rewinding = true;
        let answer = answered.map(|sent_at| (id(2).name, crate::Echo { boot: Boot(2), sent_at }));
        peer_mut(&mut lagging.view, 0).announcement.allowed_clones = Some(answer.into_iter().collect());
        let decision = lagging.decide();
        assert_eq!(decision.wants_clone_since, listed.contains(&2).then_some(NOW));
        matches!(decision.actions[..], [Action::Server(ServerAction::Reclone { .. })])
    };
    assert!(!clones(&[2], None) && !clones(&[2], Some(Instant(1))));
    assert!(clones(&[2], Some(NOW)) && clones(&[1], None));
}

#[test]
fn a_standby_that_has_what_comes_before_the_leaders_wal_streams() {
    for (replayed, end) in [(50, Some(80)), (80, None)] {
        let decision = Lagging::new(&[1], not_streaming(replayed, end, None)).decide();
        assert!(
            matches!(decision.actions[..], [Action::Server(ServerAction::Follow { .. })]),
            "{decision:?}"
        );
    }
    let mut unknown = Lagging::new(&[1], not_streaming(50, Some(50), None));
    hear(&mut unknown.view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    let decision = unknown.decide();
    assert!(
        matches!(decision.actions[..], [Action::Server(ServerAction::Follow { .. })]),
        "unknown is not removed: {decision:?}"
    );
}

#[test]
fn s6_a_copy_that_an_electorate_counts_on_waits_for_its_leader_first() {
    let mut lagging = Lagging::new(&[1, 2], not_streaming(50, Some(50), None));
    let decision = lagging.decide();
    assert_eq!(decision.actions, []);
    assert!(decision.because.contains(&Reason::Waiting { what: Awaited::LeaderWithoutMe }), "{decision:?}");
    // The member waits to be removed from the electorate. The wait has a timeout, because with the setting
    // `whenShort: block` the leader may never remove the member.
    lagging.memory.cannot_follow_since = Some(NOW.before(lagging.view.settings.shrink_after * 3));
    assert_eq!(lagging.decide().actions, [STOP_FAST]);
}

#[test]
fn s6_a_copy_is_started_again_when_its_leader_is_gone_before_the_clone() {
    let mut lagging = Lagging::new(&[1], not_streaming(50, Some(50), None));
    assert_eq!(lagging.decide().actions, [STOP_FAST]);
    lagging.view.postgres = stopped();
    lagging.view.peers.clear();
    assert_eq!(lagging.decide().actions, [START_STANDBY]);
}

#[test]
fn a_directory_is_cloned_again_after_five_failed_rewinds() {
    // Timeline 2 forked from timeline 1 at LSN 90, but this standby's WAL continues on timeline 1 up to 95.
    let mut record = Record { epoch: Epoch(2), timeline: Timeline(2), ..record() };
    record.fork_lsn = Some(Lsn(90));
    record.electorates = vec![electorate(0, &[1], 1)];
    record.remember_term(Some(Timeline(1)));
    let mut lagging = Lagging::new(&[], not_streaming(95, Some(95), None));
    lagging.view.record = known(record);
    let leads =
        Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), rewind_source: true, ..sent_by(0) };
    hear(&mut lagging.view, Announcement { streams_from: Some(id(0)), record_epoch: Epoch(2), ..sent_by(1) });
    hear(&mut lagging.view, leads);
    let mut rewinds = 0;
    for round in 0..20 {
        let now = NOW.after(Duration::from_secs(10 * round));
        for peer in lagging.view.peers.values_mut() {
            peer.heard_at = now;
        }
        let RecordView::Known { confirmed_at, .. } = &mut lagging.view.record else { panic!("known") };
        *confirmed_at = now;
        lagging.view.postgres = not_streaming(95, Some(95), None);
        let stops = decide(&mut lagging.memory, &lagging.view, now).actions;
        assert_eq!(stops, [STOP_FAST]);
        lagging.view.postgres = stopped();
        match &decide(&mut lagging.memory, &lagging.view, now).actions[..] {
            [Action::Server(ServerAction::Rewind { .. })] => rewinds += 1,
            [Action::Server(ServerAction::Reclone { diverged: true, .. })] => break,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(rewinds, 5);
}

#[test]
fn a_standby_that_stopped_for_a_rewind_starts_again_when_the_leader_is_lost() {
    let mut record = Record { epoch: Epoch(2), timeline: Timeline(2), fork_lsn: Some(Lsn(90)), ..record() };
    record.remember_term(Some(Timeline(1)));
    let mut view = view(2, record, not_streaming(95, Some(95), None));
    let leads = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
    hear(&mut view, Announcement { rewind_source: true, ..leads });
    let mut memory = Memory::default();
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_FAST]);

    view.postgres = stopped();
    let later = NOW.after(Duration::from_secs(10));
    assert_eq!(decide(&mut memory, &view, later).actions, [START_STANDBY], "an election needs its seal");
}

#[test]
fn p30_a_standby_that_has_replayed_more_than_its_leader_holds_leaves_the_stream() {
    let mut record = Record { timeline: Timeline(2), fork_lsn: Some(Lsn(40)), ..record() };
    record.remember_term(Some(Timeline(1)));
    let mut lagging = Lagging::new(&[1], not_streaming(50, None, Some(upstream(0, 1))));
    lagging.view.record = known(record);
    hear(&mut lagging.view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    assert_eq!(lagging.decide().actions, [], "it may be on its way to the new timeline");
    lagging.memory.diverged_since = Some(NOW.before(Duration::from_secs(3)));
    assert_eq!(lagging.decide().actions, [Action::Server(ServerAction::Seal { below: Epoch(1) })]);

    lagging.view.postgres = not_streaming(40, None, Some(upstream(0, 1)));
    assert_eq!(lagging.decide().actions, []);
    assert_eq!(lagging.memory.diverged_since, None);
}

#[test]
fn a_rewound_directory_whose_next_wal_is_removed_is_cloned_anew() {
    let mut lagging = Lagging::new(&[1], Postgres::Starting);
    lagging.view.promise.catching_up = Some(Timeline(1));
    lagging.view.promise.last_epoch = Epoch(1);
    for end in [None, Some(Lsn(80))] {
        lagging.view.rewound_wal_end = end;
        assert_eq!(lagging.decide().actions, [], "it may still become consistent");
    }
    lagging.view.rewound_wal_end = Some(Lsn(79));
    assert_eq!(lagging.decide().actions, [STOP_IMMEDIATE]);
    lagging.view.postgres = stopped();
    assert!(matches!(lagging.decide().actions[..], [Action::Server(ServerAction::Reclone { .. })]));
}
