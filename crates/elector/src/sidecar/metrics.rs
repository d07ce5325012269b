//! The sidecar's Prometheus metrics, whose names start with `matriarch_elector_`.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use kubernetes::client::{ApiRequest, RequestObserver};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
};
use telemetry::metrics::MetricsRegistry;

use super::election_status::ElectionStatus;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ElectorRequestLabels {
    verb: &'static str,
    resource: &'static str,
    status: u32,
}

/// The sidecar's counters and gauges. Clones share them.
#[derive(Debug, Clone)]
pub struct ElectorMetrics {
    registry: Arc<MetricsRegistry>,
    leader: Gauge,
    epoch: Gauge,
    stale: Gauge,
    age: Gauge<f64, AtomicU64>,
    candidates: Gauge,
    refused: Gauge,
    changes: Counter<u64, AtomicU64>,
    requests: Family<ElectorRequestLabels, Counter>,
    last_epoch: Arc<AtomicU64>,
}

impl Default for ElectorMetrics {
    fn default() -> Self {
        let mut metrics = MetricsRegistry::new("elector", env!("CARGO_PKG_VERSION"));
        Self {
            leader: metrics.gauge("is_leader", "1 while this candidate may act"),
            epoch: metrics.gauge("epoch", "the epoch that was seen last"),
            stale: metrics.gauge("view_stale", "1 while nothing newer than the TTL is known"),
            candidates: metrics.gauge("candidates", "candidates that stand for election"),
            refused: metrics.gauge("identity_refused", "1 while the API server refuses this pod's identity"),
            age: metrics.gauge("view_age_seconds", "time since the view was surely current"),
            changes: metrics.counter("leader_changes", "epochs that were seen"),
            requests: metrics
                .counter("api_requests", "requests to the API server, by verb, resource and status"),
            registry: Arc::new(metrics),
            last_epoch: Arc::default(),
        }
    }
}

impl ElectorMetrics {
    /// Renders `/metrics` for the current status.
    ///
    /// # Errors
    /// If the metrics cannot be encoded.
    #[allow(clippy::cast_precision_loss, reason = "only shown")]
    pub fn text(&self, status: &ElectionStatus) -> Result<String, std::fmt::Error> {
        self.leader.set(i64::from(status.is_leader));
        self.stale.set(i64::from(status.stale));
        self.epoch.set(status.epoch.and_then(|epoch| i64::try_from(epoch).ok()).unwrap_or(0));
        self.candidates.set(i64::try_from(status.candidates.len()).unwrap_or(i64::MAX));
        self.age.set(status.age.map_or(f64::INFINITY, |age| age as f64 / 1000.0));
        self.registry.text()
    }

    /// Counts a change of leader if `epoch` differs from the last one seen.
    pub fn count_epoch(&self, epoch: Option<u64>) {
        if let Some(epoch) = epoch
            && self.last_epoch.swap(epoch, Ordering::Relaxed) != epoch
        {
            self.changes.inc();
        }
    }
}

impl RequestObserver for ElectorMetrics {
    fn request_ended(&self, request: ApiRequest) {
        let status = request.status.map_or(0, u32::from);
        let request = ElectorRequestLabels { verb: request.verb, resource: request.resource, status };
        self.requests.get_or_create(&request).inc();
    }

    fn credentials_refused(&self, refused: bool) {
        self.refused.set(i64::from(refused));
    }
}
