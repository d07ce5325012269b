//! Tests that a passive member takes no part in leading, although the settings call it electable (§9).

use super::*;
use crate::decision::Refusal;
use crate::settings::Forced;

const PASSIVE: [Role; 2] = [Role::Reporting, Role::Shadow];

fn passive(n: u64) -> Announcement {
    Announcement { passive: true, ..sent_by(n) }
}

fn seals(decision: &Decision) -> bool {
    decision.actions.contains(&ServerAction::Seal { below: Epoch(2) }.into())
}

fn leader(record: Record, flushed: &[(u64, u64)]) -> View {
    let mut view = view(0, record, running_primary(flushed, Gate::Open));
    view.route = Route::Here { epoch: Epoch(1) };
    view
}

#[test]
fn a_passive_member_neither_suspects_nor_seals() {
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    hear(&mut view, Announcement { suspects: Some(Epoch(1)), ..sent_by(2) });
    assert!(seals(&decide_late(&view)));
    for role in PASSIVE {
        let decision = decide_late(&View { role, ..view.clone() });
        assert!(!seals(&decision) && decision.suspects.is_none(), "{role:?}: {decision:?}");
        assert!(decision.because.contains(&Reason::Waiting { what: Awaited::HumanForRole }));
    }
}

#[test]
fn a_seal_from_its_time_as_a_spare_is_neither_reported_nor_used() {
    let view = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    let said = |view: &View| Announcement::compose(view, &Decision::default(), "", NOW);
    assert!(swap(&decide_late(&view)).is_some() && said(&view).report.is_some() && !said(&view).passive);
    for role in PASSIVE {
        let view = View { role, ..view.clone() };
        assert_eq!(decide_late(&view).actions, []);
        assert!(said(&view).report.is_none() && said(&view).passive);
    }
}

#[test]
fn a_passive_member_runs_no_initdb() {
    let mut view = view(0, Record::uninitialised("cluster"), Postgres::Absent);
    view.promise.bootstrap = Bootstrap::Empty;
    assert_eq!(first_decision(&view).actions, [ServerAction::Initialise.into()]);
    for role in PASSIVE {
        assert_eq!(first_decision(&View { role, ..view.clone() }).actions, []);
    }
}

#[test]
fn a_recorded_leader_that_comes_back_passive_leaves_its_copy_alone() {
    let alone = Record { electorates: vec![electorate(0, &[], 0)], ..record() };
    let view = view(0, alone, crashed_primary(1));
    assert_eq!(swap(&decide_late(&view)).map(|swap| swap.purpose), Some(Purpose::LeadOn));
    for role in PASSIVE {
        let decision = decide_late(&View { role, ..view.clone() });
        assert_eq!((decision.actions, decision.released), (vec![], false));
        assert_eq!(decision.because, [Reason::Waiting { what: Awaited::HumanForRole }]);
    }
}

#[test]
fn a_reporting_member_follows_and_rewinds_like_a_standby() {
    let mut second = Record { epoch: Epoch(2), timeline: Timeline(2), fork_lsn: Some(Lsn(50)), ..record() };
    second.electorates = vec![electorate(0, &[2], 1)];
    second.remember_term(Some(Timeline(1)));
    let ending_at = |lsn| {
        let mut view =
            View { role: Role::Reporting, ..view(1, second.clone(), standby(Some(at(1, lsn)), None)) };
        let leads = Announcement { leads: Some(Epoch(2)), record_epoch: Epoch(2), ..sent_by(0) };
        hear(&mut view, Announcement { rewind_source: true, ..leads });
        view
    };
    assert_eq!(
        first_decision(&ending_at(50)).actions,
        [ServerAction::Follow { upstream: upstream(0, 2) }.into()]
    );
    let (mut view, mut memory) = (ending_at(51), Memory::default());
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_FAST]);
    view.postgres =
        Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: true, clean: true, end: None });
    assert_eq!(
        decide(&mut memory, &view, NOW).actions,
        [ServerAction::Rewind { from: upstream(0, 2) }.into()]
    );
}

#[test]
fn a_passive_member_lets_a_new_leader_open_first() {
    let new = Record { epoch: Epoch(2), leader: Some(life(2)), fence_xid: None, ..record() };
    let view = View { role: Role::Reporting, ..view(3, new, standby(None, Some(upstream(0, 1)))) };
    assert_eq!(first_decision(&view).actions, []);
    assert_eq!(decide_late(&view).actions, [ServerAction::Seal { below: Epoch(2) }.into()]);
}

#[test]
fn a_leader_drops_a_standby_at_once_that_comes_back_passive() {
    let wanted = |said| {
        let mut view = leader(record(), &[(1, 100), (2, 100)]);
        hear(&mut view, sent_by(1));
        hear(&mut view, said);
        swap(&first_decision(&view)).and_then(|swap| swap.record.current_electorate().cloned())
    };
    assert_eq!(wanted(sent_by(2)), None);
    assert_eq!(wanted(passive(2)), Some(electorate(0, &[1], 1)));
}

#[test]
fn a_winner_leaves_passive_peers_out_of_its_electorate() {
    for when_short in [WhenShort::Continue, WhenShort::Block] {
        let mut view = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
        view.settings.when_short = when_short;
        let counts_it = |view: &View| {
            let decision = decide_late(view);
            swap(&decision).unwrap().record.current_electorate().unwrap().members.contains(&id(2))
        };
        assert!(counts_it(&view));
        // The winner still has the vote of the earlier life.
        peer_mut(&mut view, 2).announcement.passive = true;
        assert!(!counts_it(&view), "{when_short:?}");
    }
}

#[test]
fn a_passive_peer_is_no_successor_and_a_terminating_leader_does_not_wait_for_it() {
    let decision = |said| {
        let mut view = View { terminating: true, ..leader(record(), &[(2, 100)]) };
        hear(&mut view, said);
        first_decision(&view)
    };
    assert_eq!(swap(&decision(follower(2))).map(|swap| swap.purpose), Some(Purpose::Handover));
    assert_eq!(decision(passive(2)).actions, [RouteAction::Retract.into(), STOP_FAST]);
}

#[test]
fn i14_a_passive_peer_does_not_confirm_the_leader() {
    let stops = |said| {
        let mut view = leader(record(), &[]);
        view.promise.last_record = Some(record());
        view.record = RecordView::Unknown { why: "no answer".into() };
        hear(&mut view, said);
        decide_late(&view).actions.contains(&STOP_IMMEDIATE)
    };
    assert!(!stops(sent_by(2)) && stops(passive(2)));
}

#[test]
fn a_longer_log_of_a_passive_peer_does_not_prevent_a_forced_promotion() {
    let is_refused = |said| {
        let mut view = candidate(record(), at(1, 50), None);
        view.settings.forced = Some(Forced { member: id(1).name, epoch: Epoch(1) });
        hear(&mut view, Announcement { flushed: Some(Lsn(60)), ..said });
        let refusal = Refusal::AnotherHoldsMore { member: id(2), position: at(1, 60) };
        decide_late(&view).because.contains(&Reason::ForceRefused { epoch: Epoch(1), refusal })
    };
    assert!(is_refused(sent_by(2)) && !is_refused(passive(2)));
}
