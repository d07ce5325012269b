//! The certificates that a cluster has, and when each of them expires.

use api::{names, tls_keys::ROOTS};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Secret;

use super::rotation::CURRENT;
use crate::{
    build::{objects::DesiredObjects, secrets::text},
    dereference::{ObservedCluster, objects::CertificateSecrets, proxy::ProxySecrets},
};

/// Stands for the user's certificate from `spec.tls` in messages and metrics.
pub const OF_USER: &str = "user";
/// The operator renews 30 days before the end, and the repository waits up to a week for a backup. The alert
/// `MatriarchCertificateExpiresSoon` has the same limit.
const OVERDUE_BEFORE_END: SignedDuration = SignedDuration::from_hours(21 * 24);
/// The user's issuer has its own schedule, so it gets more time: all but a tenth of the life, or all but this.
const USERS_OVERDUE_BEFORE_END: SignedDuration = SignedDuration::from_hours(7 * 24);

#[derive(Clone, Debug, Default)]
pub struct StoredCertificates {
    pub secrets: CertificateSecrets,
    /// The Secret of the pod that serves a backup volume.
    pub repository: Option<Secret>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    pub certificate: &'static str,
    pub validity: pki::Validity,
}

impl CertificateExpiry {
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        let pki::Validity { not_before, not_after } = self.validity;
        let margin = match self.certificate {
            OF_USER => USERS_OVERDUE_BEFORE_END.min(not_after.duration_since(not_before) / 10),
            _ => OVERDUE_BEFORE_END,
        };
        not_after.duration_since(now) < margin
    }
}

impl StoredCertificates {
    pub fn of_observed(observed: &ObservedCluster) -> Self {
        let repository = observed.objects.named_secrets.get(&names::repository(&observed.facts.cluster));
        Self { secrets: observed.objects.certificates.clone(), repository: repository.cloned() }
    }

    pub fn of_written(objects: &DesiredObjects) -> Self {
        let written = objects.certificates.clone();
        let proxy = written.proxy.map(|proxy| ProxySecrets {
            client: Some(proxy.client),
            server: Some(proxy.server),
            sidecar: Some(proxy.sidecar),
        });
        let secrets = CertificateSecrets {
            authority: Some(written.authority),
            server: Some(written.server),
            peer: Some(written.peer),
            client: Some(written.client),
            proxy: proxy.unwrap_or_default(),
        };
        Self { secrets, repository: objects.repository.as_ref().map(|it| it.certificate.clone()) }
    }

    /// The Secrets of all certificates but the authority's, each with its name in messages and metrics.
    pub fn leaves_mut(&mut self) -> [(&'static str, &mut Option<Secret>); 7] {
        let CertificateSecrets { authority: _, server, peer, client, proxy } = &mut self.secrets;
        [
            ("server", server),
            ("peer", peer),
            ("client", client),
            ("proxy-server", &mut proxy.server),
            ("proxy-client", &mut proxy.client),
            ("sidecar", &mut proxy.sidecar),
            ("repository", &mut self.repository),
        ]
    }

    /// Leaves out what is missing or unreadable. Of two copies of the user's certificate, the older one counts.
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        let read = |name, secret: Option<&Secret>, key| {
            let certificate = if text(secret?, ROOTS).is_some() { OF_USER } else { name };
            Some(CertificateExpiry { certificate, validity: pki::validity(&text(secret?, key)?).ok()? })
        };
        let leaves = self.clone().leaves_mut().map(|(name, secret)| read(name, secret.as_ref(), "tls.crt"));
        let authority = read("authority", self.secrets.authority.as_ref(), CURRENT.0);
        let mut all: Vec<_> = leaves.into_iter().flatten().chain(authority).collect();
        all.sort_by_key(|it| (it.certificate, it.validity.not_after));
        all.dedup_by_key(|it| it.certificate);
        all
    }
}
