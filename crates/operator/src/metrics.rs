//! The metrics of the operator. To keep their cardinality low, only the status of clusters has their names.

mod certificates;
mod clusters;

use std::time::Duration;

use kube::runtime::reflector::Store;
use kubernetes::client::{ApiRequest, RequestObserver};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram};
use telemetry::metrics::MetricsRegistry;

use self::{certificates::ExpiryGauge, clusters::ClusterGauge};
use crate::{build::certificates::stored::StoredCertificates, watches::Root};

#[derive(Clone, Debug)]
pub struct ReconcileMetrics {
    durations: Family<[(&'static str, &'static str); 2], Histogram>,
    reconciliations: Counter,
    failures: Family<Vec<(&'static str, &'static str)>, Counter>,
    leading: Gauge,
    requests: Family<Vec<(&'static str, String)>, Counter>,
    refused: Gauge,
    conditions: ClusterGauge,
    phases: ClusterGauge,
    expiries: ExpiryGauge,
    restore_drills: Family<Vec<(&'static str, &'static str)>, Counter>,
}

impl ReconcileMetrics {
    pub fn new() -> (Self, MetricsRegistry) {
        let mut all = MetricsRegistry::new("operator", env!("CARGO_PKG_VERSION"));
        let metrics = Self {
            reconciliations: all.counter("reconciliations", "reconciliations of clusters that began"),
            failures: all.counter("failures", "reconciliations of clusters that failed, by kind"),
            durations: all.histogram(
                "reconciliation_duration_seconds",
                "how long reconciliations took, by controller and by result: ok or error",
                // The last bucket is the timeout of a hung reconciliation.
                Family::<_, Histogram>::new_with_constructor(|| {
                    Histogram::new([0.001, 0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0])
                }),
            ),
            requests: all.counter("api_requests", "requests to the API server, by verb, resource and status"),
            restore_drills: all
                .counter("restore_drills", "restore drills that have ended, by result: passed or failed"),
            refused: all.gauge("identity_refused", "1 while the API server refuses this replica's identity"),
            conditions: all.gauge(
                "cluster_condition",
                "1 for each condition of a cluster, by namespace, postgres_cluster, type, status and reason",
            ),
            phases: all.gauge(
                "cluster_phase",
                "1 for the phase of a cluster, by namespace, postgres_cluster and phase",
            ),
            expiries: all.gauge(
                "certificate_expiry_timestamp_seconds",
                "when a certificate expires, by namespace, postgres_cluster and certificate",
            ),
            leading: all.gauge("leading", "1 while this replica leads"),
        };
        (metrics, all)
    }

    pub fn export_clusters(&self, cache: &Store<Root>) {
        self.conditions.add(cache.clone(), clusters::conditions);
        self.phases.add(cache.clone(), clusters::phase);
        self.expiries.add(cache.clone());
    }

    pub fn export_certificates(&self, cluster: &api::PostgresCluster, certificates: &StoredCertificates) {
        self.expiries.set(cluster.metadata.uid.clone().unwrap_or_default(), certificates.expiries());
    }

    /// The caches of stopped controllers would export old states, and later each series twice.
    pub fn forget_clusters(&self) {
        self.conditions.clear();
        self.phases.clear();
        self.expiries.clear();
    }

    pub fn count_reconciliation(&self) {
        self.reconciliations.inc();
    }

    pub fn count_failure(&self, code: &'static str) {
        self.failures.get_or_create(&vec![("kind", code)]).inc();
    }

    pub fn observe_duration(&self, controller: &'static str, succeeded: bool, took: Duration) {
        let labels = [("controller", controller), ("result", if succeeded { "ok" } else { "error" })];
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());
    }

    pub fn count_restore_drill(&self, passed: bool) {
        let result = if passed { "passed" } else { "failed" };
        self.restore_drills.get_or_create(&vec![("result", result)]).inc();
    }

    pub fn set_leading(&self, leads: bool) {
        self.leading.set(i64::from(leads));
    }
}

impl RequestObserver for ReconcileMetrics {
    fn request_ended(&self, request: ApiRequest) {
        let status = request.status.map_or_else(|| "none".to_owned(), |status| status.to_string());
        let labels = vec![
            ("verb", request.verb.to_owned()),
            ("resource", request.resource.to_owned()),
            ("status", status),
        ];
        self.requests.get_or_create(&labels).inc();
    }

    fn credentials_refused(&self, refused: bool) {
        self.refused.set(i64::from(refused));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k11_requests_are_counted_by_what_they_asked() {
        let (counted, registry) = ReconcileMetrics::new();
        counted.request_ended(ApiRequest { verb: "patch", resource: "secrets", status: Some(200) });
        let text = registry.text().unwrap();
        let line = r#"matriarch_operator_api_requests_total{verb="patch",resource="secrets",status="200"} 1"#;
        assert!(text.contains(line), "{text}");
    }
}
