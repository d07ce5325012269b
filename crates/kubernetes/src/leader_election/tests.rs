//! Runs elections in real time against a mocked API server.

use super::{Election, ElectionChannels, ElectionCommand, ElectionView, Leadership};
use crate::{
    Calls,
    mock::{MockRequest, MockResponse, MockStore, api_server},
};
use ha::election::{Candidate, Times};
use serde_json::json;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot, watch};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases";
const PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/shop/leases/operator";
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

struct RunningCandidate {
    view: watch::Receiver<ElectionView>,
    commands: mpsc::Sender<ElectionCommand>,
    active_work: watch::Sender<usize>,
    stop: oneshot::Sender<()>,
    task: tokio::task::JoinHandle<()>,
    /// While true, the API server does not answer this candidate.
    cut_off: Arc<AtomicBool>,
}

/// Mocks the API server. A watch gets the Lease if that is newer than the requested version, and then ends.
fn answer(store: &MockStore, request: &MockRequest) -> MockResponse {
    if request.method != "GET" || request.path != LEASES {
        return store.answer(request);
    }
    let lease = store.object(PATH);
    if !request.query.contains("watch=true") {
        let items: Vec<_> = lease.into_iter().collect();
        return MockResponse::Json(
            200,
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "LeaseList",
                   "metadata": {"resourceVersion": "1"}, "items": items}),
        );
    }
    let version = |text: &str| {
        let (_, rest) = text.split_once("resourceVersion=").unwrap();
        rest.split('&').next().unwrap().parse::<u64>().unwrap()
    };
    let events = lease.filter(|lease| {
        let now = lease["metadata"]["resourceVersion"].as_str().unwrap().parse::<u64>().unwrap();
        now > version(&request.query)
    });
    let lines = events.map(|lease| json!({"type": "MODIFIED", "object": lease}).to_string() + "\n");
    MockResponse::Text(200, lines.unwrap_or_default())
}

fn start_candidate(store: &MockStore, identity: &str) -> RunningCandidate {
    let cut_off = Arc::new(AtomicBool::new(false));
    let (store, silent) = (store.clone(), cut_off.clone());
    let (client, _) = api_server(move |request| {
        if silent.load(Ordering::Relaxed) { MockResponse::Silence } else { answer(&store, request) }
    });
    let times = Times::of_ttl(Duration::from_secs(1)).unwrap();
    let candidate = Candidate::new(identity, times).standing(identity, 1).taking_fresh();
    let calls = Calls::new(client.clone(), Duration::from_millis(100));
    let (view_sender, view) = watch::channel(ElectionView::default());
    let (commands, received) = mpsc::channel(1);
    let (active_work, counted) = watch::channel(0);
    let (stop, stopped) = oneshot::channel::<()>();
    let election = Election::new(&calls, client, "shop", "operator", candidate);
    let channels = ElectionChannels { view: view_sender, commands: received, active_work: counted };
    let task = tokio::spawn(election.run(channels, async {
        let _ = stopped.await;
    }));
    RunningCandidate { view, commands, active_work, stop, task, cut_off }
}

fn store() -> MockStore {
    let store = MockStore::default();
    store.put(
        PATH,
        json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": "operator", "namespace": "shop", "labels": {"from": "chart"}}}),
    );
    store
}

async fn until(running: &mut RunningCandidate, what: impl FnMut(&ElectionView) -> bool) -> ElectionView {
    let wait = tokio::time::timeout(WAIT_TIMEOUT, running.view.wait_for(what)).await;
    wait.expect("in time").expect("the election runs").clone()
}

#[tokio::test]
async fn one_leads_and_a_release_switches_over() {
    let store = store();
    let mut one = start_candidate(&store, "one");
    let view = until(&mut one, |view| view.leadership.leads()).await;
    let Leadership::Leading { epoch, .. } = view.leadership else { panic!() };
    let mut two = start_candidate(&store, "two");
    let view = until(&mut two, |view| view.candidates.len() == 2).await;
    assert!(!view.leadership.leads());
    assert_eq!(view.holder.unwrap().1, "one");
    one.stop.send(()).unwrap();
    one.task.await.unwrap();
    let view = until(&mut two, |view| view.leadership.leads()).await;
    assert!(matches!(view.leadership, Leadership::Leading { epoch: next, .. } if next == epoch + 1));
    let lease = store.object(PATH).unwrap();
    assert_eq!(lease["spec"]["holderIdentity"], "two");
    assert_eq!(lease["spec"]["leaseTransitions"], 2);
    assert_eq!(lease["metadata"]["labels"]["from"], "chart");
    drop(two.stop);
}

#[tokio::test]
async fn a_leader_that_is_cut_off_stops_before_another_starts() {
    let store = store();
    let mut one = start_candidate(&store, "one");
    until(&mut one, |view| view.leadership.leads()).await;
    let mut two = start_candidate(&store, "two");
    until(&mut two, |view| view.holder.is_some()).await;
    one.cut_off.store(true, Ordering::Relaxed);
    until(&mut two, |view| view.leadership.leads()).await;
    assert!(!one.view.borrow().leadership.leads());
    until(&mut one, |view| view.leadership == Leadership::Standby && view.problem.is_some()).await;
}

#[tokio::test]
async fn the_lease_is_released_only_after_the_work_ended() {
    let store = store();
    let mut one = start_candidate(&store, "one");
    until(&mut one, |view| view.leadership.leads()).await;
    one.active_work.send_modify(|count| *count += 1);
    let (answer, mut answered) = oneshot::channel();
    one.commands.send(ElectionCommand::StepDown { to: None, answer }).await.unwrap();
    until(&mut one, |view| matches!(view.leadership, Leadership::Ending { .. })).await;
    assert!(answered.try_recv().is_err());
    assert_eq!(store.object(PATH).unwrap()["spec"]["holderIdentity"], "one");
    one.active_work.send_modify(|count| *count -= 1);
    tokio::time::timeout(WAIT_TIMEOUT, answered).await.unwrap().unwrap().unwrap();
    assert!(store.object(PATH).unwrap()["spec"]["holderIdentity"].is_null());
    until(&mut one, |view| view.leadership.leads()).await;
}

#[tokio::test]
async fn the_leader_recreates_a_deleted_lease() {
    let store = store();
    let mut one = start_candidate(&store, "one");
    let view = until(&mut one, |view| view.leadership.leads()).await;
    let Leadership::Leading { epoch, .. } = view.leadership else { panic!() };
    store.remove(PATH);
    let again = tokio::time::timeout(WAIT_TIMEOUT, async {
        while store.object(PATH).is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    again.await.unwrap();
    let lease = store.object(PATH).unwrap();
    assert_eq!(lease["spec"]["holderIdentity"], "one");
    until(
        &mut one,
        |view| matches!(view.leadership, Leadership::Leading { epoch: same, .. } if same == epoch),
    )
    .await;
}
