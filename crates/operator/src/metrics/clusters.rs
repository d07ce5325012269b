//! Exports the status of each cluster from the controllers' caches, so that a deleted cluster leaves no series.

use std::fmt;
use std::sync::Arc;

use api::PostgresCluster;
use kube::ResourceExt as _;
use kube::runtime::reflector::Store;
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::{MetricType, TypedMetric};

use crate::{unreadable::or_outline, watches::Root};

/// The labels of a cluster's series, beside its namespace and name.
pub(super) type Describe = fn(&PostgresCluster) -> Vec<Vec<(&'static str, String)>>;

type Source = (Store<Root>, Describe);

/// A gauge that is 1 for each state that a cluster is in.
#[derive(Clone, Debug, Default)]
pub(super) struct ClusterGauge(Arc<Mutex<Vec<Source>>>);

impl ClusterGauge {
    pub(super) fn add(&self, clusters: Store<Root>, describe: Describe) {
        self.0.lock().push((clusters, describe));
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

pub(super) fn conditions(cluster: &PostgresCluster) -> Vec<Vec<(&'static str, String)>> {
    let conditions = cluster.status.iter().flat_map(|status| &status.operator.conditions);
    conditions
        .map(|it| {
            vec![("type", it.type_.clone()), ("status", it.status.clone()), ("reason", it.reason.clone())]
        })
        .collect()
}

pub(super) fn phase(cluster: &PostgresCluster) -> Vec<Vec<(&'static str, String)>> {
    cluster
        .status
        .iter()
        .filter_map(|status| Some(vec![("phase", format!("{:?}", status.operator.phase?))]))
        .collect()
}

/// The temporary cluster of a restore drill is left out, because its original reports on the drill.
pub(super) fn is_exported(cluster: &PostgresCluster) -> bool {
    let is_cluster = |kind: &str| kind == <PostgresCluster as kube::Resource>::kind(&());
    !cluster.owner_references().iter().any(|owner| is_cluster(&owner.kind))
}

impl TypedMetric for ClusterGauge {
    const TYPE: MetricType = MetricType::Gauge;
}

impl EncodeMetric for ClusterGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (store, describe) in &*self.0.lock() {
            let clusters = store.state();
            for cluster in clusters.iter().filter_map(|it| or_outline(it)).filter(|it| is_exported(it)) {
                // Members can write to the status, and the encoder escapes nothing.
                let is_word =
                    |(_, value): &(&str, String)| value.chars().all(|it| it.is_ascii_alphanumeric());
                for mut labels in describe(&cluster).into_iter().filter(|labels| labels.iter().all(is_word)) {
                    labels.push(("namespace", cluster.namespace().unwrap_or_default()));
                    labels.push(("postgres_cluster", cluster.name_any()));
                    encoder.encode_family(&labels)?.encode_gauge(&1_i64)?;
                }
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use kube::runtime::{reflector, watcher::Event};
    use serde_json::json;

    use super::*;
    use crate::metrics::ReconcileMetrics;

    #[test]
    fn the_series_of_a_cluster_come_and_go_with_it() {
        let condition = |type_: &str| json!({"type": type_, "status": "False", "reason": "NoMaster", "message": "", "lastTransitionTime": "2026-12-24T15:30:00Z"});
        let cluster: Root = serde_json::from_value(json!({
            "metadata": {"name": "pg", "namespace": "shop"},
            "spec": {"storage": {"size": "1Gi"}},
            "status": {"phase": "NoMaster", "conditions": [condition("Ready"), condition("\"} forged")]},
        }))
        .unwrap();
        let ((metrics, registry), (store, mut writer)) = (ReconcileMetrics::new(), reflector::store());
        metrics.export_clusters(&store);
        writer.apply_watcher_event(&Event::Apply(cluster.clone()));
        let text = registry.text().unwrap();
        let series = r#"_cluster_condition{type="Ready",status="False",reason="NoMaster",namespace="shop",postgres_cluster="pg"} 1"#;
        assert!(
            text.contains(series) && text.contains(r#"{phase="NoMaster","#) && !text.contains("forged"),
            "{text}"
        );
        metrics.forget_clusters();
        assert!(!registry.text().unwrap().contains("shop"));
        metrics.export_clusters(&store);
        writer.apply_watcher_event(&Event::Delete(cluster));
        assert!(!registry.text().unwrap().contains("shop"));
    }
}
