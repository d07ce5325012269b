//! Tests the agent's HTTP endpoints over a real socket.

use std::net::SocketAddr;
use std::time::Duration;

use agent::reporting::http::{RequestOutcome, StatisticsHandle, StatusHandle, Verb, serve};
use ha::{
    Boot, Decision, Epoch, Incarnation, MemberId, MemberName, Postgres, Promise, Reason, RecordView, Route,
    Settings, View,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

fn view() -> View {
    let member = MemberId { name: MemberName("pg-0".into()), incarnation: Incarnation(7) };
    View {
        settings: Settings::new([member.name.clone()]),
        member,
        pod_uid: "uid".into(),
        boot: Boot(1),
        node: "n".into(),
        holds_volume_lock: true,
        terminating: false,
        record: RecordView::Unknown { why: "nobody asked".into() },
        promise: Promise::new(Incarnation(7), "cluster"),
        postgres: Postgres::Starting,
        peers: [].into(),
        route: Route::Unknown,
        swapping: false,
        promoting: false,
        promotion_moved_at: None,
        rewound_wal_end: None,
        upgrade: ha::UpgradeView::default(),
        checkpoints_pending: false,
        sealing: false,
        may_fetch_wal: false,
        volume: ha::VolumeView::default(),
        role: ha::Role::Regular,
        spool: None,
        held: false,
        logical: None,
        site: None,
    }
}

async fn start_server(status: StatusHandle) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let at = listener.local_addr().expect("an address");
    let nowhere = std::path::Path::new("/nonexistent");
    let statistics = StatisticsHandle::spawn(postgres::Layout::new(nowhere).with_socket(nowhere, 5432));
    tokio::spawn(serve(listener, status, statistics));
    at
}

async fn get(at: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(at).await.expect("an answer");
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("an answer");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("an answer");
    answer
}

#[tokio::test]
async fn readyz_status_and_metrics_show_what_was_published() {
    let status = StatusHandle::default();
    let at = start_server(status.clone()).await;
    let get = |path| get(at, path);
    assert!(get("/readyz").await.contains("503") && get("/readyz").await.contains("the agent is starting"));

    let waiting = |epoch| Decision {
        because: vec![Reason::Following {
            leader: MemberId { name: MemberName("pg-1".into()), incarnation: Incarnation(1) },
            epoch: Epoch(epoch),
        }],
        ..Decision::default()
    };
    for epoch in 1..=3 {
        status.publish(&view(), &waiting(epoch));
    }
    for n in 0..30 {
        let because = vec![Reason::PostgresUnknown { why: n.to_string() }, Reason::HandingOver];
        let because = if n % 2 == 0 { because } else { vec![Reason::RecordMissing] };
        status.publish(&view(), &Decision { because, ..Decision::default() });
    }
    status.metrics().count_request(Verb::Get, "Lease", RequestOutcome::Conflict);
    assert!(get("/readyz").await.contains("PostgreSQL is starting"));
    let (problem, problem_code) = (Some("no disk".to_owned()), Some(api::ProblemCode::OperationFails));
    status.set_problem(&agent::peers::MemberNotes { problem, problem_code, ..Default::default() });
    let answer = get("/status").await;
    let body = answer.split_once("\r\n\r\n").unwrap().1;
    let document: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(document["view"]["member"]["name"], "pg-0");
    assert_eq!(document["view"]["postgres"]["is"], "starting");
    assert_eq!(document["decisions"].as_array().unwrap().len(), 20);
    assert_eq!(document["ready"], false);
    assert_eq!([&document["problem"], &document["problemCode"]], ["no disk", "OperationFails"]);
    let metrics = get("/metrics").await;
    for line in [
        "matriarch_agent_api_requests_total{verb=\"Get\",kind=\"Lease\",outcome=\"Conflict\"} 1",
        "matriarch_agent_decisions_total{acted=\"false\"} 33",
        "matriarch_agent_is_leader 0",
        "pg_up 0",
    ] {
        assert!(metrics.contains(line), "{line} is not in {metrics}");
    }
    assert!(!get("/metrics?only=agent").await.contains("pg_up"));
}

/// Any pod can open idle connections. They must not delay the kubelet, which waits only one second (K7).
#[tokio::test]
async fn the_kubelet_is_answered_at_once_and_idle_connections_do_not_pile_up() {
    let at = start_server(StatusHandle::default()).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(TcpStream::connect(at).await.unwrap());
    }
    let answer = tokio::time::timeout(Duration::from_millis(500), get(at, "/readyz")).await.unwrap();
    assert!(answer.contains("503"), "{answer}");
    let ended = tokio::time::timeout(Duration::from_secs(1), idle[0].read_u8()).await;
    assert!(ended.is_ok(), "the oldest connection is closed");
}

#[test]
fn the_same_decision_again_is_counted_not_listed() {
    let status = StatusHandle::default();
    for n in 0..5 {
        let because = vec![Reason::LeaderSilent { millis: n }];
        status.publish(&view(), &Decision { because, ..Decision::default() });
    }
    let document = status.document();
    assert_eq!(document["decisions"].as_array().unwrap().len(), 1);
    assert_eq!(document["decisions"][0]["times"], 5);
    assert_eq!(document["decisions"][0]["because"][0]["millis"], 4);
}
