//! Exports when the certificates of each cluster expire, as the cluster's last reconciliation has seen them.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::sync::Arc;

use kube::ResourceExt as _;
use kube::runtime::reflector::Store;
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::{MetricType, TypedMetric};

use super::clusters::is_exported;
use crate::{build::certificates::stored::CertificateExpiry, unreadable::or_outline, watches::Root};

#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryGauge(Arc<Mutex<KnownExpiries>>);

#[derive(Debug, Default)]
struct KnownExpiries {
    /// Only the clusters in these caches are exported, so that a deleted cluster leaves no series.
    caches: Vec<Store<Root>>,
    by_uid: HashMap<String, Vec<CertificateExpiry>>,
}

impl ExpiryGauge {
    pub(super) fn add(&self, clusters: Store<Root>) {
        self.0.lock().caches.push(clusters);
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = KnownExpiries::default();
    }

    pub(super) fn set(&self, uid: String, expiries: Vec<CertificateExpiry>) {
        let mut known = self.0.lock();
        // Deleted clusters are forgotten whenever the map would grow.
        if !known.by_uid.contains_key(&uid) {
            let existing: HashSet<String> =
                known.caches.iter().flat_map(Store::state).filter_map(|it| it.uid()).collect();
            known.by_uid.retain(|uid, _| existing.contains(uid));
        }
        known.by_uid.insert(uid, expiries);
    }
}

impl TypedMetric for ExpiryGauge {
    const TYPE: MetricType = MetricType::Gauge;
}

impl EncodeMetric for ExpiryGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let known = self.0.lock();
        let clusters: Vec<_> = known.caches.iter().flat_map(Store::state).collect();
        for cluster in clusters.iter().filter_map(|it| or_outline(it)).filter(|it| is_exported(it)) {
            for expiry in cluster.uid().and_then(|uid| known.by_uid.get(&uid)).into_iter().flatten() {
                let labels = [
                    ("certificate", expiry.certificate.to_owned()),
                    ("namespace", cluster.namespace().unwrap_or_default()),
                    ("postgres_cluster", cluster.name_any()),
                ];
                encoder.encode_family(&labels)?.encode_gauge(&expiry.validity.not_after.as_second())?;
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
