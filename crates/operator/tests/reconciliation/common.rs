//! A cluster from YAML and what is there of it, as an API server would hand them out.

use std::collections::BTreeMap;

use api::PostgresCluster;
use jiff::Timestamp;
use kubernetes::record::RecordRead;
use operator::{
    config::Defaults,
    dereference::{
        ObservedCluster,
        objects::{CertificateSecrets, ObservedObjects},
    },
    validate::{choices::EarlierChoices, cluster::ValidatedCluster, refusal::Refusal, validate_spec},
};
use serde_json::{Value, json};

/// The smallest manifest, with what an API server adds.
pub(crate) const MINIMAL: &str = "
apiVersion: matriarch.dev/v1alpha1
kind: PostgresCluster
metadata: {name: pg, namespace: shop, uid: 11111111-2222-3333-4444-555555555555, generation: 1}
spec:
  storage: {size: 10Gi}
";

pub(crate) fn cluster(yaml: &str) -> PostgresCluster {
    serde_yaml::from_str(yaml).expect("a cluster")
}

pub(crate) fn with_spec(spec: &str) -> PostgresCluster {
    cluster(&format!("{MINIMAL}{spec}"))
}

pub(crate) fn defaults() -> Defaults {
    Defaults {
        images: [(17, "registry.test/postgres:17".to_owned()), (18, "registry.test/postgres:18".to_owned())]
            .into(),
        major: 17,
        agent_image: "registry.test/matriarch:1".to_owned(),
        allow_host_access: false,
        platform: operator::config::Platform::default(),
    }
}

pub(crate) fn validated(cluster: &PostgresCluster) -> Result<ValidatedCluster, Refusal> {
    validate_spec(cluster, None, &defaults(), &EarlierChoices::default())
}

/// A cluster with these objects, as the first step of a reconciliation returns it.
pub(crate) fn observed_at(
    now: Timestamp,
    cluster: &PostgresCluster,
    objects: &ObservedObjects,
) -> ObservedCluster {
    ObservedCluster::new(cluster.clone(), objects.clone(), now)
}

/// Nothing is there.
pub(crate) fn nothing() -> ObservedObjects {
    ObservedObjects {
        record: RecordRead::Missing,
        stateful_set: None,
        pods: Vec::new(),
        claims: Vec::new(),
        certificates: CertificateSecrets::default(),
        superuser: None,
        app: None,
        templates: None,
        settings: None,
        named_secrets: BTreeMap::new(),
        restore_source: None,
        nodes: BTreeMap::new(),
        hosts: BTreeMap::new(),
        warnings: BTreeMap::new(),
        references: String::new(),
        slices: Vec::new(),
        slice_names: Vec::new(),
    }
}

/// A record of this content, as it is read.
pub(crate) fn record(content: &Value) -> RecordRead {
    let holder = content["leader"]["name"].as_str();
    let lease = json!({
        "metadata": {"name": "pg", "uid": "lease", "resourceVersion": "1",
            "annotations": {"matriarch.dev/record": content.to_string()}},
        "spec": {"holderIdentity": holder, "leaseTransitions": content["epoch"]},
    });
    RecordRead::of(serde_json::from_value(lease).expect("a lease"))
}
