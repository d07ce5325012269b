//! Tests of the default `whenShort: block`: who may commit alone, how long an election waits, and the order of a stop.

use super::*;
use crate::settings::Forced;
use crate::volume::{Fault, VolumeNews};

/// `pg-0` as a leader without standbys.
fn lone_leader(may_commit_alone: bool, gate: Gate) -> View {
    let record = Record { electorates: vec![electorate(0, &[], 0)], may_commit_alone, ..record() };
    let server = Primary { names: Names::Alone, ..primary(&[], &[], gate) };
    view(0, record, Postgres::Primary(Box::new(server)))
}

fn orders(decision: &Decision, action: ServerAction) -> bool {
    decision.actions.contains(&action.into())
}

#[test]
fn s11_only_the_note_in_the_record_opens_a_leader_without_standbys() {
    for may_commit_alone in [false, true] {
        let decision = first_decision(&lone_leader(may_commit_alone, Gate::Closed));
        assert_eq!(orders(&decision, ServerAction::OpenGate), may_commit_alone);
        assert_eq!(decision.because.contains(&Reason::CommitsAlone), may_commit_alone);
    }
}

#[test]
fn s11_the_only_member_notes_that_it_may_commit_alone_and_its_first_standby_ends_that() {
    let mut single = lone_leader(false, Gate::Open);
    single.settings.electable = [id(0).name].into();
    assert!(swap(&first_decision(&single)).expect("a note").record.may_commit_alone);
    single.settings.awaits_spares = true;
    assert!(swap(&first_decision(&single)).is_none(), "it is not the only member that the user wants");

    let electorates = vec![electorate(0, &[], 0), electorate(0, &[1], 1)];
    let record = Record { electorates, may_commit_alone: true, ..record() };
    let grown = view(0, record, Postgres::Primary(Box::new(primary(&[1], &[(1, 100)], Gate::Open))));
    let mut memory = Memory::default();
    let _ = decide(&mut memory, &grown, NOW);
    let decision = decide(&mut memory, &grown, NOW);
    let narrowed = swap(&decision).expect("a swap");
    assert_eq!((narrowed.purpose, narrowed.record.may_commit_alone), (Purpose::Narrow, false));
}

#[test]
fn s11_a_leader_that_serves_alone_holds_commits_back_once_the_user_chooses_block() {
    let mut view = lone_leader(false, Gate::Open);
    let holds_back =
        |view: &View| orders(&first_decision(view), ServerAction::SetNames { names: Names::Placeholder });
    assert!(holds_back(&view));
    view.settings.when_short = WhenShort::Continue;
    assert!(!holds_back(&view));
}

#[test]
fn s11_a_forced_leader_may_commit_alone() {
    let mut view = candidate(record(), at(1, 50), None);
    view.settings.forced = Some(Forced { member: id(1).name, epoch: Epoch(1) });
    let decision = decide_late(&view);
    let forced = swap(&decision).expect("forced");
    assert_eq!((forced.purpose, forced.record.may_commit_alone), (Purpose::Force, true));
}

#[test]
fn a_winner_waits_for_live_standbys_and_keeps_the_dead_ones_only_if_it_is_short() {
    let new_electorate = |view: &View| swap(&decide_late(view))?.record.current_electorate().cloned();
    let both_live = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    assert_eq!(new_electorate(&both_live), Some(electorate(1, &[2], 1)));
    let raised = Record { electorates: vec![electorate(0, &[1, 2], 2)], ..record() };
    assert_eq!(new_electorate(&candidate(raised, at(1, 50), None)), Some(electorate(1, &[0, 2], 1)));
}

/// What `pg-1` decides after ten minutes, if its own seal is unproven and the old leader announces `leader`.
fn decide_unproven(when_short: WhenShort, leader: Option<Announcement>) -> Decision {
    let mut view = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    (view.volume.was_proven, view.settings.when_short) = (false, when_short);
    if let Some(said) = leader {
        hear(&mut view, Announcement { released: true, condition: Condition::Stopped, ..said });
    }
    let mut memory = Memory::default();
    for seconds_ago in [600, 590, 1] {
        let _ = decide(&mut memory, &view, Instant(NOW.0 - seconds_ago * 1_000_000_000));
    }
    decide(&mut memory, &view, NOW)
}

#[test]
fn under_block_an_unproven_election_waits_for_a_silent_stalled_or_passive_voter() {
    let with_fault = |fault| Announcement {
        volume: VolumeNews { fault: Some(fault), ..VolumeNews::default() },
        ..sent_by(0)
    };
    let passive = Announcement { passive: true, ..sent_by(0) };
    for leader in [None, Some(with_fault(Fault::Stalled)), Some(with_fault(Fault::IoError)), Some(passive)] {
        let waiting = decide_unproven(WhenShort::Block, leader.clone());
        let reason = Reason::AwaitsVoters { voters: vec![id(0).name], is_limited: false };
        assert!(swap(&waiting).is_none() && waiting.because.contains(&reason), "{leader:?}: {waiting:?}");
        let going_on = decide_unproven(WhenShort::Continue, leader.clone());
        assert!(
            swap(&going_on).is_some() && going_on.because.contains(&Reason::NeedsUnprovenSeal),
            "{leader:?}"
        );
    }
}

#[test]
fn only_the_candidate_with_the_longest_log_says_that_it_awaits_voters() {
    let record = Record { electorates: vec![electorate(0, &[1, 2], 2)], ..record() };
    let mut view = candidate(record, at(1, 50), Some((Epoch(2), at(1, 60))));
    view.volume.was_proven = false;
    let because = decide_late(&view).because;
    assert_eq!(because.last(), Some(&Reason::AnotherIsBetter { member: id(2), position: at(1, 60) }));
}

#[test]
fn under_block_an_unproven_election_skips_a_voter_whose_copy_is_of_no_use() {
    let replaced = MemberId { incarnation: Incarnation(99), ..id(0) };
    for leader in [
        Announcement { member: replaced, ..sent_by(0) },
        Announcement { system_identifier: Some(7), ..sent_by(0) },
        Announcement { volume: VolumeNews { unusable: true, ..VolumeNews::default() }, ..sent_by(0) },
    ] {
        assert!(swap(&decide_unproven(WhenShort::Block, Some(leader.clone()))).is_some(), "{leader:?}");
    }
}

#[test]
fn a_terminating_standby_streams_until_a_terminating_leader_has_stopped() {
    let leading = Announcement { condition: Condition::Leading, leads: Some(Epoch(1)), ..sent_by(0) };
    let ending = |condition| Announcement { terminating: true, condition, ..leading.clone() };
    for (leader, stops) in [
        (Announcement { terminates_soon: true, ..leading.clone() }, false),
        (ending(Condition::Leading), false),
        (ending(Condition::Starting), false),
        (ending(Condition::Stopped), true),
        (leading.clone(), true),
    ] {
        let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
        view.terminating = true;
        hear(&mut view, leader.clone());
        assert_eq!(decide_late(&view).actions.contains(&STOP_FAST), stops, "{leader:?}");
    }
}

#[test]
fn a_terminating_standby_streams_while_the_names_may_still_list_it() {
    let (old, new) = (electorate(0, &[1, 2], 2), electorate(0, &[2], 1));
    for (electorates, stops) in [(vec![old, new.clone()], false), (vec![new], true)] {
        let mut view = view(1, Record { electorates, ..record() }, standby(None, Some(upstream(0, 1))));
        view.terminating = true;
        hear(&mut view, Announcement { terminating: true, condition: Condition::Leading, ..sent_by(0) });
        assert_eq!(decide_late(&view).actions.contains(&STOP_FAST), stops);
    }
}

#[test]
fn a_leader_whose_gate_waits_for_a_first_standby_prepares_it_at_once() {
    for (when_short, prepares) in [(WhenShort::Block, true), (WhenShort::Continue, false)] {
        let closed =
            Primary { names: Names::Alone, prepared: BTreeSet::new(), ..primary(&[], &[], Gate::Closed) };
        let alone = Record { electorates: vec![electorate(0, &[], 0)], ..record() };
        let mut view = view(0, alone, Postgres::Primary(Box::new(closed)));
        view.settings.when_short = when_short;
        hear(&mut view, Announcement { condition: Condition::Empty, ..sent_by(1) });
        let prepare = Action::from(ServerAction::Prepare { members: BTreeSet::from([id(1)]) });
        assert_eq!(first_decision(&view).actions.contains(&prepare), prepares, "{when_short:?}");
    }
}
