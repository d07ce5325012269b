//! Fixtures: clusters from YAML, and their objects as an API server would return them.

use std::collections::{BTreeMap, BTreeSet};

use api::{MemberSettings, PostgresCluster};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec, Secret};
use kubernetes::record::RecordRead;
use operator::{
    build::{config_map, plan::actions::MemberInstructions, pod, secrets, stateful_set},
    config::Defaults,
    dereference::{
        ObservedCluster,
        chosen_passwords::ClusterLogin,
        objects::{CertificateSecrets, ObservedObjects},
        pool_objects::PoolObjects,
        references::ObservedReferences,
        template_memory::TemplateMemory,
    },
    validate::{choices::EarlierChoices, cluster::ValidatedCluster, refusal::SpecRefusal, validate_spec},
};
use serde_json::{Value, json};

/// The smallest valid manifest, plus the metadata that an API server adds.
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

pub(crate) fn validated(cluster: &PostgresCluster) -> Result<ValidatedCluster, SpecRefusal> {
    validate_spec(cluster, None, &defaults(), &EarlierChoices::default())
}

pub(crate) fn accepted(spec: &str) -> ValidatedCluster {
    validated(&with_spec(spec)).unwrap()
}

pub(crate) fn default_template(cluster: &ValidatedCluster) -> PodTemplateSpec {
    pod::template(cluster, &cluster.default_pool())
}

pub(crate) fn default_hash(cluster: &ValidatedCluster) -> String {
    pod::inputs_hash(cluster, &cluster.default_pool())
}

pub(crate) fn pod_names(count: u32) -> BTreeSet<String> {
    (0..count).map(|ordinal| api::names::pod("pg", ordinal)).collect()
}

/// A running pod with the template hash `h`, created on 2026-01-01 at 00:00.
pub(crate) fn member_pod(ordinal: u8, ready: bool) -> Pod {
    let ready = if ready { "True" } else { "False" };
    parse(json!({
        "metadata": {"name": format!("pg-{ordinal}"), "uid": format!("uid-{ordinal}"),
            "creationTimestamp": "2026-01-01T00:00:00Z", "annotations": {"matriarch.dev/template-hash": "h"}},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
    }))
}

pub(crate) fn parse<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// The members' settings when the operator has no instructions for them.
pub(crate) fn plain_settings(cluster: &ValidatedCluster) -> MemberSettings {
    config_map::member_settings(cluster, &MemberInstructions::default(), &[])
}

/// The StatefulSet and the template ConfigMap of a cluster after a complete roll-out. The ConfigMap stores
/// the current pod template as the one to roll back to.
pub(crate) fn rolled_out(cluster: &ValidatedCluster) -> ObservedObjects {
    let template = default_template(cluster);
    let memory = TemplateMemory { last_good: Some(template.clone()), given_up: None };
    ObservedObjects {
        stateful_set: Some(stateful_set::build(cluster, &cluster.default_pool(), 3, template)),
        templates: Some(config_map::templates(cluster, memory.to_data())),
        ..nothing()
    }
}

pub(crate) fn observed_at(
    now: Timestamp,
    cluster: &PostgresCluster,
    objects: &ObservedObjects,
) -> ObservedCluster {
    ObservedCluster::new(cluster.clone(), objects.clone(), now)
}

pub(crate) fn nothing() -> ObservedObjects {
    ObservedObjects {
        record: RecordRead::Missing,
        stateful_set: None,
        pools: PoolObjects::default(),
        pods: Vec::new(),
        claims: Vec::new(),
        certificates: CertificateSecrets::default(),
        superuser: None,
        app: None,
        templates: None,
        settings: None,
        named_secrets: BTreeMap::new(),
        restore_source: None,
        restore_backup: None,
        nodes: BTreeMap::new(),
        hosts: BTreeMap::new(),
        warnings: BTreeMap::new(),
        references: ObservedReferences::default(),
        account_created: Some(Timestamp::UNIX_EPOCH),
        slices: BTreeMap::new(),
        proxy: None,
    }
}

/// The password that a cluster without a chosen one gets if this is its Secret for `login`.
pub(crate) fn wanted_password(there: &Secret, login: ClusterLogin) -> String {
    let of = |wanted| (login == wanted).then(|| there.clone());
    let objects =
        ObservedObjects { app: of(ClusterLogin::App), superuser: of(ClusterLogin::Superuser), ..nothing() };
    secrets::wanted_password(&observed_at(Timestamp::UNIX_EPOCH, &with_spec(""), &objects), login).unwrap()
}

pub(crate) fn lease(record: &Value) -> Value {
    json!({
        "metadata": {"name": "pg", "uid": "lease", "resourceVersion": "1",
            "annotations": {"matriarch.dev/record": record.to_string()}},
        "spec": {"holderIdentity": record["leader"]["name"], "leaseTransitions": record["epoch"]},
    })
}

pub(crate) fn record(content: &Value) -> RecordRead {
    RecordRead::of(parse(lease(content)))
}

/// The JSON of a record in which `pg-0` leads in this epoch.
pub(crate) fn led_by_pg_0(epoch: u64, electorates: &Value) -> Value {
    json!({
        "phase": "running", "clusterUid": "the-first", "systemIdentifier": 7_345_000_000_000_000_001_u64,
        "epoch": epoch, "timeline": 3, "history": [], "historyCount": 3, "electorates": electorates,
        "leader": {"name": "pg-0", "podUid": "uid-0", "boot": "00000000000000aa",
            "incarnation": "0000000000000000", "node": "node1"},
    })
}

/// The record of a cluster that has never had data.
pub(crate) fn uninitialised_record() -> RecordRead {
    record(&json!({"phase": "uninitialised", "clusterUid": "the-first", "epoch": 0, "timeline": 0,
        "history": [], "historyCount": 0, "electorates": []}))
}
