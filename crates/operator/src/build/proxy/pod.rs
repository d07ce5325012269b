//! Builds the pod template of the session proxy.
//!
//! Any change of this template makes Kubernetes replace the proxies, which ends their sessions. An upgrade of
//! the operator must not do that (K12), so a snapshot test pins the template. Add to it only what a new field
//! of the spec or a new revision of the agent asks for.

use api::{
    member_pod::avoid_nodes_of,
    names::{self, labels, paths, ports},
};
use k8s_openapi::{
    api::core::v1::{
        Container, EnvVar, PodAntiAffinity, PodSecurityContext, PodSpec, PodTemplateSpec, Probe,
        SeccompProfile, SecretVolumeSource, Volume,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use crate::{
    build::{
        certificates::proxy::POSTGRES_AUTHORITIES,
        metadata::{member_selector, proxy_selector},
        pod::{field, port, probe, read_only, requests, requirements, restricted, scheduled, variable},
    },
    validate::cluster::ValidatedCluster,
};

/// How long the kubelet waits beyond the proxy's own grace period.
const TIME_TO_EXIT_SECONDS: i64 = 15;

/// The names and mount points of the two Secrets.
const AGENT_TLS: (&str, &str) = ("agent-tls", "/matriarch/agent-tls");
const SERVER_TLS: (&str, &str) = ("server-tls", "/matriarch/server-tls");

pub(super) fn template(
    cluster: &ValidatedCluster,
    proxy: &api::Proxy,
    image: String,
    running: Option<&PodSpec>,
) -> PodTemplateSpec {
    // The label for the instance is left out, because users may select the members by it.
    let pod_labels = [
        (labels::PROXY, cluster.name.as_str()),
        (labels::NAME_KEY, "matriarch-proxy"),
        (labels::MANAGED_BY_KEY, api::MANAGED_BY),
    ];
    let pod_labels = pod_labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let mut pod = PodSpec {
        service_account_name: Some(names::proxy(&cluster.name)),
        termination_grace_period_seconds: Some(grace_seconds(proxy) + TIME_TO_EXIT_SECONDS),
        // The image names its user, and OpenShift may assign another.
        security_context: Some(PodSecurityContext {
            run_as_non_root: Some(true),
            seccomp_profile: Some(SeccompProfile {
                type_: "RuntimeDefault".to_owned(),
                localhost_profile: None,
            }),
            ..PodSecurityContext::default()
        }),
        containers: vec![container(cluster, proxy, image)],
        volumes: Some(vec![
            secret_volume(AGENT_TLS.0, names::proxy_client_secret(&cluster.name)),
            secret_volume(SERVER_TLS.0, names::proxy_server_secret(&cluster.name)),
        ]),
        ..scheduled(proxy.scheduling.clone().unwrap_or_default(), &proxy_selector(cluster))
    };
    let affinity = pod.affinity.get_or_insert_default();
    affinity.pod_anti_affinity.get_or_insert_with(|| default_anti_affinity(cluster, running));
    PodTemplateSpec {
        metadata: Some(ObjectMeta { labels: Some(pod_labels.into()), ..ObjectMeta::default() }),
        spec: Some(pod),
    }
}

fn grace_seconds(proxy: &api::Proxy) -> i64 {
    proxy
        .grace_period
        .as_ref()
        .and_then(|period| i64::try_from(period.as_millis() / 1000).ok())
        .unwrap_or(300)
}

/// A proxy on the primary's node dies with it. Sharing a node with another proxy is still worse.
///
/// The selector of the members lists the pools. Running proxies keep theirs, because a preference is not worth
/// their sessions.
fn default_anti_affinity(cluster: &ValidatedCluster, running: Option<&PodSpec>) -> PodAntiAffinity {
    let avoiding = |members| avoid_nodes_of([(100, proxy_selector(cluster)), (50, members)]);
    let kept = running.and_then(|pod| {
        let present = pod.affinity.as_ref()?.pod_anti_affinity.as_ref()?;
        let term = present.preferred_during_scheduling_ignored_during_execution.as_ref()?.last()?;
        let members = term.pod_affinity_term.label_selector.clone()?;
        let is_of_members = members.match_labels.as_ref()?.get(labels::CLUSTER) == Some(&cluster.name);
        Some(avoiding(members)).filter(|default| is_of_members && default == present)
    });
    kept.unwrap_or_else(|| avoiding(member_selector(cluster)))
}

fn container(cluster: &ValidatedCluster, proxy: &api::Proxy, image: String) -> Container {
    let (members, member_host) = super::members_and_host(cluster);
    let default_resources = || requests(&[("cpu", "100m"), ("memory", "64Mi")]);
    // An older proxy would not start with an unknown flag.
    let max_pinned = proxy.max_pinned.map(|count| variable("MATRIARCH_MAX_PINNED", count.to_string()));
    Container {
        name: "proxy".to_owned(),
        image: Some(image),
        image_pull_policy: Some("IfNotPresent".to_owned()),
        command: Some(
            [
                paths::PROXY_IN_IMAGE.to_owned(),
                format!("--cluster-uid={}", cluster.uid),
                format!("--members={members}"),
                format!("--member-host={member_host}"),
                format!("--agent-tls={}", AGENT_TLS.1),
                format!("--server-tls={}", SERVER_TLS.1),
                format!("--postgres-ca={}/{POSTGRES_AUTHORITIES}", AGENT_TLS.1),
                format!("--hold-timeout-ms={}", proxy.hold_timeout.as_millis()),
                format!("--drain-timeout-ms={}", grace_seconds(proxy) * 1000),
            ]
            .into_iter()
            .chain(options(proxy))
            .collect(),
        ),
        env: Some(
            [
                field("MATRIARCH_POD", "metadata.name"),
                field("MATRIARCH_POD_UID", "metadata.uid"),
                field("MATRIARCH_POD_IP", "status.podIP"),
                field("MATRIARCH_POD_IPS", "status.podIPs"),
                field("MATRIARCH_NODE", "spec.nodeName"),
            ]
            .into_iter()
            .chain(max_pinned)
            .chain(disposable_tables(proxy))
            .collect(),
        ),
        ports: Some(vec![port(ports::POSTGRES_NAME, ports::POSTGRES), port(ports::HTTP_NAME, ports::HTTP)]),
        // A restart ends every session, so a busy proxy gets half a minute to answer.
        liveness_probe: Some(Probe {
            period_seconds: Some(5),
            timeout_seconds: Some(5),
            ..probe("/livez", ports::HTTP_NAME, 6)
        }),
        readiness_probe: Some(probe("/readyz", ports::HTTP_NAME, 5)),
        resources: Some(proxy.resources.as_ref().map_or_else(default_resources, requirements)),
        security_context: Some(restricted()),
        volume_mounts: Some([AGENT_TLS, SERVER_TLS].map(|(volume, path)| read_only(volume, path)).into()),
        ..Container::default()
    }
}

/// This is a variable, because an older proxy would not start with an unknown flag.
fn disposable_tables(proxy: &api::Proxy) -> Option<EnvVar> {
    (!proxy.disposable_tables.is_empty()).then(|| {
        // The kubelet would expand `$(NAME)` and `$$` in a name.
        let tables = serde_json::json!(proxy.disposable_tables).to_string().replace('$', r"\u0024");
        variable("MATRIARCH_DISPOSABLE_TABLES", tables)
    })
}

fn secret_volume(name: &str, secret: String) -> Volume {
    let secret = Some(SecretVolumeSource { secret_name: Some(secret), ..SecretVolumeSource::default() });
    Volume { name: name.to_owned(), secret, ..Volume::default() }
}

/// A default has no flag, so that an operator upgrade replaces no proxy (K12), and an older proxy still starts.
fn options(proxy: &api::Proxy) -> impl Iterator<Item = String> {
    let pools =
        (proxy.mode == api::ProxyMode::Transaction).then(|| format!("--pool-size={}", proxy.pool_size));
    pools.into_iter().chain((!proxy.resolve_commits).then(|| "--resolve-commits=false".to_owned()))
}
