//! Renews existing certificates while they cannot be built from the spec, because that is refused or paused.
//!
//! A renewed certificate has the names and the authority of its predecessor, so nobody must trust anything new.
//! No rotation begins or advances, and a missing certificate stays missing.

use api::{
    PostgresCluster, names,
    tls_keys::{ROOTS, SERVER_NAME},
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use pki::{Authority, AuthorityError, CertifiedNames, Leaf};

use super::{CertificateError, foreign_certificate, rotation::CURRENT, stored::StoredCertificates};
use crate::build::{
    repository,
    secrets::{bytes, text},
};

/// Returns the certificates as they should be, and the first error, which holds back no other certificate.
/// `offered` is the Secret that `spec.tls` names.
pub fn renew(
    cluster: &PostgresCluster,
    stored: &StoredCertificates,
    offered: Option<&Secret>,
    now: Timestamp,
) -> (StoredCertificates, Option<CertificateError>) {
    let authority = stored.secrets.authority.as_ref();
    let authority =
        authority.and_then(|it| Authority::from_pem(&text(it, CURRENT.0)?, &text(it, CURRENT.1)?).ok());
    let peer = stored.secrets.peer.as_ref().and_then(|secret| text(secret, "tls.crt"));
    let is_trusted =
        authority.as_ref().zip(peer).is_some_and(|(authority, peer)| authority.has_signed(&peer));
    let renewer = Renewer { authority, is_trusted, offered, now };

    let name = cluster.name_any();
    let namespace = cluster.namespace().unwrap_or_default();
    let services = [cluster.spec.services.write_name(&name), cluster.spec.services.read_name(&name)];
    let of_members = pki::names::server_names(&name, &namespace, &services.each_ref().map(String::as_str));
    let of_proxies = pki::names::proxy_names(&names::proxy_services(&name), &namespace);

    let mut current = stored.clone();
    let secrets = &mut current.secrets;
    let results = [
        renewer.renew_server(secrets.server.as_mut(), of_members),
        renewer.renew_server(secrets.proxy.server.as_mut(), of_proxies),
        renewer.renew_own(secrets.peer.as_mut(), |it| Leaf::peer(it.common_name, it.hosts)),
        renewer.renew_own(secrets.client.as_mut(), |it| Leaf::client(it.common_name)),
        renewer.renew_own(secrets.proxy.client.as_mut(), |it| Leaf::proxy(it.common_name)),
        renewer.renew_own(secrets.proxy.sidecar.as_mut(), |it| Leaf::sidecar(it.common_name)),
        current
            .repository
            .as_mut()
            .map_or(Ok(()), |secret| repository::renew_certificate(cluster, secret, now)),
    ];
    (current, results.into_iter().find_map(Result::err).map(CertificateError::Authority))
}

struct Renewer<'a> {
    /// `None` if its Secret is missing or damaged. The status reports the certificates that become overdue.
    authority: Option<Authority>,
    /// Whether the members are known to trust that authority.
    is_trusted: bool,
    offered: Option<&'a Secret>,
    now: Timestamp,
}

impl Renewer<'_> {
    /// The cluster's own certificate for `fallback_names` replaces one of the user that is about to expire,
    /// because standbys could not connect otherwise.
    fn renew_server(
        &self,
        secret: Option<&mut Secret>,
        fallback_names: Vec<String>,
    ) -> Result<(), AuthorityError> {
        let Some(secret) = secret else { return Ok(()) };
        if text(secret, ROOTS).is_none() {
            return self.renew_own(Some(secret), |it| Leaf::server(it.hosts));
        }
        if let Some(offered) = self.offered {
            foreign_certificate::copy_renewal(secret, offered, self.now);
        }
        if let Some(authority) = self.authority.as_ref().filter(|_| self.is_trusted)
            && !foreign_certificate::is_usable(secret, self.now)
        {
            self.issue_into(secret, authority, &Leaf::server(fallback_names))?;
            secret.data.get_or_insert_default().retain(|key, _| key != ROOTS && key != SERVER_NAME);
        }
        Ok(())
    }

    fn renew_own(
        &self,
        secret: Option<&mut Secret>,
        leaf: fn(CertifiedNames) -> Leaf,
    ) -> Result<(), AuthorityError> {
        let Some((secret, authority)) = secret.zip(self.authority.as_ref()) else { return Ok(()) };
        let pem = text(secret, "tls.crt").unwrap_or_default();
        // No certificate outlives its authority, so near the authority's end a renewal gains nothing.
        let is_due = pki::validity(&pem)
            .is_ok_and(|it| it.renew_from() <= self.now && it.not_after < authority.validity().not_after);
        match CertifiedNames::of(&pem) {
            Some(names) if is_due && authority.has_signed(&pem) => {
                self.issue_into(secret, authority, &leaf(names))
            }
            _ => Ok(()),
        }
    }

    fn issue_into(
        &self,
        secret: &mut Secret,
        authority: &Authority,
        leaf: &Leaf,
    ) -> Result<(), AuthorityError> {
        let issued = authority.issue(leaf, self.now)?;
        let data =
            [("tls.crt", issued.certificate_pem().to_owned()), ("tls.key", issued.key_pem().to_owned())];
        secret.data.get_or_insert_default().extend(bytes(data));
        Ok(())
    }
}
