//! The sidecar's HTTP interface. `/status` returns the full status of the election, and `/wait` and `/events`
//! report changes. Any unknown path returns the leader's name.
//!
//! Responses come from a local snapshot of the election, without a request to the API server. They never name
//! a leader whose term is over. If the snapshot is older than the election's TTL, the HTTP status is 503.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{ConnectInfo, Query, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{
        IntoResponse, Response, Sse,
        sse::{Event, KeepAlive},
    },
    routing::{get, post},
};
use futures::Stream;
use kubernetes::{
    clock::boottime,
    leader_election::{ElectionView, LeaseRelease},
};
use serde::Deserialize;
use serde_json::json;
use tokio::{net::TcpListener, sync::watch, time::Instant};

use super::{
    election_status::{ElectionStatus, describe_problem, status_of},
    metrics::ElectorMetrics,
};
use crate::elector::{ElectorHandle, StepDownError};

const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const MAX_WAIT: Duration = Duration::from_secs(300);

/// The server keeps at most this many connections with a request in progress, and as many idle ones. A client
/// that waits on `/wait` or `/events` has a request in progress.
const MAX_CONNECTIONS: usize = 512;

/// Reports the status of the election.
#[derive(Debug, Clone)]
pub struct StatusReporter(Arc<ReporterState>);

#[derive(Debug)]
struct ReporterState {
    handle: ElectorHandle,
    view: watch::Receiver<ElectionView>,
    me: String,
    ttl: Duration,
    metrics: ElectorMetrics,
    remote_step_down: bool,
}

impl StatusReporter {
    /// Creates a reporter for the candidate named `me`.
    pub fn new(
        handle: ElectorHandle,
        me: String,
        ttl: Duration,
        metrics: ElectorMetrics,
        remote_step_down: bool,
    ) -> Self {
        let view = handle.view();
        Self(Arc::new(ReporterState { handle, view, me, ttl, metrics, remote_step_down }))
    }

    /// The current status.
    pub fn status(&self) -> ElectionStatus {
        status_of(&self.0.view.borrow(), &self.0.me, self.0.ttl, boottime())
    }

    /// Returns the next status whose [`ElectionStatus::leader_state`] differs from that of `before`.
    pub async fn wait_for_change(&self, before: &ElectionStatus) -> ElectionStatus {
        let mut view = self.0.view.clone();
        view.mark_changed();
        loop {
            let now = self.status();
            if now.leader_state() != before.leader_state() {
                return now;
            }
            // A term can expire without any change to `view`, so also wake up when the term expires.
            let over = now.expires_in.map_or(self.0.ttl, Duration::from_millis) + Duration::from_millis(1);
            tokio::select! {
                changed = view.changed() => if changed.is_err() { tokio::time::sleep(over).await },
                () = tokio::time::sleep(over) => {}
            }
        }
    }
}

/// Serves until the process ends.
pub async fn serve(listener: TcpListener, reporter: StatusReporter) -> Infallible {
    listener::http::serve(listener, router(reporter), MAX_CONNECTIONS).await
}

fn router(reporter: StatusReporter) -> Router {
    Router::new()
        .route("/status", get(status))
        .route("/livez", get(livez))
        .route("/healthz", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/wait", get(wait))
        .route("/events", get(events))
        .route("/step-down", post(step_down))
        .fallback(leader_name)
        .with_state(reporter)
}

/// Repeats the status in response headers, which shell scripts can read without a JSON parser.
fn headers(status: &ElectionStatus) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let number = |number: Option<u64>| number.map_or_else(String::new, |number| number.to_string());
    let values = [
        ("x-leader", status.name.clone()),
        ("x-self", status.me.clone()),
        ("x-is-leader", status.is_leader.to_string()),
        ("x-epoch", number(status.epoch)),
        ("x-age-ms", number(status.age)),
        ("x-expires-in-ms", number(status.expires_in)),
    ];
    for (name, value) in values {
        // Use `from_bytes`, because a candidate's name can be non-ASCII, which `from_str`'s docs forbid.
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    }
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers
}

fn status_code(status: &ElectionStatus) -> StatusCode {
    if status.stale { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK }
}

/// Answers `{"name": …}` at any unknown path, like Kubernetes' old `leader-elector` sidecar.
async fn leader_name(State(reporter): State<StatusReporter>, method: Method) -> Response {
    if method != Method::GET && method != Method::HEAD {
        return StatusCode::METHOD_NOT_ALLOWED.into_response();
    }
    let status = reporter.status();
    (status_code(&status), headers(&status), Json(json!({"name": status.name}))).into_response()
}

async fn status(State(reporter): State<StatusReporter>) -> Response {
    status_response(&reporter.status())
}

fn status_response(status: &ElectionStatus) -> Response {
    (status_code(status), headers(status), Json(status)).into_response()
}

/// Fails only if the election has ended. An unreachable API server is no reason to restart the container.
async fn livez(State(reporter): State<StatusReporter>) -> Response {
    if reporter.0.view.has_changed().is_err() {
        return (StatusCode::INTERNAL_SERVER_ERROR, "the election has ended\n").into_response();
    }
    "ok\n".into_response()
}

async fn readyz(State(reporter): State<StatusReporter>) -> Response {
    let status = reporter.status();
    let problem = reporter.0.view.borrow().problem.as_ref().map(describe_problem);
    match (status.stale, problem) {
        (false, _) => "ok\n".into_response(),
        (true, Some(problem)) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n").into_response(),
        (true, None) => {
            (StatusCode::SERVICE_UNAVAILABLE, "nothing is known that is newer than the TTL\n").into_response()
        }
    }
}

async fn metrics(State(reporter): State<StatusReporter>) -> Response {
    match reporter.0.metrics.text(&reporter.status()) {
        Ok(text) => ([(header::CONTENT_TYPE, telemetry::metrics::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, telemetry::report(&error)).into_response(),
    }
}

#[derive(Debug, Deserialize)]
struct WaitQuery {
    epoch: Option<u64>,
    /// The timeout in seconds.
    timeout: Option<u64>,
}

/// Answers when the leader changes or the timeout passes. Answers at once if the request has an `epoch`
/// parameter that differs from the current epoch.
async fn wait(State(reporter): State<StatusReporter>, Query(query): Query<WaitQuery>) -> Response {
    let before = reporter.status();
    if query.epoch.is_some() && query.epoch != before.epoch {
        return status_response(&before);
    }
    let timeout = query.timeout.map_or(DEFAULT_WAIT, Duration::from_secs).min(MAX_WAIT);
    match tokio::time::timeout(timeout, reporter.wait_for_change(&before)).await {
        Ok(status) => status_response(&status),
        Err(_) => status_response(&reporter.status()),
    }
}

/// Streams the status as server-sent events: one at once, and one whenever the leader or the epoch changes.
async fn events(State(reporter): State<StatusReporter>) -> impl IntoResponse {
    Sse::new(leader_events(reporter)).keep_alive(KeepAlive::default())
}

fn leader_events(reporter: StatusReporter) -> impl Stream<Item = Result<Event, Infallible>> {
    futures::stream::unfold((reporter, None::<ElectionStatus>), async |(reporter, before)| {
        let status = match &before {
            None => reporter.status(),
            Some(before) => reporter.wait_for_change(before).await,
        };
        // Serialization cannot fail, because the status holds only plain data.
        let data = serde_json::to_string(&status).unwrap_or_default();
        Some((Ok(Event::default().event("leader").data(data)), (reporter, Some(status))))
    })
}

#[derive(Debug, Deserialize)]
struct StepDownQuery {
    /// The name of the next leader.
    to: Option<String>,
}

async fn step_down(
    State(reporter): State<StatusReporter>,
    ConnectInfo(from): ConnectInfo<SocketAddr>,
    Query(query): Query<StepDownQuery>,
) -> Response {
    if !from.ip().to_canonical().is_loopback() && !reporter.0.remote_step_down {
        let why = "only the pod itself may request a step-down (--allow-remote-step-down)\n";
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    let started = Instant::now();
    match reporter.0.handle.step_down_and_confirm(query.to.as_deref()).await {
        Ok(LeaseRelease::Unconfirmed) => {
            let why = "this candidate has ended its term, but could not release the Lease; the error is in its log. \
                       The candidate keeps trying, and may lead again if the release has failed for one TTL\n";
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
        Ok(LeaseRelease::Confirmed) => {
            tracing::info!(%from, to = query.to, took = ?started.elapsed(), "stepped down on request");
            (StatusCode::OK, "released\n").into_response()
        }
        Err(error @ StepDownError::NotInOffice(_)) => {
            (StatusCode::CONFLICT, format!("{error}; the leader is {:?}\n", reporter.status().name))
                .into_response()
        }
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")).into_response(),
    }
}
