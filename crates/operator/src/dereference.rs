//! Step 1 of a reconciliation: reads the objects that the later steps need, and changes nothing.
//!
//! EndpointSlices are read *before* pods. Every pod in a slice existed before that slice was written. So a
//! pod that is in a slice but not in the later pod list is really gone, not just too new to be listed (K3).

use std::collections::{BTreeMap, BTreeSet};

use api::{PostgresCluster, PostgresClusterSpec, names};
use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret},
    discovery::v1::EndpointSlice,
};
use kube::ResourceExt as _;
use kubernetes::{
    CallError, Calls,
    endpoint_slices::SliceState,
    nodes::{NodeLookup, VolumeHost},
    record::{RecordRead, RecordStore},
};

pub mod choices;
pub mod chosen_passwords;
pub mod claims;
pub mod facts;
mod import;
pub mod leadership;
pub mod major_upgrade;
pub mod objects;
pub mod obstacle;
pub mod pod_spec;
pub mod pool_facts;
pub mod pool_id;
pub mod pool_objects;
pub mod proxy;
pub mod references;
pub mod replay;
mod restore_source;
pub mod template_memory;
pub mod tokens;
pub mod volume_faults;
pub mod volume_note;

use choices::Choices;
use chosen_passwords::ClusterLogin;
use facts::{ClusterFacts, is_unscheduled};
use objects::{CertificateSecrets, ObservedObjects};
use obstacle::{NOT_STARTED, is_starting};
use pool_id::PoolId;

use crate::ownership::{cluster_selector, member_selector};

#[derive(Clone, Debug)]
pub struct ObservedCluster {
    pub cluster: PostgresCluster,
    pub objects: ObservedObjects,
    pub facts: ClusterFacts,
    /// When the objects were read. All steps use this time.
    pub now: Timestamp,
    pub turn: choices::Turn,
}

impl ObservedCluster {
    pub fn new(cluster: PostgresCluster, objects: ObservedObjects, now: Timestamp) -> Self {
        let facts = ClusterFacts::new(&cluster, &objects, now);
        let mut observed = Self { cluster, objects, facts, now, turn: choices::Turn::default() };
        major_upgrade::observe(&mut observed);
        observed
    }
}

/// Reads the cluster's objects, and discards a stored pod template that cannot be trusted.
///
/// The operator keeps the last working pod template in a ConfigMap, so that it can roll back to it. Suppose
/// that a user who may write ConfigMaps adds a `hostPath` volume to that template. The next rollback would
/// then give the pods access to their nodes. So the template is discarded if it grants any such access that
/// the members do not already have.
///
/// `allow_host_access` is the operator's flag that allows such access in all clusters. It skips this check.
pub async fn dereference(
    calls: &Calls,
    cluster: &PostgresCluster,
    allow_host_access: bool,
) -> Result<ObservedCluster, CallError> {
    let mut objects = Box::pin(read_objects(calls, cluster)).await?;
    if !allow_host_access {
        objects.forget_untrusted_templates();
    }
    Ok(ObservedCluster::new(cluster.clone(), objects, Timestamp::now()))
}

/// Whether the cluster has a StatefulSet or volumes, and thus may have data.
pub async fn has_members(calls: &Calls, cluster: &PostgresCluster) -> Result<bool, CallError> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let (stateful_set, of_cluster) = (names::stateful_set(&name), cluster_selector(&name));
    let (stateful_set, claims) = tokio::try_join!(
        calls.get::<StatefulSet>(&namespace, &stateful_set),
        calls.list::<PersistentVolumeClaim>(&namespace, &of_cluster),
    )?;
    Ok(stateful_set.is_some_and(|set| !pool_objects::is_of_other_cluster(&set, cluster))
        || !claims.is_empty())
}

/// Fails if any required read fails, because no decision may be based on an incomplete set of objects.
pub async fn read_objects(calls: &Calls, cluster: &PostgresCluster) -> Result<ObservedObjects, CallError> {
    let (resource, spec) = (cluster, &cluster.spec);
    let (namespace, cluster) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let (namespace, cluster) = (namespace.as_str(), cluster.as_str());
    let of_cluster = cluster_selector(cluster);
    let slices: Vec<EndpointSlice> = calls.list(namespace, &of_cluster).await?;
    let slices = slices.into_iter().map(|slice| (slice.name_any(), SliceState::of(slice))).collect();
    let (proxy, proxy_secrets) = Box::pin(proxy::read(calls, resource, &slices)).await?.unzip();
    let record = RecordStore::new(calls.clone(), namespace, names::lease(cluster)).read().await;
    let members = member_selector(cluster);
    let secret = |name: String| async move { calls.get::<Secret>(namespace, &name).await };
    let stateful_set = names::stateful_set(cluster);
    let templates = names::last_good_template(cluster);
    let (pods, claims, stateful_set, templates) = tokio::try_join!(
        calls.list::<Pod>(namespace, &members),
        calls.list::<PersistentVolumeClaim>(namespace, &of_cluster),
        calls.get::<StatefulSet>(namespace, &stateful_set),
        calls.get::<ConfigMap>(namespace, &templates),
    )?;
    let pods: Vec<Pod> = pods
        .into_iter()
        .filter(|pod| pod.metadata.name.as_deref().is_some_and(|pod| PoolId::of_pod(cluster, pod).is_some()))
        .collect();
    let last_good = template_memory::all_last_good(templates.as_ref());
    let (pools, references, named_secrets, account_created, nodes) = tokio::try_join!(
        Box::pin(pool_objects::read(calls, resource, stateful_set.as_ref(), &claims)),
        Box::pin(references::read(calls, namespace, spec.pod_template.as_ref(), &last_good)),
        Box::pin(read_named_secrets(calls, namespace, cluster, spec)),
        Box::pin(tokens::read_account_creation(calls, namespace, cluster)),
        Box::pin(async { Ok::<_, CallError>(read_nodes(calls, &pods).await) }),
    )?;
    let stateful_set = stateful_set.filter(|set| !pool_objects::is_of_other_cluster(set, resource));
    let settings = if needs_settings(resource, templates.as_ref()) || may_be_site(&record) {
        calls.get::<ConfigMap>(namespace, &names::settings(cluster)).await?
    } else {
        None
    };
    let (authority, server, peer, client, superuser, app) = tokio::try_join!(
        secret(names::ca_secret(cluster)),
        secret(names::server_secret(cluster)),
        secret(names::peer_secret(cluster)),
        secret(names::client_secret(cluster)),
        secret(names::superuser_secret(cluster)),
        secret(names::app_secret(cluster)),
    )?;
    let hosts = read_hosts(calls, &pods, &claims).await;
    let stateful_sets: Vec<_> = stateful_set.iter().chain(pools.stateful_sets.values()).collect();
    let warnings = read_warnings(calls, namespace, &pods, &stateful_sets).await;
    let has_data = matches!(&record, RecordRead::Known(it) if it.record().phase.has_data());
    let restore_source = match &spec.bootstrap.restore {
        Some(restore) if !has_data => Box::pin(restore_source::read(calls, namespace, restore)).await?,
        _ => None,
    };
    let restore_backup = match &spec.bootstrap.restore {
        Some(restore) if !has_data => {
            Box::pin(restore_source::read_backup(calls, namespace, restore)).await?
        }
        _ => None,
    };
    Ok(ObservedObjects {
        named_secrets,
        restore_source,
        restore_backup,
        nodes,
        hosts,
        warnings,
        references,
        account_created,
        record,
        stateful_set,
        pools,
        pods,
        claims,
        certificates: CertificateSecrets {
            authority,
            server,
            peer,
            client,
            proxy: proxy_secrets.unwrap_or_default(),
        },
        superuser,
        app,
        templates,
        settings,
        slices,
        proxy,
    })
}

/// Whether a decision depends on the settings that the members have now. They stand in for missing `Choices`,
/// show how far a stop has got and which mode and libraries are in force, and remember zones and how
/// far shadows replay.
pub fn needs_settings(cluster: &PostgresCluster, templates: Option<&ConfigMap>) -> bool {
    templates.and_then(Choices::from_config_map).is_none()
        || cluster.spec.instances == 0
        || cluster.spec.durability.mode == api::DurabilityMode::Async
        || cluster.spec.durability.across_zones
        || !cluster.spec.postgres.extension_images.is_empty()
        || cluster.spec.pools.iter().any(|pool| pool.role == api::PoolRole::Delayed)
}

/// The settings of a site hold the request that its members work on, and a `site` that has left the spec.
pub fn may_be_site(record: &RecordRead) -> bool {
    !matches!(record, RecordRead::Known(snapshot) if snapshot.record().site.is_none())
}

async fn read_named_secrets(
    calls: &Calls,
    namespace: &str,
    cluster: &str,
    spec: &PostgresClusterSpec,
) -> Result<BTreeMap<String, Secret>, CallError> {
    let mut wanted = Vec::new();
    if let Some(tls) = &spec.tls {
        wanted.extend(tls.ca_secret.iter().chain([&tls.secret]).map(|secret| secret.name.clone()));
    }
    wanted.extend(ClusterLogin::ALL.iter().filter_map(|login| login.source(spec)).map(|it| it.name.clone()));
    wanted.extend(spec.backup.as_ref().and_then(api::Backup::own_volume).map(|_| names::repository(cluster)));
    let without_key = spec.backup.as_ref().and_then(api::Backup::store_without_key);
    wanted.extend(without_key.map(|_| names::backup_key_secret(cluster)));
    let mut found = BTreeMap::new();
    for name in wanted {
        found.extend(calls.get(namespace, &name).await?.map(|secret| (name, secret)));
    }
    Ok(found)
}

/// For each unscheduled pod whose volume can be used on only one node, looks up that node. Scheduled pods are
/// skipped, so a healthy cluster causes no requests here.
async fn read_hosts(
    calls: &Calls,
    pods: &[Pod],
    claims: &[PersistentVolumeClaim],
) -> BTreeMap<String, (VolumeHost, NodeLookup)> {
    let mut hosts = BTreeMap::new();
    for pod in pods.iter().filter(|pod| is_unscheduled(pod)) {
        let wanted = pod.metadata.name.as_deref().map(names::data_claim);
        let claim = claims.iter().find(|claim| claim.metadata.name == wanted);
        let volume = claim.and_then(|claim| claim.spec.as_ref()?.volume_name.as_deref());
        if let (Some(volume), Some(claim)) = (volume, wanted)
            && let Some(host) = calls.get_volume_host(volume).await
        {
            let node = calls.get_node_by_host(&host).await;
            hosts.insert(claim, (host, node));
        }
    }
    hosts
}

async fn read_nodes(calls: &Calls, pods: &[Pod]) -> BTreeMap<String, NodeLookup> {
    let of_pods = pods.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone());
    let wanted: BTreeSet<String> = of_pods.collect();
    let read = |name: String| async move {
        let node = calls.get_node(&name).await;
        (name, node)
    };
    let reads: Vec<_> = wanted.into_iter().map(read).collect();
    join_all(reads).await.into_iter().collect()
}

/// A `FailedCreate` warning older than this counts as resolved. The limit must be well above five minutes,
/// because Kubernetes repeats the warning only every five minutes when the failure persists.
const MAX_FAILED_CREATE_AGE: SignedDuration = SignedDuration::from_mins(10);

/// Reads the warning Events that say why pods are not created or do not start. Makes no requests if all pods
/// are running.
async fn read_warnings(
    calls: &Calls,
    namespace: &str,
    pods: &[Pod],
    stateful_sets: &[&StatefulSet],
) -> BTreeMap<String, String> {
    let mut warnings = BTreeMap::new();
    for pod in pods.iter().filter(|pod| is_starting(pod)) {
        let newest = read_warnings_about(calls, namespace, pod.uid(), &NOT_STARTED).await.into_iter().next();
        warnings.extend(newest.map(|(_, text)| (pod.name_any(), text)));
    }
    for stateful_set in stateful_sets {
        let missing = missing_pods(stateful_set, pods);
        if missing.is_empty() {
            continue;
        }
        let now = Timestamp::now();
        let uid = stateful_set.uid();
        let mut refused = read_warnings_about(calls, namespace, uid, &["FailedCreate"]).await;
        refused.retain(|(at, _)| now.duration_since(*at) < MAX_FAILED_CREATE_AGE);
        for pod in missing {
            let why = refused.iter().find_map(|(_, text)| creation_failure(text, &pod));
            warnings.extend(why.map(|why| (pod, why)));
        }
    }
    warnings
}

async fn read_warnings_about(
    calls: &Calls,
    namespace: &str,
    uid: Option<String>,
    reasons: &[&str],
) -> Vec<(Timestamp, String)> {
    let warnings = calls.warnings_about(namespace, &uid.unwrap_or_default(), reasons).await;
    // The operator may lack the right to read Events, if its Role is custom or comes from an older chart.
    warnings.unwrap_or_else(|error| {
        tracing::debug!(namespace, error = error.message(), "cannot read warning Events");
        Vec::new()
    })
}

fn missing_pods(stateful_set: &StatefulSet, pods: &[Pod]) -> Vec<String> {
    let replicas = stateful_set.spec.replicas.unwrap_or_default();
    let wanted = (0..u32::try_from(replicas).unwrap_or_default())
        .map(|ordinal| names::pod(&stateful_set.name_any(), ordinal));
    wanted.filter(|name| !pods.iter().any(|pod| pod.name_any() == *name)).collect()
}

/// Extracts the error from a warning of the StatefulSet controller, if the warning is about `pod` or its
/// claim. Ignores the error "already exists", which only means that the previous pod is still stopping.
fn creation_failure(warning: &str, pod: &str) -> Option<String> {
    let (what, error) = warning.split_once(" failed error: ")?;
    let is_about = what.contains(&format!("Pod {pod} in StatefulSet")) && !error.contains("already exists");
    is_about.then(|| error.to_owned())
}
