//! When standbys attach to a winner, and for which of them it prepares slots first (§4 step 8).

use super::*;

/// Epoch 2 as `pg-1` has won it on timeline 2.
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
        decide(&mut Memory::default(), &sealed, NOW).actions
    };
    assert_eq!(deciding(Announcement { promotes: Some(Epoch(2)), ..said(1) }), []);
    let attaches = deciding(Announcement { leads: Some(Epoch(2)), ..said(1) });
    assert!(matches!(attaches[..], [Action::Server(ServerAction::Follow { .. })]), "{attaches:?}");
}

#[test]
fn those_without_whom_the_gate_opens_are_prepared_after_it() {
    let prepared = |gate, since| {
        let mut leader = view(1, won(), Postgres::Absent);
        let primary =
            Primary { timeline: Timeline(2), prepared: BTreeSet::new(), ..primary(&[2], &[], gate) };
        leader.postgres = Postgres::Primary(Box::new(primary));
        hear(&mut leader, said(0));
        hear(&mut leader, said(2));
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
fn who_is_silent_gets_no_slot() {
    let mut leader = view(1, won(), Postgres::Absent);
    let primary =
        Primary { timeline: Timeline(2), prepared: BTreeSet::new(), ..primary(&[2], &[], Gate::Open) };
    leader.postgres = Postgres::Primary(Box::new(primary));
    hear(&mut leader, said(0));
    hear(&mut leader, said(2));
    leader.peers.get_mut(&id(0).name).unwrap().heard_at = NOW.before(Duration::from_secs(2));
    let actions = decide(&mut Memory::default(), &leader, NOW).actions;
    assert!(
        actions.contains(&Action::Server(ServerAction::Prepare { members: BTreeSet::from([id(2)]) })),
        "{actions:?}"
    );
}
