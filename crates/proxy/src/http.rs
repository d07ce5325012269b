//! Serves `/livez`, `/readyz` and `/metrics` on the sessions' thread, so that they hang if the sessions do.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::routing::get;
use telemetry::metrics::{CONTENT_TYPE, MetricsRegistry};
use tokio::net::TcpListener;

use crate::metrics::Metrics;

const MAX_CONNECTIONS: usize = 32;

pub(crate) async fn serve(listener: TcpListener, registry: MetricsRegistry, metrics: Metrics) -> Infallible {
    let registry = Arc::new(registry);
    let text = move || {
        let text = registry.text().map_err(|_| StatusCode::INTERNAL_SERVER_ERROR);
        ready(text.map(|text| ([(header::CONTENT_TYPE, CONTENT_TYPE)], text)))
    };
    let router = Router::new()
        .route("/livez", get(|| ready("ok\n")))
        .route("/readyz", get(move || ready(readiness(&metrics))))
        .route("/metrics", get(text));
    listener::http::serve(listener, router, MAX_CONNECTIONS).await
}

fn readiness(metrics: &Metrics) -> (StatusCode, &'static str) {
    if metrics.terminating.get() > 0 {
        (StatusCode::SERVICE_UNAVAILABLE, "the proxy is terminating\n")
    } else if metrics.members_heard.get() == 0 {
        (StatusCode::SERVICE_UNAVAILABLE, "the proxy hears no member; its log says why\n")
    } else {
        (StatusCode::OK, "ok\n")
    }
}
