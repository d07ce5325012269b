//! Tests the waits that grow with a database, and the WAL archive as the source of a repair.

use super::*;
use crate::record::Handover;

/// Decides at `seconds` after [`NOW`], having just heard all peers.
fn decide_after(memory: &mut Memory, view: &mut View, seconds: u64) -> Decision {
    let now = NOW.after(Duration::from_secs(seconds));
    for peer in view.peers.values_mut() {
        (peer.heard_at, peer.confirmed_at) = (now, Some(now));
    }
    if let RecordView::Known { confirmed_at, .. } = &mut view.record {
        *confirmed_at = now;
    }
    decide(memory, view, now)
}

#[test]
fn a_crashed_leader_waits_while_enough_standbys_are_sealing() {
    let resumes_after = |sealing: &[u64], until: u64| {
        let (mut view, mut memory) = (view(0, record(), crashed_primary(1)), Memory::default());
        (0..200).find(|second| {
            for n in [1, 2] {
                hear(
                    &mut view,
                    Announcement { sealing: sealing.contains(&n) && *second <= until, ..sent_by(n) },
                );
            }
            swap(&decide_after(&mut memory, &mut view, *second)).is_some()
        })
    };
    assert_eq!(resumes_after(&[1], 200), Some(1), "one seal elects nobody");
    assert_eq!(resumes_after(&[1, 2], 30), Some(33), "they get time for their swap");
    assert_eq!(resumes_after(&[1, 2], 200), Some(122));
}

#[test]
fn an_unproven_candidate_waits_for_a_voter_that_still_reads_its_log() {
    let wins_after = |sealing_until: u64| {
        let mut view = candidate(record(), at(1, 100), Some((Epoch(2), at(1, 100))));
        (view.volume.was_proven, view.settings.when_short) = (false, WhenShort::Continue);
        let mut memory = Memory::default();
        (0..1000).find(|second| {
            let sealing = *second <= sealing_until;
            hear(
                &mut view,
                Announcement { condition: Condition::Starting, released: true, sealing, ..sent_by(0) },
            );
            swap(&decide_after(&mut memory, &mut view, *second)).is_some()
        })
    };
    assert_eq!([wins_after(0), wins_after(500)], [Some(120), Some(620)]);
}

#[test]
fn checkpoints_after_the_announcement_do_not_count_towards_the_leaders_stop() {
    let handover = Some(Handover { to: Some(id(1).name), request: None, to_site: None });
    let mut view = view(1, Record { handover, ..record() }, standby(None, Some(upstream(0, 1))));
    let mut memory = Memory::default();
    let suspects_after = (0..100).find(|second| {
        hear(&mut view, Announcement { leads: (*second <= 40).then_some(Epoch(1)), ..sent_by(0) });
        decide_after(&mut memory, &mut view, *second).suspects.is_some()
    });
    assert!(suspects_after.is_some_and(|second| (50..=52).contains(&second)), "{suspects_after:?}");
}

#[test]
fn a_successor_may_lag_by_many_bytes_if_they_are_little_time() {
    let switches = |megabytes: u64, replay_lag_millis| {
        let mut leader = primary(&[1, 2], &[(1, 1 << 40)], Gate::Open);
        leader.flushed = Lsn(1 << 40);
        for sender in leader.walsenders.values_mut() {
            sender.replayed = Some(Lsn((1 << 40) - (megabytes << 20)));
            sender.replay_lag_millis = replay_lag_millis;
        }
        let lags = crate::lags_for_switchover(&leader, &id(1));
        let mut view = view(0, record(), Postgres::Primary(Box::new(leader)));
        view.settings.leaving.insert(id(0).name);
        hear(&mut view, follower(1));
        let switches = swap(&first_decision(&view)).is_some_and(|swap| swap.record.handover.is_some());
        assert_eq!(lags, !switches);
        switches
    };
    assert!(switches(10, None) && switches(50, Some(1000)));
    assert!(!switches(50, None) && !switches(50, Some(5000)) && !switches(2000, Some(1000)));
}

#[test]
fn a_standby_joins_the_electorate_only_with_a_short_backlog() {
    let joins_after = |megabytes: u64, replay_lag_millis| {
        let mut leader = primary(&[], &[(1, 1 << 40)], Gate::Open);
        leader.flushed = Lsn(1 << 40);
        leader.names = Names::Alone;
        for sender in leader.walsenders.values_mut() {
            sender.replayed = Some(Lsn((1 << 40) - (megabytes << 20)));
            sender.replay_lag_millis = replay_lag_millis;
        }
        let alone = Record { electorates: vec![electorate(0, &[], 0)], may_commit_alone: true, ..record() };
        let mut view = view(0, alone, Postgres::Primary(Box::new(leader)));
        hear(&mut view, sent_by(1));
        let mut memory = Memory::default();
        (0..20).find(|second| {
            swap(&decide_after(&mut memory, &mut view, *second))
                .is_some_and(|it| it.purpose == Purpose::Widen)
        })
    };
    assert_eq!(joins_after(10, Some(60_000)), Some(1), "few bytes are soon replayed");
    assert_eq!(joins_after(100, Some(2000)), Some(5), "a new stream reports too little lag");
    assert_eq!([joins_after(100, Some(6000)), joins_after(100, None)], [None, None]);
}

#[test]
fn a_standby_asks_the_archive_before_it_is_cloned_and_then_says_why_it_is() {
    let Postgres::Standby(seen) = standby(Some(at(1, 50)), None) else { unreachable!() };
    let record = Record { electorates: vec![electorate(0, &[1], 1)], ..record() };
    let mut view = view(2, record, Postgres::Standby(seen));
    let leads = Some(Epoch(1));
    hear(&mut view, Announcement { leads, rewind_source: true, wal_begins: Some(Lsn(80)), ..sent_by(0) });
    let epoch_seen = Some((Epoch(1), NOW.before(Duration::from_secs(60))));
    let mut memory = Memory { epoch_seen, ..Memory::default() };
    view.may_fetch_wal = true;
    let fetch = Action::Server(ServerAction::FetchWal { from: upstream(0, 1) });
    assert_eq!(decide(&mut memory, &view, NOW).actions, [fetch]);
    view.may_fetch_wal = false;
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_FAST]);
    view.postgres = Postgres::Busy { with: "cloning".to_owned() };
    let because = decide(&mut memory, &view, NOW).because;
    assert!(because.contains(&Reason::WalRemoved { needs: Lsn(50), begins: Lsn(80) }), "{because:?}");
}
