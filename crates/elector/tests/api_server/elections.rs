//! Tests several candidates on one Lease: a change of leader, clients that wait for it, and a deleted Lease.
//!
//! These tests fail if:
//! - after a step-down, the successor waits for the TTL to expire;
//! - a response pairs one leader's name with another leader's epoch;
//! - a candidate treats a deleted Lease as free.

use std::io::BufRead as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::Lease;
use serde_json::{Value, json};

use crate::WAIT_TIMEOUT;
use crate::process::{Sidecar, open_request, send_request};
use crate::world::ElectorWorld;

/// A TTL that never expires during a test.
const LONG_TTL: &str = "--ttl=10m";

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn every_interface_reports_a_new_leader_at_once() {
    let world = ElectorWorld::new("switchover").await;
    world.free_lease("web").await;
    let kubeconfig = world.administrator();
    let start = |id: &str| Sidecar::start(&kubeconfig, &["--election=web", LONG_TTL, &format!("--id={id}")]);
    let one = start("one");
    let epoch = one.until_leads();
    let (two, three) = (start("two"), start("three"));
    one.until_candidates(3);
    for follower in [&two, &three] {
        follower.until("names the leader", |follower| follower.name() == "one");
        let answer = follower.get("/status");
        let status = answer.json();
        assert_eq!((&status["isLeader"], &status["epoch"]), (&json!(false), &json!(epoch)));
        assert_eq!((&*answer.headers["x-leader"], &*answer.headers["x-is-leader"]), ("one", "false"));
        assert_eq!(answer.headers["x-epoch"], epoch.to_string());
        assert_eq!(follower.post("/step-down").code, 409, "a follower cannot step down");
    }
    assert!(world.holder("web").await.unwrap().starts_with("one_"));

    let address = two.address;
    let wait = std::thread::spawn(move || next_leader(address, epoch));
    let stream = std::thread::spawn(move || {
        let mut seen: Vec<Value> = Vec::new();
        for event in events(address) {
            let last = event["name"] == "three";
            seen.push(event);
            if last {
                break;
            }
        }
        seen
    });
    let started = Instant::now();
    assert_eq!(one.post("/step-down?to=three").code, 200, "{}", one.log());
    let next = three.until_leads();
    println!("switched over after {:?}", started.elapsed());
    assert!(next > epoch, "{next} after {epoch}");
    assert!(world.holder("web").await.unwrap().starts_with("three_"));

    let waited = wait.join().unwrap();
    assert_eq!((&waited["name"], &waited["epoch"]), (&json!("three"), &json!(next)));
    let seen = stream.join().unwrap();
    let epochs: Vec<u64> = seen.iter().filter_map(|event| event["epoch"].as_u64()).collect();
    assert!(epochs.is_sorted() && seen.last().unwrap()["epoch"] == next, "{seen:?}");
    for event in &seen {
        let (name, of) = (event["name"].as_str().unwrap(), event["epoch"].as_u64());
        assert!(name != "one" || of == Some(epoch), "name and epoch are of different terms: {event}");
        assert!(name != "three" || of == Some(next), "name and epoch are of different terms: {event}");
    }
    one.until("names its successor", |one| one.name() == "three");
}

/// Yields the data of each server-sent event as it arrives.
fn events(address: SocketAddr) -> impl Iterator<Item = Value> {
    let lines = open_request(address, "GET", "/events").lines();
    lines
        .map_while(Result::ok)
        .filter_map(|line| Some(serde_json::from_str(line.strip_prefix("data: ")?).unwrap()))
}

/// Long-polls until the sidecar reports a leader whose epoch differs from `epoch`. Returns that status.
fn next_leader(address: SocketAddr, epoch: u64) -> Value {
    let mut known = epoch;
    loop {
        let status = send_request(address, "GET", &format!("/wait?epoch={known}&timeout=60")).json();
        known = status["epoch"].as_u64().unwrap();
        if known != epoch && status["name"] != "" {
            return status;
        }
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_deleted_lease_is_made_again_by_its_holder() {
    let world = ElectorWorld::new("deleted").await;
    world.free_lease("web").await;
    let kubeconfig = world.administrator();
    let start = |id: &str| Sidecar::start(&kubeconfig, &["--election=web", LONG_TTL, &format!("--id={id}")]);
    let one = start("one");
    let epoch = one.until_leads();
    let two = start("two");
    one.until_candidates(2);
    world.delete::<Lease>("web").await;
    let started = Instant::now();
    while world.holder("web").await.is_none() {
        assert_eq!(two.status()["isLeader"], false, "a missing Lease is not free");
        assert!(started.elapsed() < WAIT_TIMEOUT, "{}", one.log());
    }
    assert!(world.holder("web").await.unwrap().starts_with("one_"), "{}", two.log());
    assert!(one.until_leads() >= epoch);
    assert_eq!(two.status()["isLeader"], false);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_lease_that_is_deleted_with_its_holder_is_not_free_before_its_holders_deadline() {
    let world = ElectorWorld::new("orphaned").await;
    world.free_lease("web").await;
    let kubeconfig = world.administrator();
    let start =
        |id: &str| Sidecar::start(&kubeconfig, &["--election=web", "--ttl=8s", &format!("--id={id}")]);
    let mut one = start("one");
    one.until_leads();
    let two = start("two");
    one.until_candidates(2);
    two.until("follows", |two| two.name() == "one");
    let started = Instant::now();
    let status = one.status();
    // Kill the leader so that it cannot recreate the Lease. The successor cannot tell a dead leader from a
    // frozen one, so it must still wait until the leader's term has expired.
    one.kill();
    world.delete::<Lease>("web").await;
    let epoch = two.until_leads();
    if status["isLeader"] == true {
        let deadline = Duration::from_millis(status["expiresIn"].as_u64().unwrap());
        assert!(started.elapsed() >= deadline, "{:?} of {deadline:?}", started.elapsed());
        assert!(epoch > status["epoch"].as_u64().unwrap(), "the epoch grows even in a new Lease");
    }
}
