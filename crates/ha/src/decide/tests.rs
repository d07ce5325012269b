//! Tests of `decide`. The cluster has three members: `pg-0` leads epoch 1, and `pg-1` and `pg-2` are its
//! electorate.

mod attach;
mod catch_up;
mod departure;
mod fence_token;
mod fixtures;
mod large;
mod lease;
mod logical;
mod lone_commits;
mod passive;
mod placement;
mod repair;
mod requests;
mod shadow;
mod switchover;
mod termination;
mod unfinished_rewind;
mod unresponsive_server;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::decide;
use crate::action::{Action, Purpose, RouteAction, ServerAction, StopMode, Swap};
use crate::announcement::{Announcement, Condition, SealReport};
use crate::decision::{Decision, Reason};
use crate::electorate::Electorate;
use crate::lost_record::kept;
use crate::memory::Memory;
use crate::promise::{Bootstrap, Promise};
use crate::record::{LeaderId, Phase, Record};
use crate::settings::{Settings, WhenShort};
use crate::types::{
    Boot, Epoch, Incarnation, Instant, Lsn, MemberId, MemberName, Position, Timeline, Version,
};
use crate::view::{
    Gate, Names, Peer, Postgres, Primary, RecordView, Role, Route, Standby, Stopped, Upstream, View,
    Walsender,
};
use crate::wait_reasons::Awaited;

use fixtures::*;

#[test]
fn i4_every_electorate_must_be_satisfied() {
    let report = Some((Epoch(2), at(1, 50)));
    for (older, wins) in
        [(None, true), (Some(electorate(0, &[], 0)), false), (Some(electorate(1, &[2], 1)), true)]
    {
        let mut record = record();
        record.electorates.splice(0..0, older);
        let decision = decide_late(&candidate(record, at(1, 50), report));
        assert_eq!(swap(&decision).is_some(), wins, "{:?}", decision.because);
    }
}

#[test]
fn i4_only_seals_above_the_epoch_count() {
    for (sealed, wins) in [(Epoch(1), false), (Epoch(2), true)] {
        let decision = decide_late(&candidate(record(), at(1, 50), Some((sealed, at(1, 50)))));
        assert_eq!(swap(&decision).is_some(), wins);
    }
}

#[test]
fn i5_a_candidate_cannot_win_with_seals_of_longer_logs() {
    for (mine, other, wins) in
        [(at(1, 50), at(1, 51), false), (at(1, 51), at(1, 50), true), (at(1, 90), at(2, 10), false)]
    {
        let decision = decide_late(&candidate(record(), mine, Some((Epoch(2), other))));
        assert_eq!(swap(&decision).is_some(), wins, "{mine} against {other}");
    }
}

#[test]
fn i11_a_win_takes_a_timeline_above_all_and_keeps_the_old_electorates() {
    let mut view = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    view.promise.planted = vec![Timeline(6)];
    let decision = decide_late(&view);
    let won = swap(&decision).expect("satisfied");
    assert_eq!((won.purpose, &won.expect), (Purpose::Win, &Version("7".into())));
    assert_eq!((won.record.epoch, won.record.timeline, won.record.fence_xid), (Epoch(2), Timeline(7), None));
    assert_eq!(won.record.electorates, [electorate(0, &[1, 2], 1), electorate(1, &[2], 1)]);
    let last = won.record.history.last().expect("remembered");
    assert_eq!((last.parent, last.fork_lsn), (Some(Timeline(1)), Some(Lsn(50))));
}

#[test]
fn a_lonely_suspicion_seals_nothing() {
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    let decision = decide_late(&view);
    assert_eq!(decision.suspects, Some(Epoch(1)));
    assert!(decision.because.contains(&Reason::SuspicionNotShared { epoch: Epoch(2) }));
    hear(&mut view, Announcement { suspects: Some(Epoch(1)), ..sent_by(2) });
    assert_eq!(decide_late(&view).actions, [Action::Server(ServerAction::Seal { below: Epoch(2) })]);
}

#[test]
fn a_leader_that_is_heard_is_not_suspected() {
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    hear(&mut view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    let decision = decide_late(&view);
    assert_eq!((decision.suspects, decision.actions), (None, vec![]));
    hear(&mut view, Announcement { released: true, ..sent_by(0) });
    assert_eq!(decide_late(&view).suspects, Some(Epoch(1)));
}

#[test]
fn a_leader_whose_wal_arrives_is_suspected_only_when_none_has_for_the_detection_time() {
    let mut memory = Memory::default();
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    let _ = decide(&mut memory, &view, NOW);
    let arrived = NOW.after(Duration::from_millis(1500));
    let Postgres::Standby(standby) = &mut view.postgres else { unreachable!() };
    (standby.received, standby.received_at) = (Some(Lsn(100)), Some(arrived));
    let detection = view.settings.detection;
    let nearly = arrived.after(detection).before(Duration::from_millis(1));
    assert_eq!(decide(&mut memory, &view, nearly).suspects, None);
    assert_eq!(decide(&mut memory, &view, arrived.after(detection)).suspects, Some(Epoch(1)));
}

#[test]
fn i12_nobody_rewinds_before_the_leader_allows_it() {
    let mut record = record();
    record.epoch = Epoch(2);
    record.timeline = Timeline(2);
    record.fork_lsn = Some(Lsn(40));
    record.remember_term(Some(Timeline(1)));
    for (end, allowed, expected) in [
        (at(1, 40), false, Action::Server(ServerAction::Follow { upstream: upstream(0, 2) })),
        (at(1, 41), true, STOP_FAST),
    ] {
        let mut view = view(2, record.clone(), standby(Some(end), None));
        let leader = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
        hear(&mut view, leader.clone());
        let decision = first_decision(&view);
        assert_eq!(decision.actions.is_empty(), allowed, "{end}");
        hear(&mut view, Announcement { rewind_source: true, ..leader });
        assert_eq!(first_decision(&view).actions, [expected]);
    }
}

#[test]
fn i12_before_the_epoch_is_committed_each_has_its_turn_to_rewind() {
    let mut record = Record { epoch: Epoch(2), timeline: Timeline(2), fence_xid: None, ..record() };
    record.fork_lsn = Some(Lsn(40));
    record.remember_term(Some(Timeline(1)));
    let leader = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
    let begins = |n| {
        let mut memory = Memory::default();
        let mut view = view(n, record.clone(), standby(Some(at(1, 41)), None));
        (0..20).find(|seconds| {
            let now = NOW.after(Duration::from_secs(*seconds));
            let said = Announcement { rewind_source: true, ..leader.clone() };
            let heard = Peer { announcement: said, heard_at: now, confirmed_at: None, refused: false };
            view.peers.insert(id(0).name, heard);
            decide(&mut memory, &view, now).actions.contains(&STOP_FAST)
        })
    };
    let (first, second) = (begins(1), begins(2));
    assert!(first.is_some() && first < second, "{first:?} {second:?}");
}

#[test]
fn i13_the_gate_opens_only_after_w_flushed_the_first_record() {
    for (flushed, opens) in [(99, false), (100, true)] {
        let postgres = running_primary(&[(1, flushed), (2, 0)], Gate::Closed);
        let decision = first_decision(&view(0, record(), postgres));
        assert_eq!(decision.actions.contains(&Action::Server(ServerAction::OpenGate)), opens);
        assert_eq!(
            decision.actions.contains(&Action::Route(RouteAction::Publish { epoch: Epoch(1) })),
            opens
        );
    }
}

#[test]
fn k3_a_terminating_leader_does_not_publish_its_route_again() {
    let mut memory = Memory::default();
    let mut publishes = |terminating, route| {
        let postgres = running_primary(&[(1, 100), (2, 100)], Gate::Open);
        let mut view = View { terminating, route, ..view(0, record(), postgres) };
        let heard = Peer { announcement: sent_by(1), heard_at: NOW, confirmed_at: None, refused: false };
        view.peers.insert(id(1).name, heard);
        decide(&mut memory, &view, NOW)
            .actions
            .contains(&Action::Route(RouteAction::Publish { epoch: Epoch(1) }))
    };
    assert!(publishes(true, Route::Elsewhere), "nobody was led to it yet, and there may be no successor");
    assert!(!publishes(false, Route::Here { epoch: Epoch(1) }));
    assert!(publishes(false, Route::Elsewhere));
    assert!(!publishes(true, Route::Elsewhere));
}

#[test]
fn i10_a_volume_that_went_to_another_member_counts_once() {
    let postgres = running_primary(&[(1, 100)], Gate::Closed);
    let mut record = record();
    let moved = MemberId { name: id(2).name, ..id(1) };
    record.electorates = vec![Electorate::new(id(0), [id(1), moved, id(2)].into(), 2)];
    let decision = first_decision(&view(0, record, postgres));
    assert!(decision.because.contains(&Reason::WaitingForQuorumFlush { flushed: 1, acks: 2 }));
}

#[test]
fn i9_names_follow_only_a_record_that_was_read() {
    let postgres = running_primary(&[(1, 100)], Gate::Open);
    let mut kept = record();
    kept.electorates = vec![electorate(0, &[], 0)];
    let mut view = view(0, kept.clone(), postgres);
    view.settings.when_short = WhenShort::Continue;
    let alone = Action::Server(ServerAction::SetNames { names: Names::Alone });
    assert!(first_decision(&view).actions.contains(&alone));
    view.record = RecordView::Unknown { why: "no answer".into() };
    view.promise.last_record = Some(kept);
    assert!(!first_decision(&view).actions.contains(&alone));
}

#[test]
fn i14_a_leader_without_confirmations_stops_itself_at_once() {
    let postgres = running_primary(&[(1, 100)], Gate::Open);
    let mut view = view(0, record(), postgres);
    let mut memory = Memory::default();
    let later = NOW.after(Duration::from_secs(4));
    let _ = decide(&mut memory, &view, NOW);
    hear(&mut view, sent_by(1));
    for (sealed, confirmed_at, stops) in
        [(Epoch(0), Some(NOW), true), (Epoch(2), Some(later), true), (Epoch(1), Some(later), false)]
    {
        let peer = peer_mut(&mut view, 1);
        peer.announcement.sealed_below = sealed;
        peer.confirmed_at = confirmed_at;
        assert_eq!(decide(&mut memory.clone(), &view, later).actions.contains(&STOP_IMMEDIATE), stops);
    }
}

#[test]
fn i15_a_superseded_primary_stops_at_once() {
    let postgres = running_primary(&[(1, 100)], Gate::Open);
    let mut other = record();
    other.leader = Some(life(1));
    let mut later_life = record();
    later_life.leader = Some(LeaderId { boot: Boot(99), ..life(0) });
    for superseding in [other, later_life] {
        let decision = first_decision(&view(0, superseding, postgres.clone()));
        assert_eq!(decision.actions, [STOP_IMMEDIATE]);
    }
}

#[test]
fn every_start_without_a_proof_is_as_a_standby_or_after_a_swap() {
    let mut recorded = record();
    recorded.timeline = Timeline(2);
    // The promotion is unfinished: the control file still shows the old timeline.
    let decision = first_decision(&view(0, recorded.clone(), crashed_primary(1)));
    assert_eq!(decision.actions, [START_STANDBY]);
    // After a finished promotion, the member first swaps the record, then uses the fence token to start.
    let mut memory = Memory::default();
    let view = view(0, recorded, crashed_primary(2));
    assert_eq!(decide(&mut memory, &view, NOW).actions, []);
    let decision = decide(&mut memory, &view, NOW.after(Duration::from_secs(2)));
    let swap = swap(&decision).expect("leads on").clone();
    assert_eq!((swap.purpose, swap.record.epoch, swap.record.fence_xid), (Purpose::LeadOn, Epoch(2), None));
    let led_on = View { record: known((*swap.record).clone()), ..view };
    let proof = swap.won(Version("8".into()));
    memory.won(proof.clone());
    let decision = decide(&mut memory, &led_on, NOW.after(Duration::from_secs(3)));
    assert!(
        matches!(&decision.actions[..], [Action::Server(ServerAction::StartPrimary { fence, .. })] if *fence == proof)
    );
    let again = decide(&mut memory, &led_on, NOW.after(Duration::from_secs(3)));
    assert!(
        !again
            .actions
            .iter()
            .any(|action| matches!(action, Action::Server(ServerAction::StartPrimary { .. }))),
        "consumed"
    );
}

#[test]
fn a_stopped_member_outside_the_electorate_delays_its_start_for_a_new_leader() {
    let stopped =
        Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: true, clean: false, end: None });
    let cases = [
        (&[1][..], 1, false, false),
        (&[1], 1, true, false),
        (&[], 0, false, false),
        (&[], 0, true, true),
        (&[1, 2], 1, false, true),
    ];
    for (others, acks, open, at_once) in cases {
        let mut memory = Memory::default();
        let _ =
            decide(&mut memory, &view(2, record(), Postgres::Starting), NOW.before(Duration::from_secs(1)));
        let mut record = record();
        (record.leader, record.epoch) = (Some(life(0)), Epoch(2));
        record.electorates = vec![electorate(0, others, acks)];
        record.fence_xid = open.then_some(3);
        let view = view(2, record, stopped.clone());
        assert_eq!(first_decision(&view).actions.contains(&START_STANDBY), at_once || open, "a new pod");
        let decision = decide(&mut memory, &view, NOW);
        assert_eq!(decision.actions.contains(&START_STANDBY), at_once, "{others:?} {open}");
        let due = decision.wake_at.unwrap_or(NOW);
        assert_eq!(at_once, due == NOW, "it looks again");
        if !at_once {
            assert_eq!(decide(&mut memory, &view, due).actions, [START_STANDBY], "and waits no longer");
        }
    }
}

fn cleanly_stopped_primary() -> Postgres {
    let end = Some(crate::Position { timeline: Timeline(1), lsn: Lsn(50) });
    Postgres::Stopped(crate::Stopped { timeline: Timeline(1), was_standby: false, clean: true, end })
}

#[test]
fn a_new_life_needs_an_election_unless_its_stop_was_sealed_or_agents_are_older() {
    for (stopped, sealed_below, compares_logs, resumes) in [
        (cleanly_stopped_primary(), 2, true, true),
        (cleanly_stopped_primary(), 1, true, false),
        (crashed_primary(1), 2, true, false),
        (crashed_primary(1), 1, false, true),
    ] {
        let mut view = view(0, record(), stopped);
        (view.boot, view.promise.sealed_below) = (Boot(99), Epoch(sealed_below));
        view.settings.compares_logs = compares_logs;
        let decision = decide_late(&view);
        assert_eq!((swap(&decision).is_some(), decision.actions == [START_STANDBY]), (resumes, !resumes));
    }
}

#[test]
fn a_new_life_leads_on_only_where_the_lock_excludes_the_old_one() {
    let stopped = cleanly_stopped_primary();
    for (node, lock, said_stopped, leads_on) in [
        ("node-0", true, false, true),
        ("node-0", false, false, false),
        ("node-9", true, false, false),
        ("node-9", true, true, true),
    ] {
        let mut record = record();
        record.leader = Some(LeaderId { stopped: said_stopped, ..life(0) });
        let mut view = view(0, record, stopped.clone());
        (view.boot, view.node, view.holds_volume_lock) = (Boot(99), node.into(), lock);
        view.promise.sealed_below = Epoch(2);
        let mut memory = Memory::default();
        let _ = decide(&mut memory, &view, NOW);
        let decision = decide(&mut memory, &view, NOW.after(Duration::from_secs(2)));
        assert_eq!(swap(&decision).is_some(), leads_on, "{node} {lock}");
        assert_eq!(decision.released, leads_on);
    }
}

#[test]
fn k15_only_an_empty_volume_under_an_uninitialised_record_is_initialised() {
    for (n, seconds, acts) in [(0, 0, true), (1, 0, false), (1, 6, true)] {
        let mut view = view(n, Record::uninitialised("cluster"), Postgres::Absent);
        view.promise.bootstrap = Bootstrap::Empty;
        let mut memory = Memory::default();
        let _ = decide(&mut memory, &view, NOW);
        let decision = decide(&mut memory, &view, NOW.after(Duration::from_secs(seconds)));
        assert_eq!(decision.actions == [Action::Server(ServerAction::Initialise)], acts);
    }
    let stopped =
        Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: false, clean: true, end: None });
    let member = view(0, Record::uninitialised("cluster"), stopped.clone());
    assert_eq!(first_decision(&member).actions, [], "data of a member is never taken for new");
    let mut made = view(0, Record::uninitialised("cluster"), stopped.clone());
    made.promise.bootstrap = Bootstrap::Unrecorded;
    assert_eq!(
        first_decision(&made).actions,
        [Action::Server(ServerAction::Initialise)],
        "PostgreSQL has never started on it: it is made anew, with what is asked for now"
    );
    made.promise.system_identifier = Some(7);
    let first = first_decision(&made);
    assert_eq!(swap(&first).map(|first| first.purpose), Some(Purpose::Bootstrap));
    let mut loser = view(2, record(), stopped);
    loser.promise.bootstrap = Bootstrap::Unrecorded;
    assert_eq!(first_decision(&loser).actions, [Action::Server(ServerAction::WipeUnrecorded)]);
}

#[test]
fn a_primary_that_cannot_start_raises_no_epoch_until_it_runs_as_a_standby() {
    let down = Stopped { timeline: Timeline(1), was_standby: false, clean: true, end: Some(at(1, 50)) };
    let alone = Record { electorates: vec![electorate(0, &[], 0)], ..record() };
    let mut view = view(0, alone.clone(), Postgres::Stopped(down.clone()));
    let mut memory = Memory::default();
    let raised = swap(&decide(&mut memory, &view, NOW)).expect("a restart raises the epoch").clone();
    assert_eq!((raised.purpose, raised.record.epoch), (Purpose::LeadOn, Epoch(2)));
    view.record = known((*raised.record).clone());
    memory.won(raised.won(Version("8".into())));
    let started = decide(&mut memory, &view, NOW).actions;
    assert!(matches!(started.as_slice(), [Action::Server(ServerAction::StartPrimary { .. })]), "{started:?}");
    view.postgres = Postgres::Starting;
    assert_eq!(decide(&mut memory, &view, NOW).actions, []);
    for seconds in (0..60).step_by(2) {
        view.postgres = Postgres::Stopped(down.clone());
        let now = NOW.after(Duration::from_secs(seconds));
        assert_eq!(decide(&mut memory, &view, now).actions, [START_STANDBY], "after {seconds} s");
    }
    // Once the server has run as a standby, a later stop is an ordinary restart again.
    view.postgres = standby(None, None);
    let _ = decide(&mut memory, &view, NOW.after(Duration::from_secs(61)));
    view.postgres = Postgres::Stopped(down);
    let again = decide(&mut memory, &view, NOW.after(Duration::from_secs(62)));
    assert_eq!(swap(&again).map(|again| again.purpose), Some(Purpose::LeadOn));
}

#[test]
fn s6_a_member_whose_data_is_gone_waits_for_a_human() {
    let mut view = view(2, record(), Postgres::Absent);
    hear(&mut view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    assert_eq!(first_decision(&view).actions, []);
    view.promise.bootstrap = Bootstrap::Empty;
    assert_eq!(first_decision(&view).actions, [Action::Server(ServerAction::Clone { from: upstream(0, 1) })]);
}

#[test]
fn a_sealed_member_never_follows_an_older_epoch() {
    let mut view = view(2, record(), standby(Some(at(1, 50)), None));
    view.promise.sealed_below = Epoch(2);
    hear(&mut view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    assert_eq!(first_decision(&view).actions, []);
}

#[test]
fn a_leader_raises_its_epoch_over_a_seal() {
    let postgres = running_primary(&[(1, 100), (2, 100)], Gate::Open);
    let mut view = view(0, record(), postgres);
    hear(&mut view, Announcement { sealed_below: Epoch(2), ..sent_by(1) });
    let decision = first_decision(&view);
    let raised = swap(&decision).expect("raises");
    assert_eq!(
        (raised.purpose, raised.record.epoch, raised.record.timeline),
        (Purpose::LeadOn, Epoch(2), Timeline(1))
    );
    assert_eq!(raised.record.electorates, record().electorates);
}

#[test]
fn nobody_acts_on_a_missing_record() {
    let mut view = view(1, record(), standby(Some(at(1, 50)), None));
    view.promise.sealed_below = Epoch(2);
    for missing in [RecordView::Missing, RecordView::Tampered { why: "edited".into() }] {
        view.record = missing;
        view.promise.last_record = Some(record());
        assert!(decide_late(&view).actions.iter().all(|action| !matches!(action, Action::Swap(_))));
    }
}

#[test]
fn a_member_answers_about_a_lost_record_only_if_it_is_missing_and_no_swap_is_pending() {
    let write = |generation| Record { generation, ..record() };
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    let memory = |seen| Memory { record: seen, ..Memory::default() };
    assert_eq!(kept(&memory(None), &view), None, "the record is there");
    view.record = RecordView::Unknown { why: "no answer".into() };
    assert_eq!(kept(&memory(None), &view), None, "nobody knows whether it is");
    view.record = RecordView::Missing;
    let said = kept(&memory(None), &view).map(|kept| (kept.member, kept.boot, kept.record));
    assert_eq!(said, Some((id(1), Boot(1), None)), "it has never seen one");
    view.promise.last_record = Some(write(4));
    let newest = |seen, view: &View| kept(&memory(seen), view).and_then(|kept| kept.record);
    assert_eq!(newest(None, &view), Some(write(4)));
    assert_eq!(newest(Some(write(3)), &view), Some(write(4)), "its volume knows better");
    assert_eq!(newest(Some(write(5)), &view), Some(write(5)), "its memory does");
    let mut winner = memory(Some(write(5)));
    winner.wrote(&write(6));
    assert_eq!(newest(winner.record, &view), Some(write(6)), "gone before it could be read");
    view.swapping = true;
    assert_eq!(kept(&memory(None), &view), None, "it may learn what it has written");
}
