//! The operator restores a deleted record once every member has reported its copy (§2).
//!
//! The test simulates members with listeners on loopback, at the pods' addresses and with the cluster's certificates.
//! Fails if the record is restored without the answer of a member, or differs from the newest copy.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::names;
use ha::{Incarnation, Kept, MemberId, MemberName, Record};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch, PatchParams};
use kubernetes::record::RecordRead;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use wire::{Answer, Question};

use crate::fake_agents::FakeAgents;
use crate::operator_process::Operator;
use crate::wait;
use crate::world::{self, World};

/// Longer than three tries.
const LONG_ENOUGH: Duration = Duration::from_secs(9);

type Answers = Arc<Mutex<BTreeMap<String, Kept>>>;

/// Starts a listener for each member that replies from `answers`, and writes its address into the pod's status.
async fn listen(world: &World, cluster: &str, answers: &Answers) {
    let secret = world.calls.get::<Secret>(&world.namespace, &names::peer_secret(cluster)).await.unwrap();
    let data = secret.unwrap().data.unwrap();
    let text = |key: &str| String::from_utf8(data[key].0.clone()).unwrap();
    let bundle = pki::Bundle::from_pem(&text("ca.crt")).unwrap();
    let server = pki::peer_server_config(&bundle, &text("tls.crt"), &text("tls.key")).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(server));
    for (ordinal, pod) in (1..).zip(world.pods(cluster).await) {
        let address = Ipv4Addr::new(127, 77, 0, ordinal);
        let listener = TcpListener::bind((address, names::ports::PEER)).await.unwrap();
        let (acceptor, answers, name) = (acceptor.clone(), answers.clone(), pod.name_any());
        let status = json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}});
        let pods = world.api::<Pod>();
        pods.patch_status(&name, &PatchParams::default(), &Patch::Merge(&status)).await.unwrap();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                let mut buffer = Vec::new();
                let Ok(asked) = wire::frame::read(&mut stream, &mut buffer).await else { continue };
                assert_eq!(Question::from_frame(asked), Some(Question::LostRecord));
                let answer = Answer { kept: answers.lock().unwrap().get(&name).cloned() };
                // The operator may have closed the connection already.
                let _ = stream.write_all(&wire::frame::encode(&answer).unwrap()).await;
                let _ = stream.shutdown().await;
            }
        });
    }
}

fn kept(record: &Record, ordinal: u64, generation: u64) -> (String, Kept) {
    let name = names::pod("pg", u32::try_from(ordinal).unwrap());
    // Number the incarnations as the fake agents do.
    let member = MemberId { name: MemberName(name.clone()), incarnation: Incarnation(ordinal + 1) };
    let record = Record { generation, ..record.clone() };
    (
        name,
        Kept {
            member,
            cluster_uid: record.cluster_uid.clone(),
            record: Some(record),
            boot: ha::Boot(1),
            older_life: false,
            sealed_below: None,
        },
    )
}

#[tokio::test]
async fn a_lost_record_is_put_back_once_all_members_have_said_what_they_keep() {
    let world = World::new("rebuilt").await;
    let _operator = Operator::start(&world).await;
    let agents = FakeAgents::start(&world, "pg");
    world.create("pg", json!({"storage": {"size": "1Gi"}, "instances": 3})).await;
    world.wait_until_healthy("pg").await;
    drop(agents);
    let RecordRead::Known(last) = world.record("pg").await else { panic!("no record") };
    let mut record = last.record().clone();
    record.lease_uid = Some(last.lease_uid().to_owned());
    let answers = Answers::default();
    answers.lock().unwrap().extend([kept(&record, 0, 5), kept(&record, 1, 4)]);
    listen(&world, "pg", &answers).await;

    world.delete(&world::LEASE, "pg").await;
    world.wait_for_condition("pg", "Ready", "False", &["RecordLost", "pg-2 did not say what it keeps"]).await;
    wait::always(LONG_ENOUGH, "no record", || async {
        match world.record("pg").await {
            RecordRead::Missing | RecordRead::Awaited(_) => Ok(()),
            other => Err(other),
        }
    })
    .await;

    answers.lock().unwrap().extend([kept(&record, 2, 6)]);
    let read = wait::until("the record", || async {
        match world.record("pg").await {
            RecordRead::Known(read) => Ok(read),
            other => Err(other),
        }
    })
    .await;
    assert_eq!(*read.record(), Record { generation: 6, lease_uid: None, ..record });
    let lease = world.get(&world::LEASE, "pg").await.unwrap();
    assert_eq!(lease["metadata"]["labels"][names::labels::CLUSTER], "pg");
    assert_eq!(
        lease["metadata"]["ownerReferences"],
        json!(null),
        "it outlives the cluster, as the first one does"
    );
    // The slices were emptied when the pods' addresses changed, and no fake agent publishes them again (K3).
    world.wait_for_condition("pg", "Ready", "False", &["RoutePending", "pg-0 leads in epoch 1"]).await;
    let events = world.api::<k8s_openapi::api::events::v1::Event>();
    let told = events.list(&ListParams::default()).await.unwrap().items;
    let told = told.iter().find(|event| event.reason.as_deref() == Some("RecordRebuilt")).unwrap();
    let note = told.note.as_deref().unwrap();
    assert!(note.contains("write 6 of epoch 1") && note.contains("all 3 members"), "{note}");
}
