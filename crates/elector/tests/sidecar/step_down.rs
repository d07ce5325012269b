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
    assert!(!one.leads() && api.holder().is_some());
    listener.set(ListenerMode::Up);
    until("the Lease is released", || api.holder().is_none());
}
