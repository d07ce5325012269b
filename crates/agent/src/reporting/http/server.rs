//! Serves `/readyz`, `/status` and `/metrics` from a [`StatusHandle`].
//!
//! Any pod may connect. But `/status` shows WAL positions and decisions, so it answers only callers inside
//! this pod. `kubectl port-forward` and `kubectl exec` count as such callers.

use std::convert::Infallible;
use std::net::SocketAddr;

use api::names::ports;
use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use tokio::net::TcpListener;

use super::readiness::Readiness;
use super::statistics::StatisticsHandle;
use super::status::StatusHandle;

/// Applies separately to idle and to busy connections. Enough for the kubelet, monitoring and users.
const MAX_CONNECTIONS: usize = 64;

/// Serves until the process ends.
pub async fn serve(listener: TcpListener, status: StatusHandle, statistics: StatisticsHandle) -> Infallible {
    listener::http::serve(listener, router(status, statistics), MAX_CONNECTIONS).await
}

fn router(status: StatusHandle, statistics: StatisticsHandle) -> Router {
    Router::new()
        .route("/readyz", get(readyz))
        .route("/status", get(document))
        .route(
            "/metrics",
            get(|State(status), RawQuery(query)| {
                metrics(status, (query.as_deref() != Some(ports::ONLY_AGENT_METRICS)).then_some(statistics))
            }),
        )
        .with_state(status)
}

async fn readyz(State(status): State<StatusHandle>) -> impl IntoResponse {
    match status.readiness() {
        Readiness::Ready => (StatusCode::OK, "ready\n".to_owned()),
        Readiness::NotReady { why } => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
    }
}

async fn document(
    State(status): State<StatusHandle>,
    ConnectInfo(from): ConnectInfo<SocketAddr>,
) -> Response {
    if from.ip().to_canonical().is_loopback() {
        return Json(status.document()).into_response();
    }
    let (pod, port) = (status.pod().unwrap_or_else(|| "POD".to_owned()), ports::HTTP);
    let why = format!(
        "/status answers only callers in the pod itself: run `kubectl port-forward pod/{pod} {port}`, then open http://localhost:{port}/status\n"
    );
    (StatusCode::FORBIDDEN, why).into_response()
}

async fn metrics(status: StatusHandle, statistics: Option<StatisticsHandle>) -> Response {
    let of_postgres = match statistics {
        Some(statistics) => format!("{}{}", statistics.text().await, status.user_metrics()),
        None => String::new(),
    };
    match status.metrics().text() {
        // The agent's own metrics come last, because they end with the format's end marker.
        Ok(own) => {
            ([(header::CONTENT_TYPE, telemetry::metrics::CONTENT_TYPE)], format!("{of_postgres}{own}"))
                .into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use axum::body::{Body, to_bytes};
    use axum::extract::Request;
    use tower::ServiceExt as _;

    async fn get_from(from: &str, path: &str) -> (StatusCode, String) {
        let from = ConnectInfo::<SocketAddr>(from.parse().unwrap());
        let request = Request::get(path).extension(from).body(Body::empty()).unwrap();
        let empty = tempfile::tempdir().unwrap();
        let statistics =
            StatisticsHandle::spawn(postgres::Layout::new(empty.path()).with_socket(empty.path(), 5432));
        let answer = router(StatusHandle::default(), statistics).oneshot(request).await.unwrap();
        let code = answer.status();
        let body = to_bytes(answer.into_body(), 1 << 20).await.unwrap();
        (code, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn status_is_served_only_inside_the_pod() {
        for from in ["127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert_eq!(get_from(from, "/status").await.0, StatusCode::OK, "{from}");
        }
        for from in ["10.0.0.7:1", "[fd00::7]:1", "[::ffff:10.0.0.7]:1"] {
            let (code, body) = get_from(from, "/status").await;
            assert_eq!(code, StatusCode::FORBIDDEN, "{from}");
            assert!(
                body.contains("kubectl port-forward pod/POD 8008") && !body.contains("decisions"),
                "{body}"
            );
            assert_eq!(get_from(from, "/metrics").await.0, StatusCode::OK);
            assert_eq!(
                get_from(from, "/readyz").await.0,
                StatusCode::SERVICE_UNAVAILABLE,
                "open, and starting"
            );
        }
    }
}
