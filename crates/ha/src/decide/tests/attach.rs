//! Tests of when standbys attach to a new leader, and of which standbys get slots first (§4 step 8).

use super::*;

fn won() -> Record {
    let mut won = Record {
        epoch: Epoch(2),
        leader: Some(life(1)),
        timeline: Timeline(2),
        fork_lsn: Some(Lsn(50)),
        electorates: vec![electorate(0, &[1, 2], 1), electorate(1, &[2], 1)],
        fence_xid: None,
        ..record()
    };
    won.remember_term(Some(Timeline(1)));
    won
}

#[test]
fn p27_a_standby_attaches_only_when_the_winner_is_out_of_recovery() {
    let mut sealed = view(2, won(), standby(Some(at(1, 40)), None));
    sealed.promise.sealed_below = Epoch(2);
    let mut deciding = |said| {
        hear(&mut sealed, Announcement { record_epoch: Epoch(2), ..said });
        first_decision(&sealed).actions
    };
    assert_eq!(deciding(sent_by(1)), []);
    let attaches = deciding(Announcement { leads: Some(Epoch(2)), ..sent_by(1) });
    assert!(matches!(attaches[..], [Action::Server(ServerAction::Follow { .. })]), "{attaches:?}");
}

/// The view of `pg-1` after its promotion. It hears both peers and has not created their slots yet.
fn winner_without_slots(gate: Gate) -> View {
    let primary = Primary { timeline: Timeline(2), prepared: BTreeSet::new(), ..primary(&[2], &[], gate) };
    let mut leader = view(1, won(), Postgres::Primary(Box::new(primary)));
    hear(&mut leader, sent_by(0));
    hear(&mut leader, sent_by(2));
    leader
}

#[test]
fn members_outside_the_electorate_get_slots_after_the_gate_opens() {
    let prepared = |gate, since| {
        let leader = winner_without_slots(gate);
        let mut memory = Memory { epoch_seen: Some((Epoch(2), since)), ..Memory::default() };
        let decision = decide(&mut memory, &leader, NOW);
        decision.actions.into_iter().find_map(|action| match action {
            Action::Server(ServerAction::Prepare { members }) => Some(members),
            _ => None,
        })
    };
    assert_eq!(prepared(Gate::Closed, NOW), Some(BTreeSet::from([id(2)])));
    let everybody = Some(BTreeSet::from([id(0), id(2)]));
    assert_eq!(prepared(Gate::Open, NOW), everybody);
    assert_eq!(prepared(Gate::Closed, NOW.before(Duration::from_secs(2))), everybody, "it may take them");
}

#[test]
fn a_silent_peer_gets_no_slot() {
    let mut leader = winner_without_slots(Gate::Open);
    peer_mut(&mut leader, 0).heard_at = NOW.before(Duration::from_secs(2));
    let actions = first_decision(&leader).actions;
    assert!(
        actions.contains(&Action::Server(ServerAction::Prepare { members: BTreeSet::from([id(2)]) })),
        "{actions:?}"
    );
}
