//! Tests of a leader whose PostgreSQL does not answer its agent, or is being restarted.

use super::*;

fn silent() -> Postgres {
    Postgres::Unknown { why: "no answer within a second".into() }
}

/// The memory and view of `pg-0`, which has led until now and whose PostgreSQL has stopped answering.
fn fell_silent(record: Record) -> (Memory, View) {
    let leads = running_primary(&[(1, 100)], Gate::Open);
    let mut memory = Memory::default();
    let _ = decide(&mut memory, &view(0, self::record(), leads), NOW);
    (memory, view(0, record, silent()))
}

#[test]
fn i15_an_unresponsive_primary_is_fenced_by_the_same_rules() {
    let (mut memory, mut view) = fell_silent(record());
    let later = NOW.after(Duration::from_secs(4));
    assert!(
        !decide(&mut memory.clone(), &view, NOW).actions.contains(&STOP_IMMEDIATE),
        "it has authority for a while"
    );
    assert!(
        decide(&mut memory.clone(), &view, later).actions.contains(&STOP_IMMEDIATE),
        "nobody confirms it"
    );
    hear(&mut view, sent_by(1));
    peer_mut(&mut view, 1).confirmed_at = Some(later);
    assert!(!decide(&mut memory, &view, later).actions.contains(&STOP_IMMEDIATE), "a standby does");
    let (mut memory, view) = fell_silent(Record { leader: Some(life(1)), epoch: Epoch(2), ..record() });
    assert_eq!(decide(&mut memory, &view, NOW).actions, [STOP_IMMEDIATE], "another leads");
}

#[test]
fn an_unresponsive_standby_is_not_stopped() {
    let mut memory = Memory::default();
    let _ = decide(&mut memory, &view(1, record(), standby(None, Some(upstream(0, 1)))), NOW);
    let later = NOW.after(Duration::from_secs(60));
    assert_eq!(decide(&mut memory, &view(1, record(), silent()), later).actions, []);
}

#[test]
fn a_leader_that_stopped_to_start_with_new_parameters_goes_on_at_once_and_releases_nothing() {
    let stopped = |clean: bool| {
        let end = clean.then_some(at(1, 100));
        Postgres::Stopped(Stopped { timeline: Timeline(1), was_standby: false, clean, end })
    };
    let decision = first_decision(&view(0, record(), stopped(true)));
    assert_eq!(
        swap(&decision).map(|swap| (swap.purpose, swap.record.epoch)),
        Some((Purpose::LeadOn, Epoch(2)))
    );
    assert!(!decision.released && decision.because.contains(&Reason::RaisingEpoch { to: Epoch(2) }));
    let decision = first_decision(&view(0, record(), stopped(false)));
    assert!(swap(&decision).is_none() && decision.released, "a crash is for the others to judge first");
}

#[test]
fn a_switchover_to_the_current_leader_is_cancelled() {
    let wished = Record {
        handover: Some(crate::record::Handover { to: Some(id(0).name), request: None, to_site: None }),
        ..record()
    };
    let mut leads = primary(&[1, 2], &[(1, 100), (2, 100)], Gate::Open);
    leads.flushed = Lsn(100);
    let mut view = view(0, wished, Postgres::Primary(Box::new(leads)));
    hear(&mut view, sent_by(1));
    let decision = first_decision(&view);
    assert!(
        !decision.actions.iter().any(|action| matches!(action, Action::Server(ServerAction::Stop { .. }))),
        "{decision:?}"
    );
    assert_eq!(swap(&decision).map(|swap| swap.record.handover.clone()), Some(None));
}

#[test]
fn an_agent_that_forgot_asks_its_promise_whether_it_led() {
    let mut other = view(0, Record { leader: Some(life(1)), epoch: Epoch(2), ..record() }, silent());
    let later = NOW.after(Duration::from_secs(3));
    let stops = |view: &View| {
        let mut memory = Memory::default();
        assert_eq!(decide(&mut memory, view, NOW).actions, [], "it may answer in a moment");
        decide(&mut memory, view, later).actions.contains(&STOP_IMMEDIATE)
    };
    assert!(!stops(&other), "it never led");
    other.promise.led = Some(life(0));
    assert!(stops(&other));
    other.promise.led = Some(LeaderId { boot: Boot(99), ..life(0) });
    assert!(!stops(&other), "an older life did");
}

#[test]
fn i14_an_agent_that_never_heard_its_leading_server_gives_it_one_fence_and_no_more() {
    let mut view = view(0, record(), silent());
    view.promise.led = Some(life(0));
    let RecordView::Known { confirmed_at, .. } = &mut view.record else { panic!("known") };
    *confirmed_at = NOW.before(Duration::from_secs(60));
    let mut memory = Memory::default();
    assert_eq!(decide(&mut memory, &view, NOW).actions, []);
    assert!(decide(&mut memory, &view, NOW.after(Duration::from_secs(3))).actions.contains(&STOP_IMMEDIATE));
}
