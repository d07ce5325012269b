//! Builds the pod template of a cluster's members.
//!
//! - The pod runs a stock PostgreSQL image, so an init container installs the agent.
//! - The pod meets the Pod Security Standard `restricted`. Its root file system is read-only, so everything
//!   that PostgreSQL writes is on a volume (K9).
//! - `/etc/passwd` is generated, because initdb and libpq fail for a user without an entry (P26).
//! - Only PostgreSQL's container gets the service account token.
//! - The supervisor answers the liveness probe, and the agent answers the readiness probe. There is no
//!   startup probe (K7).

use std::collections::BTreeMap;

use api::{
    PoolRole,
    member_pod::avoid_nodes_of,
    names::{self, CONTAINER, DATA_CLAIM, INSTALL_CONTAINER, labels, paths, ports},
};
use k8s_openapi::{
    DeepMerge as _,
    api::core::v1::{
        Capabilities, Container, ContainerPort, EmptyDirVolumeSource, EnvVar, EnvVarSource, HTTPGetAction,
        ObjectFieldSelector, PodSecurityContext, PodSpec, PodTemplateSpec, Probe, ResourceRequirements,
        SeccompProfile, SecurityContext, TopologySpreadConstraint, Volume, VolumeMount,
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{LabelSelector, ObjectMeta},
        util::intstr::IntOrString,
    },
};

use super::{
    backup,
    metadata::{default_pool_and, pool_selector},
};
use crate::{
    digest,
    liveness::ProbeTimes,
    validate::{cluster::ValidatedCluster, memory, pool::ValidatedPool},
};

pub(super) mod extension_images;
mod next;
pub(super) mod time_zones;
mod token;
mod tuning;

/// Time from SIGTERM to SIGKILL. At shutdown, PostgreSQL may have to flush many buffers and archive WAL.
pub const TERMINATION_GRACE_SECONDS: i64 = 1800;

/// By default, a member requests at least this much memory. It is enough for PostgreSQL's default parameters.
const DEFAULT_MEMORY: u64 = 512 << 20;
/// The default CPU request. Without a guaranteed share, a leader on a busy node could appear to be down.
const DEFAULT_CPU: &str = "100m";

pub(super) const VOLUME_BIN: &str = "matriarch-bin";
pub(super) const VOLUME_ETC: &str = "matriarch-etc";
pub(super) const VOLUME_TLS: &str = "matriarch-tls";
const VOLUME_SHM: &str = "shm";
pub(super) const VOLUME_TMP: &str = "tmp";
const VOLUME_RUN: &str = "run";
const VOLUME_TOKEN: &str = "matriarch-token";

/// The key of an annotation, and the local volumes that it lists. The annotation lets the cluster autoscaler
/// evict a pod that has these volumes. That is safe, because a new pod recreates their content.
pub(super) const EVICTABLE_VOLUMES: (&str, [&str; 6]) = (
    "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes",
    [VOLUME_BIN, VOLUME_ETC, VOLUME_TLS, VOLUME_SHM, VOLUME_TMP, VOLUME_RUN],
);

/// Builds the members' pod template, merged with `spec.podTemplate` (K22) and annotated with [`inputs_hash`].
pub fn template(cluster: &ValidatedCluster, pool: &ValidatedPool) -> PodTemplateSpec {
    let mut template =
        PodTemplateSpec { metadata: Some(metadata(cluster, pool)), spec: Some(pod(cluster, pool)) };
    extension_images::add_to(template.spec.get_or_insert_default(), &cluster.spec);
    if let Some(patch) = &cluster.pod_template {
        template.merge_from(patch.clone());
    }
    tuning::add_to(template.spec.get_or_insert_default(), cluster, pool);
    time_zones::add_to(template.spec.get_or_insert_default(), cluster);
    // The scheduler ignores all spread constraints on a node that lacks one of their labels, such as a zone.
    let affinity = template.spec.get_or_insert_default().affinity.get_or_insert_default();
    affinity.pod_anti_affinity.get_or_insert_with(|| avoid_nodes_of([(100, spread_selector(cluster, pool))]));
    let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
    annotations.insert(labels::TEMPLATE_HASH.to_owned(), inputs_hash(cluster, pool));
    next::add_if_upgrading(&mut template, cluster, pool);
    template
}

/// Hashes the parts of the spec that take effect only in new pods. The hash omits the values that are
/// hard-coded in this module, so that an operator upgrade replaces no pod (K12). For the same reason, the
/// order and format of the inputs must never change. A snapshot test pins the hash.
pub fn inputs_hash(cluster: &ValidatedCluster, pool: &ValidatedPool) -> String {
    let spec = &cluster.spec;
    let mut inputs = vec![serde_json::json!([
        cluster.identity,
        cluster.choices.version,
        cluster.image,
        cluster.choices.agent_image,
        cluster.restarted_at,
        spec.image_pull_policy,
        pool.resources,
        pool.scheduling,
        spec.security_context,
        spec.pod_template,
    ])];
    if spec.backup.is_some() {
        inputs.push("backup".into());
    }
    inputs.extend(pool.role.map(|role| serde_json::json!([pool.id.name(), role])));
    inputs.extend(super::backup::identity_inputs(cluster));
    inputs.extend(spec.postgres.extension_images.iter().map(|entry| serde_json::json!(entry)));
    inputs.extend(spec.postgres.is_tuned().then(|| "tuned".into()));
    let inputs: String = inputs.iter().map(ToString::to_string).collect();
    digest::short_digest(&inputs)
}

fn metadata(cluster: &ValidatedCluster, pool: &ValidatedPool) -> ObjectMeta {
    let mut pod_labels = labels::of_cluster(&cluster.name);
    pod_labels.extend(labels::pool_selector(&cluster.name, pool.id.name()));
    let mut annotations = BTreeMap::new();
    annotations.insert("kubectl.kubernetes.io/default-container".to_owned(), CONTAINER.to_owned());
    let (key, volumes) = EVICTABLE_VOLUMES;
    annotations.insert(key.to_owned(), volumes.join(","));
    // Velero's file-system backup would otherwise save the private keys and passphrases that are in memory.
    let excludes = "backup.velero.io/backup-volumes-excludes";
    if !cluster.spec.common_metadata.annotations.contains_key(excludes) {
        annotations.insert(excludes.to_owned(), volumes.join(","));
    }
    if let Some(at) = &cluster.restarted_at {
        annotations.insert(labels::RESTARTED_AT.to_owned(), at.clone());
    }
    ObjectMeta { labels: Some(pod_labels), annotations: Some(annotations), ..ObjectMeta::default() }
}

pub(super) fn pod(cluster: &ValidatedCluster, pool: &ValidatedPool) -> PodSpec {
    PodSpec {
        service_account_name: Some(names::member_role(&cluster.name)),
        termination_grace_period_seconds: Some(TERMINATION_GRACE_SECONDS),
        security_context: Some(pod_security(cluster)),
        init_containers: Some(vec![install_container(cluster, pool)]),
        containers: vec![postgres_container(cluster, pool)],
        volumes: Some(vec![
            empty(VOLUME_BIN, None),
            empty(VOLUME_ETC, None),
            empty(VOLUME_TLS, Some("Memory")),
            empty(VOLUME_SHM, Some("Memory")),
            empty(VOLUME_TMP, None),
            empty(VOLUME_RUN, None),
            token::volume(VOLUME_TOKEN),
        ]),
        ..scheduled(pool.scheduling.clone().unwrap_or_default(), &spread_selector(cluster, pool))
    }
}

/// What the pods of members and proxies share. By default, they are spread apart from `peers`.
pub(super) fn scheduled(scheduling: api::Scheduling, peers: &LabelSelector) -> PodSpec {
    PodSpec {
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        topology_spread_constraints: scheduling
            .topology_spread_constraints
            .or_else(|| Some(default_spread(peers))),
        node_selector: (!scheduling.node_selector.is_empty()).then_some(scheduling.node_selector),
        tolerations: (!scheduling.tolerations.is_empty()).then_some(scheduling.tolerations),
        affinity: scheduling.affinity,
        priority_class_name: scheduling.priority_class_name,
        ..PodSpec::default()
    }
}

/// A spare stands in for the members of the default pool, so it should not share their nodes.
fn spread_selector(cluster: &ValidatedCluster, pool: &ValidatedPool) -> LabelSelector {
    match pool.role {
        Some(PoolRole::Spare) => default_pool_and(cluster, [&pool.id]),
        _ => pool_selector(cluster, &pool.id),
    }
}

/// Spreads pods over nodes and zones where possible. These constraints never keep a pod from running.
fn default_spread(pods: &LabelSelector) -> Vec<TopologySpreadConstraint> {
    let spread_over = |key: &str| TopologySpreadConstraint {
        topology_key: key.to_owned(),
        max_skew: 1,
        when_unsatisfiable: "ScheduleAnyway".to_owned(),
        label_selector: Some(pods.clone()),
        ..TopologySpreadConstraint::default()
    };
    vec![spread_over("kubernetes.io/hostname"), spread_over("topology.kubernetes.io/zone")]
}

fn pod_security(cluster: &ValidatedCluster) -> PodSecurityContext {
    let is_assigned =
        cluster.choices.assigned_user && cluster.spec.security_context == api::SecurityContext::default();
    let users = (!is_assigned).then_some(&cluster.spec.security_context);
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: users.and_then(|it| it.run_as_user),
        run_as_group: users.and_then(|it| it.run_as_group),
        fs_group: users.and_then(|it| it.fs_group),
        fs_group_change_policy: Some("OnRootMismatch".to_owned()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".to_owned(),
            ..SeccompProfile::default()
        }),
        ..PodSecurityContext::default()
    }
}

/// Copies the agent into the pod and writes `passwd`, so that members can run any PostgreSQL image.
pub(super) fn install_container(cluster: &ValidatedCluster, pool: &ValidatedPool) -> Container {
    let command = [paths::AGENT_IN_IMAGE, "install", "--to", paths::BIN, "--passwd", paths::PASSWD];
    let command = command.map(str::to_owned).into_iter().chain(backup::install_options(cluster));
    Container {
        name: INSTALL_CONTAINER.to_owned(),
        image: Some(cluster.choices.agent_image.clone()),
        image_pull_policy: Some(cluster.spec.image_pull_policy.to_string()),
        command: Some(command.collect()),
        security_context: Some(restricted()),
        resources: Some(install_resources(pool)),
        volume_mounts: Some(vec![mount(VOLUME_BIN, paths::BIN), mount(VOLUME_ETC, paths::ETC)]),
        ..Container::default()
    }
}

fn postgres_container(cluster: &ValidatedCluster, pool: &ValidatedPool) -> Container {
    Container {
        name: CONTAINER.to_owned(),
        image: Some(cluster.image.clone()),
        image_pull_policy: Some(cluster.spec.image_pull_policy.to_string()),
        command: Some(vec![paths::AGENT.to_owned(), "supervise".to_owned()]),
        env: Some(environment(cluster, pool)),
        ports: Some(vec![
            port(ports::POSTGRES_NAME, ports::POSTGRES),
            port(ports::LIVE_NAME, ports::LIVE),
            port(ports::HTTP_NAME, ports::HTTP),
            port(ports::PEER_NAME, ports::PEER),
        ]),
        // `spec.podTemplate` is merged into these times. If it sets none, the StatefulSet gets those of the mode.
        liveness_probe: Some(ProbeTimes::QUICK.apply_to(Probe {
            // The kubelet keeps counting probe failures across a container restart, unless it killed the
            // container itself (kubernetes#46371). One more failure during startup could then kill the new
            // container, so the first probe is delayed.
            initial_delay_seconds: Some(2),
            ..http_probe("/livez", ports::LIVE_NAME)
        })),
        readiness_probe: Some(probe("/readyz", ports::HTTP_NAME, 2)),
        resources: Some(resources(pool)),
        security_context: Some(restricted()),
        volume_mounts: Some(postgres_mounts(cluster)),
        ..Container::default()
    }
}

fn postgres_mounts(cluster: &ValidatedCluster) -> Vec<VolumeMount> {
    // The init container generates these files.
    let etc_file = |name: &str| VolumeMount {
        sub_path: Some(name.to_owned()),
        ..read_only(VOLUME_ETC, &format!("/etc/{name}"))
    };
    let mut mounts = vec![
        mount(DATA_CLAIM, paths::VOLUME),
        read_only(VOLUME_BIN, paths::BIN),
        etc_file("passwd"),
        etc_file("group"),
        mount(VOLUME_TLS, paths::TLS),
        mount(VOLUME_SHM, "/dev/shm"),
        mount(VOLUME_TMP, "/tmp"),
        mount(VOLUME_RUN, paths::SOCKET),
        read_only(VOLUME_TOKEN, paths::SERVICE_ACCOUNT),
    ];
    if cluster.spec.backup.is_some() {
        mounts.push(etc_file("nsswitch.conf"));
    }
    mounts
}

pub(super) fn field(name: &str, path: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value_from: Some(EnvVarSource { field_ref: Some(field_selector(path)), ..EnvVarSource::default() }),
        ..EnvVar::default()
    }
}

pub(super) fn variable(name: &str, value: String) -> EnvVar {
    EnvVar { name: name.to_owned(), value: Some(value), value_from: None }
}

fn field_selector(path: &str) -> ObjectFieldSelector {
    ObjectFieldSelector { api_version: Some("v1".to_owned()), field_path: path.to_owned() }
}

fn environment(cluster: &ValidatedCluster, pool: &ValidatedPool) -> Vec<EnvVar> {
    let mut variables = vec![
        field("POD_NAME", "metadata.name"),
        field("POD_NAMESPACE", "metadata.namespace"),
        field("POD_UID", "metadata.uid"),
        field("POD_IP", "status.podIP"),
        field("POD_IPS", "status.podIPs"),
        field("NODE_NAME", "spec.nodeName"),
        variable("CLUSTER_NAME", cluster.name.clone()),
        variable("CLUSTER_UID", cluster.identity.clone()),
        variable("PGDATA", paths::PGDATA.to_owned()),
        variable("MATRIARCH_TERMINATION_GRACE_SECONDS", grace_seconds(cluster).to_string()),
    ];
    if let Some(role) = pool.role {
        variables.push(variable(names::POOL_VARIABLE, pool.id.name().to_owned()));
        variables.push(variable(names::POOL_ROLE_VARIABLE, role.as_str().to_owned()));
    }
    variables
}

/// The pod's termination grace period, which `spec.podTemplate` may override. The supervisor must know it, so
/// that it can kill PostgreSQL before the kubelet does.
fn grace_seconds(cluster: &ValidatedCluster) -> i64 {
    let users = cluster.pod_template.as_ref().and_then(|template| template.spec.as_ref());
    users.and_then(|pod| pod.termination_grace_period_seconds).unwrap_or(TERMINATION_GRACE_SECONDS)
}

fn resources(pool: &ValidatedPool) -> ResourceRequirements {
    let Some(resources) = &pool.resources else {
        let (needed, _) = memory::needed(&pool.parameters);
        return requests(&[("cpu", DEFAULT_CPU), ("memory", &memory::mebibytes(needed.max(DEFAULT_MEMORY)))]);
    };
    requirements(resources)
}

pub(super) fn requirements(resources: &api::Resources) -> ResourceRequirements {
    let quantities = |map: &BTreeMap<String, api::Scalar>| {
        (!map.is_empty())
            .then(|| map.iter().map(|(name, amount)| (name.clone(), Quantity(amount.to_string()))).collect())
    };
    ResourceRequirements {
        requests: quantities(&resources.requests),
        limits: quantities(&resources.limits),
        ..ResourceRequirements::default()
    }
}

/// If the spec has limits, the init container gets the same CPU, memory and ephemeral storage as PostgreSQL's
/// container. A quota on limits and the QoS class `Guaranteed` both require limits on every container. The
/// pod reserves nothing extra, because the two containers never run at the same time.
fn install_resources(pool: &ValidatedPool) -> ResourceRequirements {
    let mut resources = resources(pool);
    if resources.limits.is_none() {
        return requests(&[("cpu", "10m"), ("memory", "32Mi")]);
    }
    for amounts in [&mut resources.requests, &mut resources.limits].into_iter().flatten() {
        amounts.retain(|name, _| ["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()));
    }
    resources
}

pub(super) fn requests(amounts: &[(&str, &str)]) -> ResourceRequirements {
    ResourceRequirements { requests: Some(quantities(amounts)), ..ResourceRequirements::default() }
}

pub(super) fn quantities(amounts: &[(&str, &str)]) -> BTreeMap<String, Quantity> {
    amounts.iter().map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned()))).collect()
}

pub(super) fn restricted() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        capabilities: Some(Capabilities { drop: Some(vec!["ALL".to_owned()]), ..Capabilities::default() }),
        read_only_root_filesystem: Some(true),
        ..SecurityContext::default()
    }
}

pub(super) fn probe(path: &str, port: &str, failures: i32) -> Probe {
    Probe {
        period_seconds: Some(1),
        timeout_seconds: Some(1),
        failure_threshold: Some(failures),
        ..http_probe(path, port)
    }
}

fn http_probe(path: &str, port: &str) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.to_owned()),
            port: IntOrString::String(port.to_owned()),
            ..HTTPGetAction::default()
        }),
        ..Probe::default()
    }
}

pub(super) fn port(name: &str, number: u16) -> ContainerPort {
    ContainerPort {
        name: Some(name.to_owned()),
        container_port: i32::from(number),
        protocol: Some("TCP".to_owned()),
        ..ContainerPort::default()
    }
}

pub(super) fn empty(name: &str, medium: Option<&str>) -> Volume {
    Volume {
        name: name.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource {
            medium: medium.map(str::to_owned),
            ..EmptyDirVolumeSource::default()
        }),
        ..Volume::default()
    }
}

pub(super) fn mount(volume: &str, path: &str) -> VolumeMount {
    VolumeMount { name: volume.to_owned(), mount_path: path.to_owned(), ..VolumeMount::default() }
}

pub(super) fn read_only(volume: &str, path: &str) -> VolumeMount {
    VolumeMount { read_only: Some(true), ..mount(volume, path) }
}
