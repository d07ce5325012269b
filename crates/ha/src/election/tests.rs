//! Tests single cases of the Lease election.

mod exhaustive;

use std::time::Duration;

use super::{
    Candidacy, Candidate, Content, ElectionAnswer, ElectionRecord, InvalidTimes, Next, NotInOffice, Request,
    Times,
};
use crate::types::{Instant, Version};

#[test]
fn times_that_do_not_fit_are_refused() {
    let seconds = Duration::from_secs;
    let ten = Times::of_ttl(seconds(10)).unwrap();
    assert_eq!((ten.deadline(), ten.renew()), (seconds(8), seconds(10) / 3));
    assert!(Times::of_ttl(seconds(1)).is_ok() && Times::of_ttl(seconds(3600)).is_ok());
    for short in [Duration::ZERO, Duration::from_millis(100), Duration::from_millis(999)] {
        assert_eq!(Times::of_ttl(short), Err(InvalidTimes::TooShort(short)));
    }
    assert!(matches!(Times::of_ttl(seconds(3601)), Err(InvalidTimes::TooLong(_))));
    let with_deadline = |deadline| Times { deadline, ..ten }.checked();
    assert_eq!(with_deadline(seconds(9)), Err(InvalidTimes::DeadlineTooLate));
    assert_eq!(with_deadline(seconds(7)), Err(InvalidTimes::DeadlineTooEarly));
}

fn held(by: &str, epoch: u64, renewal: u64, ttl: Duration) -> Content {
    Content { holder: Some(by.into()), epoch: Some(epoch), renewal, ttl: Some(ttl), ..Content::default() }
}

fn found(version: u64, content: Content) -> ElectionRecord {
    ElectionRecord { version: Version(version.to_string()), content }
}

fn second(n: u64) -> Instant {
    Instant(n * 1_000_000_000)
}

const TTL: Duration = Duration::from_secs(10);

fn candidate() -> Candidate {
    Candidate::new("a", Times::of_ttl(TTL).unwrap())
}

fn read(candidate: &mut Candidate, record: Option<ElectionRecord>, at: Instant) {
    let answer = record.map_or(ElectionAnswer::Missing, ElectionAnswer::Found);
    candidate.answered(&Request::Read, at, answer, at);
}

fn asked(candidate: &Candidate, at: Instant) -> Option<Request> {
    match candidate.next(at) {
        Next::Ask(request) => Some(request),
        Next::Wait(until) => {
            assert!(until > at);
            None
        }
    }
}

fn leading(at: u64) -> Candidate {
    let mut one = candidate();
    read(&mut one, Some(found(1, Content { epoch: Some(4), ..Content::default() })), second(at));
    let take = asked(&one, second(at)).unwrap();
    one.answered(&take, second(at), ElectionAnswer::Written(Version("2".into())), second(at));
    assert!(one.leads(second(at)));
    one
}

#[test]
fn a_missing_lease_is_waited_for_as_a_silent_holder_is() {
    let mut one = candidate();
    read(&mut one, None, second(0));
    let create = asked(&one, second(0)).unwrap();
    assert_eq!(create, Request::Create(Content::default()), "held by nobody");
    one.answered(&create, second(0), ElectionAnswer::Written(Version("70".into())), second(0));
    for now in [4, 9] {
        read(&mut one, Some(found(70, Content::default())), second(now));
        assert_eq!(asked(&one, second(now)), None, "at {now}");
    }
    let Some(Request::Replace { on, content }) = asked(&one, second(10)) else { panic!() };
    assert_eq!((on.0.as_str(), content.epoch), ("70", Some(71)), "above whatever the deleted one gave out");
    one.answered(
        &Request::Replace { on, content },
        second(11),
        ElectionAnswer::Written(Version("71".into())),
        second(12),
    );
    assert_eq!(one.acts_until(), Some(second(19)), "counted from the start of the request");
    assert!(one.leads(second(18)) && !one.leads(second(19)));
}

/// A candidate finds the Lease missing twice, 20 s apart, and then creates it. It must still wait before it
/// takes the Lease. Suppose that another candidate created and won the Lease during those 20 s, and that the
/// Lease was deleted again. Then that candidate may still lead.
#[test]
fn a_lease_that_is_missing_again_is_waited_for_again() {
    let mut one = candidate();
    read(&mut one, None, second(0));
    read(&mut one, None, second(20));
    let create = asked(&one, second(20)).unwrap();
    one.answered(&create, second(20), ElectionAnswer::Written(Version("70".into())), second(20));
    assert_eq!(asked(&one, second(20)), None);
}

/// A Lease without content may have been deleted and recreated, and only its new version shows that.
#[test]
fn an_empty_lease_in_the_place_of_an_empty_one_is_waited_for_anew() {
    let mut one = candidate();
    one.observed(found(5, Content::default()), second(0));
    one.observed(found(9, Content::default()), second(8));
    read(&mut one, Some(found(9, Content::default())), second(14));
    assert_eq!(asked(&one, second(17)), None);
}

#[test]
fn a_lease_made_anew_under_its_holder_is_still_its_own() {
    let mut one = leading(0);
    one.observed(found(9, Content::default()), second(1));
    assert!(one.leads(second(1)));
    let Some(Request::Replace { content, .. }) = asked(&one, second(1)) else { panic!() };
    assert_eq!((content.holder.as_deref(), content.epoch), (Some("a"), Some(5)));
    one.observed(found(10, Content { epoch: Some(5), renewal: 3, ..Content::default() }), second(1));
    assert!(!one.leads(second(1)), "but what was released in its term is not");
}

#[test]
fn a_leader_makes_a_deleted_lease_again_in_its_own_term() {
    let mut one = leading(0);
    one.vanished();
    assert_eq!(asked(&one, second(1)), Some(Request::Read));
    read(&mut one, None, second(1));
    let Some(Request::Create(content)) = asked(&one, second(1)) else { panic!() };
    assert_eq!((content.holder.as_deref(), content.epoch), (Some("a"), Some(5)));
}

/// If two attempts wrote the same `renewal` count, other candidates would not see the second as a renewal.
#[test]
fn each_attempt_is_another_renewal() {
    let mut one = leading(0);
    read(&mut one, None, second(1));
    let first = asked(&one, second(1)).unwrap();
    one.answered(&first, second(1), ElectionAnswer::Unknown, second(2));
    read(&mut one, None, second(3));
    let Some(Request::Create(second)) = asked(&one, second(3)) else { panic!() };
    let Request::Create(first) = first else { panic!() };
    assert_ne!(first.renewal, second.renewal);
}

#[test]
fn a_lease_that_nobody_ever_held_may_stand_in_for_one_that_was_deleted() {
    let mut one = candidate();
    read(&mut one, Some(found(9, Content::default())), second(0));
    assert_eq!(asked(&one, second(4)), None);
    let mut fresh = candidate().taking_fresh();
    read(&mut fresh, Some(found(9, Content::default())), second(0));
    assert!(matches!(asked(&fresh, second(0)), Some(Request::Replace { .. })));
}

#[test]
fn an_unknown_answer_prolongs_nothing_and_a_released_lease_is_free_at_once() {
    let mut one = leading(0);
    assert_eq!((one.acts_until(), one.epoch()), (Some(second(8)), 5));
    let renew = asked(&one, second(4)).unwrap();
    one.answered(&renew, second(4), ElectionAnswer::Unknown, second(5));
    assert_eq!(one.acts_until(), Some(second(8)));
    assert_eq!(asked(&one, second(6)), Some(Request::Read));
    let landed = found(3, held("a", 5, 2, TTL));
    read(&mut one, Some(landed), second(6));
    let Some(Request::Replace { on, content }) = asked(&one, second(6)) else { panic!() };
    assert_eq!((on.0.as_str(), content.epoch), ("3", Some(5)));
    let released = one.release(second(6));
    assert!(matches!(released, Some(Request::Replace { content: Content { holder: None, .. }, .. })));
    assert!(!one.leads(second(6)));
}

#[test]
fn a_conflict_is_read_again_before_it_is_believed() {
    let mut one = leading(0);
    let renew = asked(&one, second(4)).unwrap();
    one.answered(&renew, second(4), ElectionAnswer::Lost, second(4));
    assert!(one.leads(second(4)), "it may be its own earlier success");
    assert_eq!(asked(&one, second(4)), Some(Request::Read));
    read(&mut one, Some(found(4, held("b", 6, 1, TTL))), second(4));
    assert!(!one.leads(second(4)));
}

#[test]
fn the_recorded_ttl_applies_and_restarts_with_each_renewal() {
    let mut one = candidate();
    let long = Duration::from_secs(60);
    one.observed(found(5, held("b", 3, 1, long)), second(0));
    one.observed(found(6, held("b", 3, 2, long)), second(20));
    one.observed(
        found(
            7,
            Content {
                candidates: [("c".to_owned(), Candidacy { name: "c".into(), priority: 1 })].into(),
                ..held("b", 3, 2, long)
            },
        ),
        second(30),
    );
    read(&mut one, Some(found(7, held("b", 3, 2, long))), second(79));
    assert_eq!(asked(&one, second(79)), None, "a candidate's entry is no renewal, but 80 s it is");
    assert!(matches!(asked(&one, second(80)), Some(Request::Replace { .. })));
}

#[test]
fn an_event_that_comes_late_changes_nothing() {
    let mut one = leading(0);
    one.observed(found(1, held("b", 4, 9, TTL)), second(1));
    assert!(one.leads(second(1)));
    one.observed(found(3, held("b", 6, 1, TTL)), second(1));
    assert!(!one.leads(second(1)));
}

#[test]
fn a_term_that_lapsed_is_followed_by_another_with_its_own_epoch() {
    let mut one = leading(0);
    let renew = asked(&one, second(7)).unwrap();
    one.answered(&renew, second(7), ElectionAnswer::Written(Version("3".into())), second(9));
    assert!(!one.leads(second(9)), "its deadline passed at 8 s");
    let Some(Request::Replace { content, .. }) = asked(&one, second(9)) else { panic!() };
    assert_eq!(content.epoch, Some(6));
}

#[test]
fn a_holder_that_steps_down_can_name_its_successor() {
    let mut one = leading(0);
    assert_eq!(one.step_down(Some("x"), second(1)), Err(NotInOffice::NoSuchCandidate("x".into())));
    assert!(one.leads(second(1)));
    let mut content = held("a", 5, 2, TTL);
    content.candidates.insert("b_uid".into(), Candidacy { name: "b".into(), priority: 1 });
    one.observed(found(3, content), second(1));
    let Ok(Request::Replace { content, .. }) = one.step_down(Some("b"), second(1)) else { panic!() };
    assert_eq!((content.holder.as_ref(), content.successor.as_deref()), (None, Some("b_uid")));
    assert!(!one.leads(second(1)));

    let takes = |mut candidate: Candidate| {
        read(&mut candidate, Some(found(4, content.clone())), second(2));
        asked(&candidate, second(2)).is_some()
    };
    let times = Times::of_ttl(TTL).unwrap();
    assert!(takes(Candidate::new("b_uid", times)) && !takes(Candidate::new("c_uid", times)));
    let mut third = Candidate::new("c_uid", times);
    read(&mut third, Some(found(4, content.clone())), second(2));
    assert!(asked(&third, second(3)).is_some(), "a successor that does not come is not waited for long");
}

#[test]
fn the_best_candidate_is_first_and_an_observer_never_leads() {
    let times = Times::of_ttl(TTL).unwrap();
    let mut content = Content { epoch: Some(4), ..Content::default() };
    for (name, priority) in [("a", 1), ("b", 7)] {
        content.candidates.insert(name.into(), Candidacy { name: name.into(), priority });
    }
    let tries = |priority: u32, name: &str| {
        let mut one = Candidate::new(name, times).standing(name, priority);
        read(&mut one, Some(found(4, content.clone())), second(2));
        (asked(&one, second(2)).is_some(), asked(&one, second(2).after(Duration::from_millis(100))).is_some())
    };
    assert_eq!((tries(7, "b"), tries(1, "a"), tries(0, "o")), ((true, true), (false, true), (false, false)));
}
