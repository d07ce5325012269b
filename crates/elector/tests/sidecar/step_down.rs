//! Tests the answer to `POST /step-down` during an outage of the API server.

use crate::api::{ListenerMode, MockLeaseApi};
use crate::process::{Sidecar, until};

#[test]
fn a_failed_release_is_reported_and_repeated() {
    let api = MockLeaseApi::with_free_lease();
    let listener = api.listen();
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=20s"]);
    one.until_leads();
    listener.set(ListenerMode::Down);
    let answer = one.post("/step-down");
    assert!(answer.code == 503 && answer.body.contains("could not release the Lease"), "{}", answer.body);
    assert!(one.log().contains("a request for the Lease failed"), "{}", one.log());
    assert!(!one.leads() && api.holder().is_some());
    listener.set(ListenerMode::Up);
    until("the Lease is released", || api.holder().is_none());
}

#[test]
fn the_answer_waits_for_a_short_outage_to_end() {
    let api = MockLeaseApi::with_free_lease();
    let listener = api.listen();
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=30s"]);
    one.until_leads();
    listener.set(ListenerMode::Down);
    std::thread::scope(|scope| {
        let answer = scope.spawn(|| one.post("/step-down").code);
        until("the release has failed", || one.log().contains("a request for the Lease failed"));
        listener.set(ListenerMode::Up);
        assert_eq!((answer.join().unwrap(), api.holder()), (200, None));
    });
}
