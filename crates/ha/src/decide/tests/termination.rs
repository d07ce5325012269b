//! Tests of a cluster whose pods all terminate, as in a stop or a deletion, and of its next start.

use super::*;
use crate::record::Handover;

/// `pg-0` has stopped cleanly and sealed. Its pod terminates, and `pgwrite` still points to it.
fn stopped_leader(record: Record, peers_terminate: [bool; 2]) -> View {
    let mut view = view(0, record, cleanly_stopped_primary());
    (view.terminating, view.route) = (true, Route::Here { epoch: Epoch(1) });
    view.promise.sealed_below = Epoch(2);
    for (n, terminating) in [1, 2].into_iter().zip(peers_terminate) {
        hear(&mut view, Announcement { terminating, ..sent_by(n) });
    }
    view
}

fn after_clean_stop() -> Record {
    Record { leader: Some(LeaderId { stopped: true, ..life(0) }), ..record() }
}

#[test]
fn k3_a_stopped_member_retracts_its_route_unless_a_successor_will_replace_it() {
    let retracts = |view: &View| first_decision(view).actions.contains(&RouteAction::Retract.into());
    let handover = Some(Handover { to: Some(id(1).name), request: None, to_site: None });
    let named = Record { handover, ..record() };
    let won = Record { epoch: Epoch(2), leader: Some(life(1)), fence_xid: None, ..record() };
    // The retraction that came with the stop was dropped, or the successor's pod was deleted a moment later.
    for record in [record(), named, won] {
        assert!(!retracts(&stopped_leader(record.clone(), [false, true])), "{record:?}");
        let mut view = stopped_leader(record, [true, true]);
        assert!(retracts(&view), "{:?}", view.record);
        view.route = Route::Elsewhere;
        assert!(!retracts(&view));
    }
    assert!(retracts(&stopped_leader(after_clean_stop(), [false, false])), "nobody has taken over");
}

#[test]
fn a_stopped_leader_waits_for_an_election_only_if_a_peer_may_stay() {
    let records_stop = |view: &View| {
        swap(&first_decision(view)).is_some_and(|swap| swap.record.leader == after_clean_stop().leader)
    };
    assert!(!records_stop(&stopped_leader(record(), [true, false])));
    let mut view = stopped_leader(record(), [true, true]);
    assert!(records_stop(&view));
    view.peers.get_mut(&id(2).name).unwrap().heard_at = NOW.before(Duration::from_secs(5));
    assert!(!records_stop(&view), "a new pod may have replaced that of pg-2");
    view.peers.remove(&id(2).name);
    assert!(!records_stop(&view), "nothing is known of pg-2");
}

#[test]
fn a_terminating_standby_stops_right_after_the_leader_if_no_peer_stays() {
    for (condition, is_fresh, other_terminates, stops) in [
        (Condition::Stopped, true, true, true),
        (Condition::Stopped, true, false, false),
        (Condition::Leading, true, true, false),
        (Condition::Leading, false, true, false),
    ] {
        let mut view = view(1, record(), standby(None, Some(upstream(0, 1))));
        view.terminating = true;
        hear(&mut view, Announcement { terminating: true, condition, ..sent_by(0) });
        hear(&mut view, Announcement { terminating: other_terminates, ..sent_by(2) });
        if !is_fresh {
            peer_mut(&mut view, 0).heard_at = NOW.before(Duration::from_secs(2));
        }
        let decision = first_decision(&view);
        assert_eq!(decision.actions.contains(&STOP_FAST), stops, "{condition:?}: {decision:?}");
    }
}

#[test]
fn a_leader_whose_clean_stop_is_recorded_resumes_without_waiting_for_an_election() {
    for (record, resumes) in [(record(), false), (after_clean_stop(), true)] {
        let mut view = View { boot: Boot(99), ..view(0, record, cleanly_stopped_primary()) };
        view.promise.sealed_below = Epoch(2);
        let purpose = swap(&first_decision(&view)).map(|swap| swap.purpose);
        assert_eq!(purpose, resumes.then_some(Purpose::LeadOn));
    }
}
