//! Tests the shadow `pg-3`. The leader `pg-0` is in epoch 2, on timeline 2, which forked from 1 at LSN 100 (§9).

use super::*;
use crate::view::Spool;

fn forked() -> Record {
    let mut record = Record { epoch: Epoch(2), timeline: Timeline(2), fork_lsn: Some(Lsn(100)), ..record() };
    record.remember_term(Some(Timeline(1)));
    record
}

fn spool(released: Position, end: Position) -> Spool {
    Spool {
        released,
        end,
        resumes_at: end.lsn,
        receiving: None,
        full: false,
        exhausted: false,
        advancing: false,
    }
}

fn shadow_in(record: Record, spool: Spool) -> View {
    let mut view = View { role: Role::Shadow, spool: Some(spool), ..view(3, record, standby(None, None)) };
    let leads = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
    hear(&mut view, Announcement { rewind_source: true, wal_begins: Some(Lsn(60)), ..leads });
    hear(&mut view, Announcement { streams_from: Some(id(0)), ..sent_by(1) });
    view
}

fn shadow(spool: Spool) -> View {
    shadow_in(forked(), spool)
}

fn stopped(view: &View) -> View {
    let stopped = Stopped { timeline: Timeline(1), was_standby: true, clean: true, end: None };
    View { postgres: Postgres::Stopped(stopped), ..view.clone() }
}

fn receive() -> Action {
    ServerAction::Receive { from: upstream(0, 2) }.into()
}

fn reclone(diverged: bool) -> Action {
    ServerAction::Reclone { from: upstream(0, 2), diverged }.into()
}

fn waits_for(decision: &Decision, what: Awaited) -> bool {
    decision.actions.is_empty() && decision.because.contains(&Reason::Waiting { what })
}

#[test]
fn a_shadow_receives_from_the_recorded_life_even_before_postgres_runs() {
    let receiving = |receiving| shadow(Spool { receiving, ..spool(at(1, 50), at(1, 90)) });
    assert_eq!(first_decision(&receiving(None)).actions, [receive()]);
    assert_eq!(decide_late(&stopped(&receiving(None))).actions, [receive(), START_STANDBY]);
    assert_eq!(first_decision(&receiving(Some(upstream(1, 1)))).actions, [receive()]);
    assert_eq!(first_decision(&receiving(Some(upstream(0, 2)))).actions, []);
}

#[test]
fn a_shadow_announces_where_its_spool_goes_on() {
    let view = shadow(Spool { resumes_at: Lsn(80), ..spool(at(1, 50), at(1, 90)) });
    let said = Announcement::compose(&view, &first_decision(&view), "", NOW);
    assert_eq!((said.flushed, said.streams_from, said.passive), (Some(Lsn(80)), None, true));
}

#[test]
fn a_diverged_spool_is_trimmed_even_while_held() {
    for held in [false, true] {
        let view = View { held, ..shadow(spool(at(1, 50), at(1, 120))) };
        assert_eq!(first_decision(&view).actions, [ServerAction::TrimSpool { to: at(1, 100) }.into()]);
    }
}

#[test]
fn m5_nothing_is_released_past_a_fork() {
    for (released, end, limit) in [
        (at(1, 50), at(1, 90), Some(at(1, 90))),
        (at(1, 50), at(1, 120), Some(at(1, 100))),
        (at(1, 100), at(2, 300), Some(at(2, 300))),
        (at(1, 101), at(1, 120), None),
        (at(1, 101), at(2, 300), None),
        (at(1, 50), at(3, 300), None),
    ] {
        assert_eq!(first_decision(&shadow(spool(released, end))).release_up_to, limit, "{released} {end}");
    }
    let mut outdated = shadow(spool(at(1, 50), at(1, 90)));
    peer_mut(&mut outdated, 1).announcement.record_epoch = Epoch(3);
    assert_eq!(first_decision(&outdated).release_up_to, None, "epoch 3 may have forked anywhere");
}

#[test]
fn m6_a_held_shadow_releases_only_towards_a_named_time() {
    let limit = |advancing| {
        let view = View { held: true, ..shadow(Spool { advancing, ..spool(at(1, 50), at(1, 120)) }) };
        first_decision(&view).release_up_to
    };
    assert_eq!((limit(false), limit(true)), (None, Some(at(1, 100))));
}

#[test]
fn a_copy_that_is_older_than_the_history_goes_on_if_its_spool_is_in_line() {
    let mut record = forked();
    record.history.clear();
    let decision = first_decision(&shadow_in(record, spool(at(1, 50), at(2, 300))));
    assert_eq!((decision.actions, decision.release_up_to), (vec![receive()], Some(at(2, 300))));
}

#[test]
fn diverged_released_wal_is_cloned_anew_and_never_rewound() {
    let (view, mut memory) = (shadow(spool(at(1, 110), at(1, 120))), Memory::default());
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_FAST]);
    assert_eq!(decide(&mut memory, &stopped(&view), NOW).actions, [reclone(true)]);
}

#[test]
fn without_the_next_segment_a_shadow_first_releases_what_it_has() {
    let lacking = |exhausted| shadow(Spool { exhausted, ..spool(at(1, 40), at(1, 50)) });
    let decision = first_decision(&lacking(false));
    assert!(waits_for(&decision, Awaited::EndOfSpool) && decision.release_up_to == Some(at(1, 50)));
    assert_eq!(first_decision(&lacking(true)).actions, [STOP_FAST]);
    assert_eq!(first_decision(&stopped(&lacking(true))).actions, [reclone(false)]);
}

#[test]
fn m6_a_hold_prevents_a_clone_even_after_the_stop() {
    let (view, mut memory) = (shadow(spool(at(1, 110), at(1, 120))), Memory::default());
    assert!(waits_for(&first_decision(&View { held: true, ..view.clone() }), Awaited::EndOfHold));
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_FAST]);
    let (held, later) = (View { held: true, ..stopped(&view) }, NOW.after(Duration::from_secs(1)));
    assert_eq!(decide(&mut memory, &held, later).actions, [START_STANDBY]);
}

#[test]
fn a_full_shadow_stops_receiving_and_says_so() {
    let decision = first_decision(&shadow(Spool { full: true, ..spool(at(1, 50), at(1, 90)) }));
    assert!(waits_for(&decision, Awaited::SpoolRoom));
}

#[test]
fn a_copy_that_would_need_a_stream_to_start_is_cloned_anew() {
    let mut view = View { held: true, spool: None, ..stopped(&shadow(spool(at(1, 50), at(1, 50)))) };
    view.promise.catching_up = Some(Timeline(2));
    assert_eq!(first_decision(&view).actions, [reclone(true)]);
}
