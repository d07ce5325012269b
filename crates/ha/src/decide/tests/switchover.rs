//! Tests of switchovers (§4 "planned switchover").

use super::*;
use crate::lags_for_switchover;
use crate::record::{Handover, SwitchedOver};
use crate::settings::RequestedSwitchover;

fn record_in_switchover(to: Option<u64>) -> Record {
    Record {
        handover: Some(Handover { to: to.map(|n| id(n).name), request: None, to_site: None }),
        ..record()
    }
}

#[test]
fn a_leader_names_the_successor_that_the_user_prefers_of_those_that_are_near() {
    let named = |flushed: &[(u64, u64)], preferred: Option<u64>| {
        let mut leads = primary(&[1, 2], flushed, Gate::Open);
        leads.flushed = Lsn(1 << 30);
        let mut view = view(0, record(), Postgres::Primary(Box::new(leads)));
        view.settings.leaving.insert(id(0).name);
        view.settings.priorities.extend(preferred.map(|n| (id(n).name, 10)));
        hear(&mut view, follower(1));
        hear(&mut view, follower(2));
        let decision = first_decision(&view);
        swap(&decision).and_then(|swap| swap.record.handover.clone()?.to)
    };
    let near = 1 << 30;
    assert_eq!(named(&[(1, near), (2, near)], None), Some(id(1).name));
    assert_eq!(named(&[(1, near), (2, near)], Some(2)), Some(id(2).name));
    assert_eq!(named(&[(1, 100), (2, near)], Some(1)), Some(id(2).name));
    assert_eq!(named(&[(1, 100), (2, 100)], None), None, "nobody leaves without one");
}

#[test]
fn a_standby_seals_when_its_stream_ends_during_a_switchover() {
    let seals = |record: Record, streaming: bool| {
        let Postgres::Standby(streamed) = standby(None, Some(upstream(0, 1))) else { unreachable!() };
        let mut view = view(1, record, Postgres::Standby(Standby { streaming, ..streamed }));
        hear(&mut view, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
        hear(&mut view, Announcement { suspects: Some(Epoch(1)), ..sent_by(2) });
        first_decision(&view).actions.contains(&Action::Server(ServerAction::Seal { below: Epoch(2) }))
    };
    assert!(seals(record_in_switchover(Some(1)), false));
    assert!(!seals(record_in_switchover(Some(1)), true), "the last record may still come");
    assert!(!seals(record_in_switchover(None), false), "it waits for a successor, and leads meanwhile");
    assert!(!seals(record(), false), "it is only cut off");
}

#[test]
fn a_member_with_a_backlog_succeeds_only_a_terminating_leader_and_only_as_the_last_choice() {
    let named = |behind: &[u64], terminating| {
        let mut leads = primary(&[1, 2], &[(1, 1 << 30), (2, 1 << 30)], Gate::Open);
        leads.flushed = Lsn(1 << 30);
        for member in behind {
            leads.walsenders.get_mut(&Incarnation(*member)).unwrap().replayed = Some(Lsn(100));
        }
        let mut view = view(0, record(), Postgres::Primary(Box::new(leads)));
        view.settings.leaving.insert(id(0).name);
        view.terminating = terminating;
        hear(&mut view, follower(1));
        hear(&mut view, follower(2));
        swap(&first_decision(&view)).and_then(|swap| swap.record.handover.clone()?.to)
    };
    assert_eq!([named(&[1], false), named(&[1], true)], [Some(id(2).name), Some(id(2).name)]);
    assert_eq!([named(&[1, 2], false), named(&[1, 2], true)], [None, Some(id(1).name)]);
}

#[test]
fn a_leader_that_serves_leaves_after_its_checkpoints_and_others_at_once() {
    for terminating in [false, true] {
        let asked = |postgres, checkpoints_pending| {
            let mut view = View { terminating, checkpoints_pending, ..view(0, record(), postgres) };
            view.settings.leaving.extend((!terminating).then(|| id(0).name));
            hear(&mut view, follower(1));
            hear(&mut view, follower(2));
            let decision = first_decision(&view);
            let names_successor = swap(&decision).is_some_and(|swap| swap.record.handover.is_some());
            let announced = Announcement::compose(&view, &decision, "", NOW);
            (decision.writes_checkpoints, names_successor, announced.terminating)
        };
        let leading = |gate| running_primary(&[(1, 100), (2, 100)], gate);
        assert_eq!(asked(leading(Gate::Open), true), (true, false, false));
        assert_eq!(asked(leading(Gate::Open), false), (false, true, terminating));
        for postgres in [leading(Gate::Closed), Postgres::Starting, standby(None, None)] {
            let (writes_checkpoints, _, announces_termination) = asked(postgres, true);
            assert_eq!((writes_checkpoints, announces_termination), (false, terminating));
        }
    }
    let staying = View { checkpoints_pending: true, ..view(0, record(), running_primary(&[], Gate::Open)) };
    assert!(!first_decision(&staying).writes_checkpoints);
}

#[test]
fn k4_a_standby_with_a_closed_gate_is_starting_unless_it_is_the_successor() {
    let announced = |record, gate| {
        let Postgres::Standby(streamed) = standby(None, Some(upstream(0, 1))) else { unreachable!() };
        let view = view(1, record, Postgres::Standby(Standby { gate, ..streamed }));
        Announcement::compose(&view, &Decision::default(), "", NOW).condition
    };
    assert_eq!(announced(record(), Gate::Open), Condition::Standby);
    assert_eq!(announced(record(), Gate::Closed), Condition::Starting);
    assert_eq!(announced(record_in_switchover(Some(2)), Gate::Closed), Condition::Starting);
    assert_eq!(announced(record_in_switchover(Some(1)), Gate::Closed), Condition::Standby);
}

fn request(epoch: u64, to: Option<u64>) -> RequestedSwitchover {
    RequestedSwitchover { epoch: Epoch(epoch), to: to.map(|n| id(n).name) }
}

fn record_in_requested_switchover(to: u64) -> Record {
    let handover = Handover { to: Some(id(to).name), request: Some(request(1, Some(to))), to_site: None };
    Record { handover: Some(handover), ..record() }
}

/// The view of the leader `pg-0`. Of its standbys, `pg-2` lags if `lags` is set.
fn asked_leader(record: Record, request: RequestedSwitchover, lags: bool) -> View {
    let mut leads = primary(&[1, 2], &[(1, 1 << 30), (2, if lags { 100 } else { 1 << 30 })], Gate::Open);
    leads.flushed = Lsn(1 << 30);
    assert_eq!([1, 2].map(|n| lags_for_switchover(&leads, &id(n))), [false, lags]);
    let mut view = view(0, record, Postgres::Primary(Box::new(leads)));
    view.settings.switchover = Some(request);
    hear(&mut view, follower(1));
    hear(&mut view, follower(2));
    view
}

fn announced(view: &View) -> Option<Handover> {
    swap(&first_decision(view)).and_then(|swap| swap.record.handover.clone())
}

#[test]
fn a_requested_switchover_begins_only_in_its_epoch_and_not_while_paused() {
    let mut view = asked_leader(record(), request(1, None), false);
    assert_eq!(
        announced(&view),
        Some(Handover { to: Some(id(1).name), request: Some(request(1, None)), to_site: None })
    );
    view.settings.paused = true;
    assert_eq!(announced(&view), None);
    for epoch in [0, 2] {
        assert_eq!(announced(&asked_leader(record(), request(epoch, None), false)), None);
    }
}

#[test]
fn a_leader_waits_for_the_requested_successor_unless_it_has_to_leave_anyway() {
    let near = asked_leader(record(), request(1, Some(2)), false);
    assert_eq!(announced(&near), record_in_requested_switchover(2).handover);
    let mut lagging = asked_leader(record(), request(1, Some(2)), true);
    assert_eq!(announced(&lagging), None);
    lagging.settings.leaving.insert(id(0).name);
    assert_eq!(announced(&lagging), Some(Handover { to: Some(id(1).name), request: None, to_site: None }));
}

#[test]
fn a_leader_does_not_stop_if_the_requested_successor_falls_behind_after_the_announcement() {
    let stops = |lags| {
        let view = asked_leader(record_in_requested_switchover(2), request(1, Some(2)), lags);
        first_decision(&view).actions.contains(&Action::Server(ServerAction::Stop { mode: StopMode::Fast }))
    };
    assert_eq!([stops(false), stops(true)], [true, false]);
}

#[test]
fn only_the_requested_successor_fulfils_a_request() {
    let fulfilled = |record: Record, n| crate::decide::switchover::fulfilled_by(&record, &id(n).name);
    let done = Some(SwitchedOver { epoch: Epoch(1), to: id(2).name });
    assert_eq!(fulfilled(record_in_requested_switchover(2), 2), done);
    assert_eq!(fulfilled(record_in_requested_switchover(2), 1), None);
    assert_eq!(fulfilled(record_in_switchover(Some(2)), 2), None, "nobody has asked for it");
    assert_eq!(fulfilled(Record { switched_over: done.clone(), ..record() }, 1), done, "a later failover");
}

#[test]
fn checkpoints_precede_a_requested_switchover_once_the_successor_is_close() {
    for lags in [false, true] {
        let view = View { checkpoints_pending: true, ..asked_leader(record(), request(1, Some(2)), lags) };
        assert_eq!((first_decision(&view).writes_checkpoints, announced(&view)), (!lags, None));
    }
}

#[test]
fn a_candidate_with_a_closed_gate_ranks_itself_as_low_as_its_peers_rank_it() {
    let defers = |gate| {
        let mut view = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 50))));
        let Postgres::Standby(standby) = &mut view.postgres else { unreachable!() };
        standby.gate = gate;
        decide_late(&view).because.iter().any(|reason| matches!(reason, Reason::AnotherIsBetter { .. }))
    };
    assert_eq!((defers(Gate::Open), defers(Gate::Closed)), (false, true));
}

#[test]
fn the_old_leader_starts_after_the_gate_opens_unless_its_flush_is_needed() {
    let starts = |other: Condition, fence_xid, after: Duration| {
        let stopped =
            Stopped { timeline: Timeline(1), was_standby: false, clean: true, end: Some(at(1, 50)) };
        let mut view = view(1, Record { fence_xid, ..record() }, Postgres::Stopped(stopped));
        let mut memory = Memory::default();
        hear(&mut view, Announcement { condition: other, ..sent_by(2) });
        let decisions = [NOW, NOW.after(after)].map(|now| decide(&mut memory, &view, now));
        decisions.iter().any(|it| it.actions.contains(&Action::Server(ServerAction::StartStandby)))
    };
    assert!(!starts(Condition::Standby, None, Duration::ZERO));
    assert!(starts(Condition::Standby, None, Duration::from_secs(1)));
    assert!(starts(Condition::Standby, Some(3), Duration::ZERO));
    assert!(starts(Condition::Stopped, None, Duration::ZERO));
}

#[test]
fn a_leader_that_must_leave_first_completes_a_change_of_the_names_if_it_can() {
    let changing = Primary { names: Names::Unknown, ..primary(&[], &[(1, 100), (2, 100)], Gate::Open) };
    for peers_terminate in [false, true] {
        let mut view = view(0, record(), Postgres::Primary(Box::new(changing.clone())));
        view.terminating = true;
        for peer in [1, 2] {
            hear(&mut view, Announcement { terminating: peers_terminate, ..follower(peer) });
        }
        let leaves = |decision: &Decision| {
            decision.actions.contains(&STOP_FAST)
                || swap(decision).is_some_and(|it| it.record.handover.is_some())
        };
        let first = first_decision(&view);
        let names = crate::names_for(&electorate(0, &[1, 2], 1));
        assert!(
            !leaves(&first) && first.actions.contains(&ServerAction::SetNames { names }.into()),
            "{first:?}"
        );
        assert!(leaves(&decide_late(&view)), "it waits without limit");
    }
}

#[test]
fn a_successor_must_itself_have_seen_that_it_streams() {
    let mut view = view(0, record(), running_primary(&[(1, 100), (2, 100)], Gate::Open));
    view.terminating = true;
    hear(&mut view, sent_by(1));
    assert!(swap(&first_decision(&view)).is_none());
    hear(&mut view, follower(1));
    assert!(swap(&first_decision(&view)).is_some_and(|swap| swap.record.handover.is_some()));
}

#[test]
fn a_leader_names_its_successor_only_when_the_streams_have_had_time_to_return() {
    let streams = [(1, 100), (2, 100)];
    let changing = Primary { names: Names::Unknown, ..primary(&[], &streams, Gate::Open) };
    let mut view = View { terminating: true, ..view(0, record(), Postgres::Primary(Box::new(changing))) };
    hear(&mut view, follower(1));
    let mut memory = Memory::default();
    for (millis_ago, names_successor) in [(1100, false), (1000, false), (1, false), (0, true)] {
        let decision = decide(&mut memory, &view, Instant(NOW.0 - millis_ago * 1_000_000));
        assert_eq!(swap(&decision).is_some_and(|it| it.record.handover.is_some()), names_successor);
        view.postgres = running_primary(&streams, Gate::Open);
    }
}

#[test]
fn the_leader_of_an_ending_cluster_stops_as_soon_as_the_new_streams_are_there() {
    let streams = [(1, 100), (2, 100)];
    let changing = Primary { names: Names::Unknown, ..primary(&[], &streams, Gate::Open) };
    let mut view = View { terminating: true, ..view(0, record(), Postgres::Primary(Box::new(changing))) };
    for peer in [1, 2] {
        hear(&mut view, Announcement { terminating: true, ..follower(peer) });
    }
    let mut memory = Memory::default();
    let mut stops = |view: &View, millis_ago: u64| {
        decide(&mut memory, view, Instant(NOW.0 - millis_ago * 1_000_000)).actions.contains(&STOP_FAST)
    };
    assert!(!stops(&view, 700));
    // A second change ends the streams that have returned after the first.
    for (millis_ago, streaming) in [(600, 0), (500, 1)] {
        view.postgres = running_primary(&streams[..streaming], Gate::Open);
        assert!(!stops(&view, millis_ago));
    }
    let changing = Primary { names: Names::Unknown, ..primary(&[], &streams, Gate::Open) };
    view.postgres = Postgres::Primary(Box::new(changing));
    assert!(!stops(&view, 400));
    // The first probe after the change may still show the streams that it ends.
    for (millis_ago, streaming, expected) in [(300, 2, false), (200, 0, false), (100, 1, false), (0, 2, true)]
    {
        view.postgres = running_primary(&streams[..streaming], Gate::Open);
        assert_eq!(stops(&view, millis_ago), expected, "{millis_ago}");
    }
}
