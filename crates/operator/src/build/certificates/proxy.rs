//! The certificates of the session proxy.
//!
//! Proxies read mounted Secrets, which may arrive late, and they acknowledge nothing. So a rotation treats them
//! as clients, and gives them [`TIME_FOR_CLIENTS`] for each change that they must see (K10).

use api::names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use pki::Leaf;

use super::rotation::TIME_FOR_CLIENTS;
use crate::{
    build::secrets::{bytes, text},
    dereference::objects::CertificateSecrets,
    validate::cluster::ValidatedCluster,
};

/// The key of the authorities that verify PostgreSQL. Unlike `ca.crt`, it also has those of `spec.tls`.
pub(crate) const POSTGRES_AUTHORITIES: &str = "postgres-ca.crt";

/// The desired Secrets. [`crate::dereference::proxy::ProxySecrets`] describes each of them.
#[derive(Clone, Debug)]
pub struct ProxyCertificates {
    pub client: Secret,
    pub server: Secret,
    pub sidecar: Secret,
}

impl ProxyCertificates {
    pub(crate) fn trust_postgres(&mut self, authorities: &str) {
        for secret in [&mut self.client, &mut self.sidecar] {
            secret
                .data
                .get_or_insert_default()
                .extend(bytes([(POSTGRES_AUTHORITIES, authorities.to_owned())]));
        }
    }

    /// The Secrets carry this setting, because proxies read them again while they run. A flag would replace them.
    pub(super) fn require_tls_13(&mut self) {
        for secret in [&mut self.client, &mut self.sidecar] {
            secret.data.get_or_insert_default().extend(bytes([(pki::MIN_TLS_VERSION_KEY, "1.3".to_owned())]));
        }
    }

    /// Adds the values of the flags that tell a side-car which cluster it serves.
    pub(super) fn describe_cluster(&mut self, cluster: &ValidatedCluster) {
        let (members, member_host) = crate::build::proxy::members_and_host(cluster);
        let values = [
            (names::CLUSTER_UID_KEY, cluster.uid.clone()),
            ("members", members),
            ("member-host", member_host),
        ];
        self.sidecar.data.get_or_insert_default().extend(bytes(values));
    }
}

/// The client's, the server's and the side-cars' certificate, each with the name of its Secret.
pub(super) fn leaves(cluster: &ValidatedCluster) -> [(String, Leaf); 3] {
    let (name, namespace) = (&cluster.name, &cluster.namespace);
    let mut server_names = pki::names::proxy_names(&names::proxy_services(name), namespace);
    if let Some(domain) = &cluster.platform.cluster_domain {
        pki::names::add_domain(&mut server_names, domain);
    }
    server_names.extend_from_slice(&cluster.spec.services.dns_names);
    [
        (names::proxy_client_secret(name), Leaf::proxy(format!("proxy:{namespace}/{name}"))),
        (names::proxy_server_secret(name), Leaf::server(server_names)),
        (names::proxy_sidecar_secret(name), Leaf::sidecar(format!("sidecar:{namespace}/{name}"))),
    ]
}

/// Whether a Secret of the proxies has other authorities than the members', as after a crash between the writes.
pub(super) fn lacks_bundle(existing: &CertificateSecrets) -> bool {
    let Some(peer) = &existing.peer else { return false };
    let mut secrets = existing.proxy.client.iter().chain(&existing.proxy.sidecar);
    secrets.any(|proxy| text(proxy, "ca.crt") != text(peer, "ca.crt"))
}

/// Until when a proxy may still use the predecessor of one of its certificates, if that time has not passed.
pub(super) fn loading_until(existing: &CertificateSecrets, now: Timestamp) -> Option<Timestamp> {
    let secrets = existing.proxy.client.iter().chain(&existing.proxy.server).chain(&existing.proxy.sidecar);
    let issued =
        secrets.filter_map(|secret| Some(pki::validity(&text(secret, "tls.crt")?).ok()?.issued_at()));
    // Ignore a time in the future: it comes from a wrong clock and would stall the rotation.
    let until = issued.filter(|at| *at <= now).max()?.saturating_add(TIME_FOR_CLIENTS).ok()?;
    (now < until).then_some(until)
}
