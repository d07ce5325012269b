//! Serves `/healthz`, `/readyz` and `/metrics`.
//!
//! An operator pod reports ready even while another operator pod is the active one. If it did not, a rolling
//! update would hang, because the Deployment stops the old pod only once a new pod is ready.

use std::{
    convert::Infallible,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{Router, extract::State, http::StatusCode, http::header, response::IntoResponse, routing::get};

#[derive(Clone)]
pub struct HttpState {
    /// Whether the API server was ever reached.
    pub ready: Arc<AtomicBool>,
    pub metrics: Arc<telemetry::metrics::MetricsRegistry>,
}

/// The maximum number of idle connections. The same limit applies separately to busy connections.
const CONNECTION_LIMIT: usize = 64;

/// Serves until the process ends.
///
/// # Errors
/// The address cannot be bound.
pub async fn serve(address: SocketAddr, state: HttpState) -> std::io::Result<Infallible> {
    let router = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state(state);
    let listener = listener::bind(address)?;
    listener::http::serve(listener, router, CONNECTION_LIMIT).await
}

async fn ready(State(state): State<HttpState>) -> impl IntoResponse {
    if state.ready.load(Ordering::Relaxed) {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "waiting for the API server\n")
    }
}

async fn metrics(State(state): State<HttpState>) -> impl IntoResponse {
    match state.metrics.text() {
        Ok(text) => ([(header::CONTENT_TYPE, telemetry::metrics::CONTENT_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, telemetry::report(&error)).into_response(),
    }
}
