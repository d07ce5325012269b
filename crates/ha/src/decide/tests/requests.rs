//! Tests of forced promotions, a paused operator, and records that were restored from a backup.

use super::*;
use crate::decision::Refusal;
use crate::record::DataLoss;
use crate::settings::Forced;

/// `pg-1` is sealed at WAL position 50, hears no peer, and is forced to lead by a request that names `epoch`.
fn asked(epoch: u64) -> View {
    let mut view = candidate(record(), at(1, 50), None);
    view.settings.forced = Some(Forced { member: id(1).name, epoch: Epoch(epoch) });
    view
}

/// Lets the leader announce WAL position 90. Then returns the decision after ten seconds of the same `view`.
fn ten_seconds(view: &View) -> Decision {
    let mut memory = Memory::default();
    let mut before = view.clone();
    before.peers.clear();
    before.settings.forced = None;
    hear(&mut before, Announcement { leads: Some(Epoch(1)), flushed: Some(Lsn(90)), ..sent_by(0) });
    let _ = decide(&mut memory, &before, Instant(NOW.0 - 20_000_000_000));
    let _ = decide(&mut memory, view, Instant(NOW.0 - 10_000_000_000));
    decide(&mut memory, view, NOW)
}

#[test]
fn forced_promotions_are_recorded_with_what_they_give_up() {
    let decision = ten_seconds(&asked(1));
    let forced = swap(&decision).expect("asked for");
    assert_eq!(
        (forced.purpose, forced.record.epoch, forced.record.timeline),
        (Purpose::Force, Epoch(2), Timeline(2))
    );
    // The old electorate is dropped, so later elections rely only on the copy of the promoted `pg-1`.
    assert_eq!(forced.record.electorates, [electorate(1, &[], 0)]);
    let loss = DataLoss {
        epoch: Epoch(2),
        member: id(1),
        kept: at(1, 50),
        former: Some(id(0).name),
        known_bytes: Some(40),
    };
    assert_eq!(forced.record.data_loss, Some(loss.clone()));
    let told = Reason::Forcing { epoch: Epoch(2), position: at(1, 50), known_bytes: Some(40) };
    assert!(decision.because.contains(&told), "{:?}", decision.because);
    // A later election keeps `data_loss` in the record.
    let view = candidate((*forced.record).clone(), at(2, 60), None);
    let view = View { promise: Promise { sealed_below: Epoch(3), ..view.promise.clone() }, ..view };
    let next = swap(&decide_late(&view)).expect("its own electorate").clone();
    assert_eq!((next.purpose, next.record.data_loss), (Purpose::Win, Some(loss)));
}

#[test]
fn forced_promotions_are_for_the_epoch_that_was_seen() {
    for (epoch, wins) in [(0, false), (1, true), (2, false)] {
        assert_eq!(swap(&ten_seconds(&asked(epoch))).is_some(), wins, "asked after epoch {epoch}");
    }
    let mut other = asked(1);
    other.settings.forced = Some(Forced { member: id(2).name, epoch: Epoch(1) });
    assert_eq!(swap(&ten_seconds(&other)), None, "somebody else was asked");
}

#[test]
fn forced_promotions_wait_for_a_safe_election() {
    let view = asked(1);
    let mut memory = Memory::default();
    let _ = decide(&mut memory, &view, NOW);
    let early = decide(&mut memory, &view, NOW.after(Duration::from_millis(2_500)));
    assert_eq!(swap(&early), None);
    assert!(early.because.contains(&Reason::ForceWaits { epoch: Epoch(1) }));
    // With the other standby's seal, the same member wins a safe election.
    let mut safe = asked(1);
    let report = Some(SealReport { sealed_below: Epoch(2), position: at(1, 40) });
    hear(&mut safe, Announcement { sealed_below: Epoch(2), report, suspects: Some(Epoch(1)), ..sent_by(2) });
    let won = swap(&ten_seconds(&safe)).expect("safe").clone();
    assert_eq!((won.purpose, won.record.data_loss), (Purpose::Win, None));
}

#[test]
fn forced_promotions_are_refused_beside_a_longer_copy_or_a_leader() {
    let refused = |view: &View| {
        let decision = ten_seconds(view);
        assert_eq!(swap(&decision), None, "{:?}", decision.because);
        decision.because.iter().find_map(|why| match why {
            Reason::ForceRefused { refusal, .. } => Some(refusal.clone()),
            _ => None,
        })
    };
    let mut longer = asked(1);
    hear(&mut longer, Announcement { flushed: Some(Lsn(60)), ..sent_by(2) });
    let more = Refusal::AnotherHoldsMore { member: id(2), position: at(1, 60) };
    assert_eq!(refused(&longer), Some(more));
    let mut led = asked(1);
    hear(&mut led, Announcement { leads: Some(Epoch(1)), ..sent_by(0) });
    assert_eq!(refused(&led), Some(Refusal::LeaderServes));
    let mut unfit = asked(1);
    unfit.promise.rewinding = true;
    assert_eq!(refused(&unfit), Some(Refusal::Unfit));
}

#[test]
fn forced_promotions_that_a_leader_refuses_are_void_for_ever() {
    let postgres = running_primary(&[(1, 100), (2, 100)], Gate::Open);
    let mut view = view(0, record(), postgres);
    view.settings.forced = Some(Forced { member: id(1).name, epoch: Epoch(1) });
    let decision = first_decision(&view);
    let raised = swap(&decision).expect("ends the epoch that was asked for");
    assert_eq!((raised.purpose, raised.record.epoch), (Purpose::LeadOn, Epoch(2)));
    view.record = known((*raised.record).clone());
    assert_eq!(swap(&first_decision(&view)), None);
}

#[test]
fn paused_nobody_leaves_for_the_operator_and_elections_go_on() {
    let postgres = running_primary(&[(1, 100), (2, 100)], Gate::Open);
    let mut leader = view(0, record(), postgres);
    leader.settings.leaving.insert(id(0).name);
    for n in [1, 2] {
        hear(&mut leader, Announcement { flushed: Some(Lsn(100)), ..follower(n) });
    }
    for (paused, leaves) in [(false, true), (true, false)] {
        leader.settings.paused = paused;
        let decision = first_decision(&leader);
        assert_eq!(swap(&decision).is_some_and(|swap| swap.purpose == Purpose::Handover), leaves);
        assert_eq!(decision.because.contains(&Reason::Paused), paused);
    }
    let mut elected = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    elected.settings.paused = true;
    assert_eq!(swap(&decide_late(&elected)).map(|swap| swap.purpose), Some(Purpose::Win));
}

#[test]
fn a_record_that_was_put_back_within_its_epoch_is_no_record() {
    let mut newest = record();
    newest.generation = 7;
    let mut old = record();
    (old.generation, old.electorates) = (6, vec![electorate(0, &[1], 1)]);
    let mut edited = newest.clone();
    edited.electorates = old.electorates.clone();
    for (shown, usable) in [(newest.clone(), true), (old, false), (edited, false), (record(), true)] {
        let mut view = candidate(shown, at(1, 50), Some((Epoch(2), at(1, 40))));
        view.promise.last_record = Some(newest.clone());
        let decision = decide_late(&view);
        assert_eq!(swap(&decision).is_some(), usable, "{:?}", decision.because);
        let told = decision.because.iter().any(|why| matches!(why, Reason::RecordTampered { .. }));
        assert_eq!(told, !usable);
    }
}

#[test]
fn nothing_is_swapped_on_a_record_that_somebody_has_seen_a_later_write_of() {
    let mut shown = record();
    shown.generation = 6;
    for (heard, wins) in [(0, true), (6, true), (7, false)] {
        let mut view = candidate(shown.clone(), at(1, 50), Some((Epoch(2), at(1, 40))));
        let peer = peer_mut(&mut view, 2);
        peer.announcement.record_generation = heard;
        assert_eq!(swap(&decide_late(&view)).is_some(), wins, "write {heard}");
    }
}

#[test]
fn every_change_of_the_record_is_counted_and_a_renewal_is_none() {
    let mut counted = record();
    counted.generation = 6;
    let decision = decide_late(&candidate(counted, at(1, 50), Some((Epoch(2), at(1, 40)))));
    assert_eq!(swap(&decision).map(|swap| swap.record.generation), Some(7));
}

#[test]
fn the_proof_of_a_renewal_starts_nothing() {
    let postgres = running_primary(&[(1, 100), (2, 100)], Gate::Open);
    let running = view(0, record(), postgres);
    let mut memory = Memory::default();
    let _ = decide(&mut memory, &running, NOW);
    // PostgreSQL crashes. Only then does the response to an earlier lease renewal in this epoch arrive.
    let same = Swap { expect: Version("7".into()), record: Box::new(record()), purpose: Purpose::Renew };
    memory.won(same.won(Version("8".into())));
    let down = view(0, record(), crashed_primary(1));
    assert_eq!(decide(&mut memory, &down, NOW).actions, [], "the others may elect first");
}

/// An election needs the seals of the electorate's members, even of those that may not lead.
#[test]
fn a_voter_that_is_not_electable_seals_but_does_not_win() {
    let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
    hear(&mut view, Announcement { suspects: Some(Epoch(1)), ..sent_by(2) });
    view.settings.electable.remove(&id(1).name);
    assert_eq!(decide_late(&view).actions, [Action::Server(ServerAction::Seal { below: Epoch(2) })]);
    let mut sealed = candidate(record(), at(1, 50), Some((Epoch(2), at(1, 40))));
    sealed.settings.electable.remove(&id(1).name);
    assert_eq!(swap(&decide_late(&sealed)), None);
    // A member that is in no electorate keeps streaming.
    let mut other = record();
    other.electorates = vec![electorate(0, &[2], 1)];
    let mut view = View { record: known(other), ..view };
    view.settings.electable.remove(&id(1).name);
    assert_eq!(decide_late(&view).actions, []);
}

#[test]
fn forced_promotions_are_refused_if_a_standby_that_admits_no_clients_holds_more() {
    let Postgres::Standby(longer) = standby(Some(at(1, 70)), None) else { unreachable!() };
    let closed = Standby { gate: Gate::Closed, received: Some(Lsn(70)), ..longer };
    let peer = view(2, record(), Postgres::Standby(closed));
    let mut view = asked(1);
    hear(&mut view, Announcement::compose(&peer, &Decision::default(), "", NOW));
    let decision = ten_seconds(&view);
    assert_eq!(swap(&decision), None);
    let is_refusal = |reason: &Reason| matches!(reason, Reason::ForceRefused { refusal: Refusal::AnotherHoldsMore { member, .. }, .. } if *member == id(2));
    assert!(decision.because.iter().any(is_refusal), "{:?}", decision.because);
}
