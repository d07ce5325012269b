//! Tests that our sidecar has none of the sixteen known defects of Kubernetes' old `leader-elector` sidecar.
//! Each test covers one defect and is named after the correct behaviour. `defect_14_*` is in `input.rs`.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::api::{LEASE, ListenerMode, MockLeaseApi};
use crate::process::{Sidecar, until};

#[test]
fn defect_01_a_leader_that_lost_the_lease_stops_naming_itself() {
    let api = MockLeaseApi::with_free_lease();
    let cut = api.listen();
    let one = Sidecar::start(&cut, &["--id=one", "--ttl=2s"]);
    one.until_leads();
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=2s"]);
    cut.set(ListenerMode::Silent);
    two.until_leads();
    let old = one.status();
    assert_eq!((&old["isLeader"], &old["name"]), (&json!(false), &json!("")), "{old}");
    one.until_status("reports a stale status", |status| status["stale"] == true);
    assert_eq!(one.get("/").code, 503);
}

#[test]
fn defect_02_followers_name_the_new_leader() {
    let api = MockLeaseApi::with_free_lease();
    let mut one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    one.until_leads();
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=3s"]);
    let three = Sidecar::start(&api.listen(), &["--id=three", "--ttl=3s", "--priority=0"]);
    until("both name it", || two.name() == "one" && three.name() == "one");
    one.terminate();
    two.until_leads();
    until("the third names the second", || three.name() == "two");
    until("the third printed both leaders", || three.stdout() == "one is the leader\ntwo is the leader\n");
}

#[test]
fn defect_03_missing_rights_are_reported_and_the_namespace_is_the_own_one() {
    let api = MockLeaseApi::default();
    let listener = api.listen();
    listener.set(ListenerMode::Forbidden);
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=2s"]);
    until("readyz says what is missing", || {
        let ready = one.get("/readyz");
        ready.code == 503
            && ready.body.contains("get, list, watch and update")
            && ready.body.contains("forbidden")
    });
    assert!(one.log().contains("forbidden"));
    listener.set(ListenerMode::Up);
    one.until_leads();
    assert_eq!(one.get("/readyz").code, 200);
    assert!(api.get(LEASE).is_some(), "in the namespace of the context");
}

#[test]
fn defect_04_a_deleted_lease_is_not_free() {
    let api = MockLeaseApi::with_free_lease();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    let epoch = one.until_leads();
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=3s"]);
    one.until_candidates(2);
    api.delete_lease();
    until("made again by its holder", || api.holder().is_some_and(|holder| holder.starts_with("one_")));
    let now = one.until_leads();
    // The epoch may be higher: on a slow test machine, the leader's term can expire and a new one begin.
    assert!(now >= epoch, "{now} after {epoch}");
    assert!(!two.leads() || !one.leads());
}

#[test]
fn defect_05_trouble_with_the_connection_needs_no_restart() {
    let api = MockLeaseApi::with_free_lease();
    let listener = api.listen();
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=2s"]);
    let epoch = one.until_leads();
    for mode in [ListenerMode::Silent, ListenerMode::Down] {
        listener.set(mode);
        one.until_status("stops", |status| status["isLeader"] == false);
        listener.set(ListenerMode::Up);
        assert!(one.until_leads() > epoch, "a new term");
    }
}

#[test]
fn defect_06_the_lease_uses_a_stable_api_and_the_version_is_reported() {
    let api = MockLeaseApi::with_free_lease();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    one.until_leads();
    assert_eq!(api.get(LEASE).unwrap()["apiVersion"], "coordination.k8s.io/v1");
    let metrics = one.get("/metrics").body;
    assert!(
        metrics.contains("matriarch_build_info{") && metrics.contains("matriarch_elector_is_leader 1"),
        "{metrics}"
    );
}

#[test]
fn defect_07_losing_the_race_to_create_the_lease_is_not_fatal() {
    let api = MockLeaseApi::default();
    let listener = api.listen();
    listener.set(ListenerMode::CreateRace);
    let one = Sidecar::start(&listener, &["--id=one", "--ttl=2s"]);
    until("names the winner of the race", || one.name() == "other");
}

#[test]
fn defect_08_sigterm_releases_the_lease() {
    let api = MockLeaseApi::with_free_lease();
    let mut one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=60s"]);
    one.until_leads();
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=60s"]);
    until("it follows", || two.name() == "one");
    let started = Instant::now();
    assert!(one.terminate().success(), "{}", one.log());
    two.until_leads();
    assert!(started.elapsed() < Duration::from_secs(40), "long before the TTL: {:?}", started.elapsed());
}

#[test]
fn defect_09_two_pods_with_one_id_are_two_candidates() {
    let api = MockLeaseApi::with_free_lease();
    let one = Sidecar::start(&api.listen(), &["--id=same", "--ttl=2s"]);
    let two = Sidecar::start(&api.listen(), &["--id=same", "--ttl=2s"]);
    one.until_candidates(2);
    for _ in 0..50 {
        let (first, second) = (one.status(), two.status());
        for status in [&first, &second] {
            assert!(status["isLeader"] == true || status["name"] != "same", "{first} {second}");
        }
        assert!(
            first["isLeader"] == false || second["isLeader"] == false || first["epoch"] != second["epoch"]
        );
    }
}

#[test]
fn defect_10_a_lease_held_by_an_earlier_start_does_not_make_a_leader() {
    let api = MockLeaseApi::default();
    api.hold_lease("one_of-an-earlier-life", 3);
    let start = Instant::now();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    let first = one.until_status("has seen it", |status| status["stale"] == false);
    if start.elapsed() < Duration::from_secs(2) {
        assert_eq!((&first["isLeader"], &first["name"]), (&json!(false), &json!("")), "{first}");
    }
    one.until_leads();
    assert!(start.elapsed() >= Duration::from_secs(3), "the earlier process may still act");
}

#[test]
fn defect_11_a_response_comes_from_one_snapshot() {
    let api = MockLeaseApi::with_free_lease();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=2s"]);
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=2s"]);
    let mut epochs = std::collections::BTreeMap::new();
    for round in 0..300 {
        for sidecar in [&one, &two] {
            let status = sidecar.status();
            if status["isLeader"] == true {
                assert_eq!(status["name"], status["self"]);
                let epoch = status["epoch"].as_u64().unwrap();
                let name = status["self"].as_str().unwrap().to_owned();
                let first_leader = epochs.entry(epoch).or_insert_with(|| name.clone());
                assert_eq!(*first_leader, name, "one leader per epoch");
            }
        }
        if round % 60 == 30 {
            one.post("/step-down");
            two.post("/step-down");
        }
    }
    assert!(!epochs.is_empty());
}

#[test]
fn defect_12_followers_use_the_ttl_in_the_lease() {
    let api = MockLeaseApi::default();
    api.hold_lease("other_1", 5);
    let start = Instant::now();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=1s"]);
    one.until_leads();
    assert!(start.elapsed() >= Duration::from_secs(5), "{:?}", start.elapsed());
}

#[test]
fn defect_13_the_answer_has_age_term_expiry_and_self() {
    let api = MockLeaseApi::with_free_lease();
    let listener = api.listen();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    one.until_leads();
    let two = Sidecar::start(&listener, &["--id=two", "--ttl=3s", "--priority=7"]);
    two.until_status("knows the leader and both candidates", |status| {
        status["name"] == "one" && status["candidates"].as_array().unwrap().len() == 2
    });
    let answer = two.get("/status");
    let status = answer.json();
    assert!(status["epoch"].is_u64() && status["age"].is_u64() && status["expiresIn"].is_u64(), "{status}");
    assert_eq!((&status["self"], &status["isLeader"]), (&json!("two"), &json!(false)));
    assert_eq!(answer.headers["x-epoch"], status["epoch"].to_string());
    assert_eq!((&*answer.headers["x-leader"], &*answer.headers["x-is-leader"]), ("one", "false"));
    for page in ["/livez", "/healthz", "/readyz"] {
        assert_eq!(two.get(page).code, 200, "{page}");
    }
    assert_eq!(two.get("/any/thing").json(), json!({"name": "one"}), "any path, as with the older sidecar");
    listener.set(ListenerMode::Silent);
    until("a stale leader is not named", || {
        let answer = two.get("/");
        answer.code == 503 && answer.json() == json!({"name": ""})
    });
    assert_eq!((two.get("/readyz").code, two.get("/livez").code), (503, 200));
}

#[test]
fn defect_15_only_the_lease_is_written_and_rarely() {
    let api = MockLeaseApi::with_free_lease();
    let one = Sidecar::start(&api.listen(), &["--id=one", "--ttl=3s"]);
    one.until_leads();
    let before = api.requests().len();
    let start = Instant::now();
    std::thread::sleep(Duration::from_secs(6));
    let requests = api.requests().split_off(before);
    let writes = requests.iter().filter(|(verb, _)| verb == "PUT").count();
    let most = usize::try_from(start.elapsed().as_secs()).unwrap() + 2;
    assert!(writes <= most, "{writes} renewals of one per second: {requests:?}");
    assert!(requests.iter().all(|(_, path)| path.contains("/leases")), "{requests:?}");
    assert!(requests.len() <= writes + most, "nothing is polled: {requests:?}");
}

#[test]
fn defect_16_there_is_fencing_switchover_priority_labels_and_commands() {
    let api = MockLeaseApi::with_free_lease();
    let pod = "/api/v1/namespaces/shop/pods/web-0";
    api.put(
        pod,
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-0", "namespace": "shop"}}),
    );
    let listener = api.listen();
    let directory = tempfile::tempdir().unwrap();
    let hook_log = directory.path().join("hooks");
    let script = format!("echo $ELECTION_EPOCH $ELECTION_LEADER $0 >> {}", hook_log.display());
    let hook = |option: &str, word: &str| format!("{option}={}", json!(["sh", "-c", script, word]));
    let one = Sidecar::start(
        &listener,
        &[
            "--id=one",
            "--ttl=4s",
            "--pod-name=web-0",
            "--pod-uid=u",
            "--label-pods=role=leader,follower",
            &hook("--exec-on-lead", "lead"),
            &hook("--exec-on-follow", "follow"),
        ],
    );
    let epoch = one.until_leads();
    let role = || api.get(pod).unwrap()["metadata"]["labels"]["role"].clone();
    until("labelled", || role() == "leader");
    let lines = || std::fs::read_to_string(&hook_log).unwrap_or_default();
    until("the lead hook ran", || lines().contains("lead"));
    let two = Sidecar::start(&api.listen(), &["--id=two", "--ttl=4s"]);
    let three = Sidecar::start(&api.listen(), &["--id=three", "--ttl=4s"]);
    one.until_candidates(3);
    assert_eq!(two.post("/step-down").code, 409, "a follower cannot step down");
    assert_eq!(one.post("/step-down?to=nobody").code, 409);
    assert_eq!(one.post("/step-down?to=three").code, 200, "{}", one.log());
    let next = three.until_leads();
    assert!(next > epoch);
    until("labelled again", || role() == "follower");
    until("the follow hook ran", || lines().contains("follow"));
    let wait = one.get(&format!("/wait?epoch={epoch}"));
    assert!(wait.json()["epoch"].as_u64().unwrap() > epoch, "{wait:?}");
}
