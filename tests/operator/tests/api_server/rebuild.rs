//! The operator restores a deleted record once every member has reported the last record that it saw (§2).
//!
//! Each member is simulated by a TLS listener that uses the cluster's certificates and a loopback address.
//! Fails if the operator does not wait for all answers, or does not restore the newest reported record.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::names;
use ha::{Incarnation, Kept, MemberId, MemberName, Record};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::ListParams;
use kubernetes::record::RecordRead;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use wire::{Question, RecordReply};

use crate::fixtures::{healthy_cluster, spec_with_instances};
use crate::world::{self, OperatorWorld};

/// Long enough for the operator to ask the members three times.
const OBSERVATION_TIME: Duration = Duration::from_secs(9);

type Answers = Arc<Mutex<BTreeMap<String, Kept>>>;

/// Starts one listener per member, and sets the pod's IP to its address. The listeners reply to `questions` from `answers`.
async fn listen(
    world: &OperatorWorld,
    cluster: &str,
    subnet: u8,
    questions: &'static [Question],
    answers: &Answers,
) {
    let secret = world.calls.get::<Secret>(&world.namespace, &names::peer_secret(cluster)).await.unwrap();
    let data = secret.unwrap().data.unwrap();
    let text = |key: &str| String::from_utf8(data[key].0.clone()).unwrap();
    let bundle = pki::Bundle::from_pem(&text("ca.crt")).unwrap();
    let server = pki::peer_server_config(&bundle, &text("tls.crt"), &text("tls.key")).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(server));
    for (ordinal, pod) in (1..).zip(world.pods(cluster).await) {
        let address = Ipv4Addr::new(127, 77, subnet, ordinal);
        let listener = TcpListener::bind((address, names::ports::PEER)).await.unwrap();
        let (acceptor, answers, name) = (acceptor.clone(), answers.clone(), pod.name_any());
        let status = json!({"podIP": address, "podIPs": [{"ip": address}]});
        world.merge_status(&world::POD, &name, &status).await.unwrap();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut buffer = Vec::new();
                let Ok(asked) = wire::frame::read(&mut stream, &mut buffer).await else { continue };
                let question = Question::from_frame(asked).unwrap();
                let answer = RecordReply {
                    kept: answers
                        .lock()
                        .unwrap()
                        .get(&name)
                        .cloned()
                        .filter(|_| questions.contains(&question)),
                };
                // The operator may have closed the connection already.
                let _ = stream.write_all(&wire::frame::encode(&answer).unwrap()).await;
                let _ = stream.shutdown().await;
            }
        });
    }
}

fn kept(record: &Record, ordinal: u64, generation: u64) -> (String, Kept) {
    let name = names::pod("pg", u32::try_from(ordinal).unwrap());
    // Use the same incarnations as `FakeAgents`, which wrote the record.
    let member = MemberId { name: MemberName(name.clone()), incarnation: Incarnation(ordinal + 1) };
    let record = Record { generation, ..record.clone() };
    let kept = Kept {
        member,
        cluster_uid: record.cluster_uid.clone(),
        record: Some(record),
        boot: ha::Boot(1),
        older_life: false,
        sealed_below: None,
    };
    (name, kept)
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_lost_record_is_restored_once_all_members_have_reported_their_copies() {
    let (world, _operator, agents) = healthy_cluster("rebuilt", spec_with_instances(3)).await;
    drop(agents);
    let RecordRead::Known(last) = world.record("pg").await else { panic!("no record") };
    let mut record = last.record().clone();
    record.lease_uid = Some(last.lease_uid().to_owned());
    let answers = Answers::default();
    answers.lock().unwrap().extend([kept(&record, 0, 5), kept(&record, 1, 4)]);
    listen(&world, "pg", 0, &[Question::LostRecord], &answers).await;

    world.delete(&world::LEASE, "pg").await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost", "pg-2 did not say what it keeps"]).await;
    world.assert_record_stays_missing("pg", OBSERVATION_TIME).await;

    answers.lock().unwrap().extend([kept(&record, 2, 6)]);
    let read = world.wait_for_record("pg").await;
    assert_eq!(*read.record(), Record { generation: 6, lease_uid: None, ..record });
    let lease = world.get(&world::LEASE, "pg").await.unwrap();
    assert_eq!(lease["metadata"]["labels"][names::labels::CLUSTER], "pg");
    assert!(lease["metadata"]["ownerReferences"].is_null(), "the restored Lease outlives the cluster too");
    // `listen` changed the pods' addresses, so the operator emptied the EndpointSlices (K3). The fake agents
    // are stopped and do not fill the slices again, so the cluster reports `RoutePending`.
    world.wait_for_condition("pg", "Ready", "False", &["RoutePending", "pg-0 leads in epoch 1"]).await;
    let events = world.api::<k8s_openapi::api::events::v1::Event>();
    let events = events.list(&ListParams::default()).await.unwrap().items;
    let event = events.iter().find(|event| event.reason.as_deref() == Some("RecordRebuilt")).unwrap();
    let note = event.note.as_deref().unwrap();
    assert!(note.contains("write 6 of epoch 1") && note.contains("all 3 members"), "{note}");
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn an_outdated_record_is_rebuilt_although_its_leader_has_missed_the_failover() {
    let (world, _operator, agents) = healthy_cluster("outdated", spec_with_instances(3)).await;
    drop(agents);
    world.edit("pg", json!({"paused": true})).await;
    world.wait_for_condition("pg", "Progressing", "False", &["Paused"]).await;
    let old = world.wait_for_record("pg").await;
    let newer = Record { epoch: ha::Epoch(2), ..old.record().clone() };
    let answers = Answers::default();
    answers.lock().unwrap().extend([kept(old.record(), 0, 0), kept(&newer, 1, 7)]);
    listen(&world, "pg", 1, &[Question::LostRecord, Question::NewestRecord], &answers).await;
    let words = ["RecordOutdated", "pg-1 knows write 7 of epoch 2", "unset spec.paused"];
    world.wait_for_condition("pg", "Ready", "False", &words).await;
    assert_eq!(world.wait_for_record("pg").await.version(), old.version());

    world.edit("pg", json!({"paused": false})).await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost", "pg-2 did not say what it keeps"]).await;
    answers.lock().unwrap().extend([kept(&newer, 2, 8)]);
    let rebuilt = world.wait_for_record("pg").await;
    assert_eq!(*rebuilt.record(), Record { generation: 8, lease_uid: None, ..newer });
    world.wait_for_condition("pg", "Ready", "False", &["RoutePending", "in epoch 2"]).await;
}
