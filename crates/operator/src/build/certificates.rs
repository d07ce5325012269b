//! The cluster's certificate authority and the certificates that it signs.
//!
//! A certificate is reissued if it:
//! - is missing, is damaged or does not match its key,
//! - has the wrong names,
//! - was signed by another authority, or
//! - has reached two thirds of its lifetime.
//!
//! Members load a reissued certificate without a restart (K10).
//!
//! The authority's key is in a Secret that members cannot read. [`rotation`] replaces the authority itself.

use std::collections::BTreeSet;

use api::names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use pki::{Authority, Fingerprint, Leaf, needs_renewal};

use super::{
    metadata,
    secrets::{bytes, text},
};
use crate::{dereference::objects::CertificateSecrets, digest, validate::cluster::ValidatedCluster};

mod error;
pub mod foreign_certificate;
pub mod proxy;
pub mod renewal;
pub mod rotation;
pub mod stored;

pub use error::CertificateError;
use proxy::ProxyCertificates;
use rotation::{Acknowledgements, CURRENT, NEXT, PUBLISHED_AT, ROTATED_FOR, RotationProgress};

/// An annotation on a certificate's Secret. It holds a digest that covers the certificate's names and the
/// signing authority.
const MADE_FOR: &str = "matriarch.dev/made-for";

/// The desired Secrets. [`CertificateSecrets`] describes each of them.
#[derive(Clone, Debug)]
pub struct Certificates {
    pub authority: Secret,
    pub server: Secret,
    pub peer: Secret,
    pub client: Secret,
    /// `None` without `spec.proxy`.
    pub proxy: Option<ProxyCertificates>,
    /// The certificates of all trusted authorities, as PEM.
    pub bundle: String,
    pub rotation: RotationProgress,
}

/// Keeps valid certificates and reissues the rest. `members` says which certificates each member has loaded.
pub fn build(
    cluster: &ValidatedCluster,
    existing: &CertificateSecrets,
    members: &Acknowledgements,
    now: Timestamp,
) -> Result<Certificates, CertificateError> {
    // The Secrets of a proxy that is being removed are no longer written, so no rotation may wait for them.
    let proxy = cluster.spec.proxy.as_ref().map_or_default(|_| existing.proxy.clone());
    let existing = &CertificateSecrets { proxy, ..existing.clone() };
    let leaves = leaves(cluster);
    let of_proxy = proxy::leaves(cluster);
    let [proxy_client, proxy_server, proxy_sidecar] =
        [&existing.proxy.client, &existing.proxy.server, &existing.proxy.sidecar].map(Option::as_ref);
    let issuers = |of: &BTreeSet<Fingerprint>| {
        let members = existing.leaves().map(|(_, secret)| secret).into_iter().zip(&leaves);
        let proxies = [proxy_client, proxy_server, proxy_sidecar].into_iter().zip(&of_proxy);
        let there = members.chain(proxies.filter(|(secret, _)| secret.is_some()));
        there.flat_map(|(secret, (_, leaf))| issuers_of(secret, leaf, of)).collect()
    };
    let authorities = rotation::rotate(cluster, existing, members, &issuers, now)?;
    let bundle = authorities.bundle.to_pem();
    let trusted = authorities.bundle.authorities();
    let signing = Signing { authority: &authorities.current, trusted_by_all: authorities.trusted, trusted };
    let make = |(name, leaf): &(String, Leaf), there: Option<&Secret>| {
        leaf_secret(cluster, name.clone(), leaf, there, &signing, &bundle, now)
    };
    let mut proxy = None;
    if cluster.spec.proxy.is_some() {
        let [client, server, sidecar] = &of_proxy;
        let secrets = proxy.insert(ProxyCertificates {
            client: make(client, proxy_client)?,
            server: make(server, proxy_server)?,
            sidecar: make(sidecar, proxy_sidecar)?,
        });
        secrets.trust_postgres(&bundle);
        secrets.describe_cluster(cluster);
        if cluster.spec.postgres.requires_tls_13() {
            secrets.require_tls_13();
        }
    }
    let [server, client, peer] = &leaves;
    Ok(Certificates {
        server: make(server, existing.server.as_ref())?,
        client: make(client, existing.client.as_ref())?,
        peer: make(peer, existing.peer.as_ref())?,
        authority: authority_secret(cluster, existing.authority.as_ref(), &authorities),
        proxy,
        bundle,
        rotation: authorities.progress,
    })
}

/// The members' certificates as they are, so that a damaged authority holds back nothing else. `None` if one is
/// missing, because no member could start then.
pub(super) fn keep(existing: &CertificateSecrets) -> Option<Certificates> {
    let server = existing.server.clone()?;
    Some(Certificates {
        bundle: text(&server, "ca.crt")? + &text(&server, api::tls_keys::ROOTS).unwrap_or_default(),
        authority: existing.authority.clone()?,
        server,
        peer: existing.peer.clone()?,
        client: existing.client.clone()?,
        proxy: None,
        rotation: RotationProgress::default(),
    })
}

fn leaves(cluster: &ValidatedCluster) -> [(String, Leaf); 3] {
    let (write, read) = (cluster.write_service(), cluster.read_service());
    let reporting =
        cluster.observed_pools.iter().filter(|pool| pool.has_service()).map(|pool| &pool.stateful_set);
    let services: Vec<&str> = [&write, &read].into_iter().chain(reporting).map(String::as_str).collect();
    let mut server_names = pki::names::server_names(&cluster.name, &cluster.namespace, &services);
    if let Some(domain) = &cluster.platform.cluster_domain {
        pki::names::add_domain(&mut server_names, domain);
    }
    server_names.extend_from_slice(&cluster.spec.services.dns_names);
    let peer_names = pki::names::peer_names(&cluster.name, &cluster.namespace);
    let peer_name = names::peer_common_name(&cluster.name, &cluster.namespace);
    [
        (names::server_secret(&cluster.name), Leaf::server(server_names)),
        (names::client_secret(&cluster.name), Leaf::client(names::REPLICATION_COMMON_NAME)),
        (names::peer_secret(&cluster.name), Leaf::peer(peer_name, peer_names)),
    ]
}

/// Builds the authority's Secret. It carries the `resourceVersion` of the existing Secret (`there`) as a
/// precondition. So two operators that run at the same time cannot overwrite each other's new authority.
fn authority_secret(
    cluster: &ValidatedCluster,
    there: Option<&Secret>,
    authorities: &rotation::Authorities,
) -> Secret {
    let mut data = bytes([
        (CURRENT.0, authorities.current.certificate_pem().to_owned()),
        (CURRENT.1, authorities.current.key_pem().to_owned()),
    ]);
    if let Some(next) = &authorities.next {
        data.extend(bytes([
            (NEXT.0, next.certificate_pem().to_owned()),
            (NEXT.1, next.key_pem().to_owned()),
        ]));
    }
    let mut metadata = metadata::retained(cluster, names::ca_secret(&cluster.name));
    let rotated_for = authorities.rotated_for.clone().map(|request| (ROTATED_FOR.to_owned(), request));
    let published_at = authorities.published_at.map(|at| (PUBLISHED_AT.to_owned(), at.to_string()));
    metadata.annotations.get_or_insert_default().extend(rotated_for.into_iter().chain(published_at));
    if let Some(there) = there {
        let earlier = rotation::earlier_requests(there, authorities.rotated_for.as_deref());
        metadata.annotations.get_or_insert_default().extend(earlier);
        metadata.resource_version.clone_from(&there.metadata.resource_version);
    }
    Secret { metadata, type_: Some("Opaque".to_owned()), data: Some(data), ..Secret::default() }
}

struct Signing<'a> {
    authority: &'a Authority,
    trusted_by_all: bool,
    trusted: BTreeSet<Fingerprint>,
}

fn leaf_secret(
    cluster: &ValidatedCluster,
    name: String,
    leaf: &Leaf,
    there: Option<&Secret>,
    signing: &Signing<'_>,
    bundle: &str,
    now: Timestamp,
) -> Result<Secret, CertificateError> {
    let made_by = |by: Fingerprint| made_for(leaf, by);
    let current = signing.authority.fingerprint();
    let kept = there.and_then(|secret| {
        let stamp = secret.metadata.annotations.as_ref()?.get(MADE_FOR)?;
        let (certificate, key) = (text(secret, "tls.crt")?, text(secret, "tls.key")?);
        pki::keys_match(&certificate, &key).ok()?;
        let by_current = *stamp == made_by(current) && !needs_renewal(&certificate, now);
        // Keep an unexpired certificate of the old authority until every member trusts the new authority.
        let waits = !signing.trusted_by_all
            && signing.trusted.iter().any(|by| *by != current && *stamp == made_by(*by))
            && pki::validity(&certificate).is_ok_and(|validity| now < validity.not_after);
        (by_current || waits).then(|| (certificate, key, stamp.clone()))
    });
    let (certificate, key, stamp) = if let Some(kept) = kept {
        kept
    } else {
        let issued = signing.authority.issue(leaf, now).map_err(CertificateError::Authority)?;
        (issued.certificate_pem().to_owned(), issued.key_pem().to_owned(), made_by(current))
    };
    let mut metadata = metadata::owned(cluster, name);
    metadata.annotations = Some([(MADE_FOR.to_owned(), stamp)].into());
    Ok(Secret {
        metadata,
        type_: Some("kubernetes.io/tls".to_owned()),
        data: Some(bytes([("tls.crt", certificate), ("tls.key", key), ("ca.crt", bundle.to_owned())])),
        ..Secret::default()
    })
}

/// Returns those of the given authorities that may have signed the certificate in `secret`. Normally the
/// annotation [`MADE_FOR`] identifies the signer. If it matches none of them, all are returned.
fn issuers_of(secret: Option<&Secret>, leaf: &Leaf, of: &BTreeSet<Fingerprint>) -> BTreeSet<Fingerprint> {
    if secret.is_some_and(|secret| text(secret, api::tls_keys::ROOTS).is_some()) {
        // The user supplied this certificate (`spec.tls`), so none of the cluster's authorities signed it.
        return BTreeSet::new();
    }
    let stamp = secret.and_then(|secret| secret.metadata.annotations.as_ref()?.get(MADE_FOR));
    let by: BTreeSet<_> = of.iter().copied().filter(|by| stamp == Some(&made_for(leaf, *by))).collect();
    if by.is_empty() { of.clone() } else { by }
}

fn made_for(leaf: &Leaf, by: Fingerprint) -> String {
    digest::short_digest(&format!("{leaf:?} {by:?}"))
}
