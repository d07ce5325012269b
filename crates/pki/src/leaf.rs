//! The certificates that a CA signs: server, peer, proxy and client. The kinds are not interchangeable.

use crate::{
    authority::{AuthorityError, common_name},
    validity::{self, Validity},
};
use jiff::{SignedDuration, Timestamp};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use std::fmt;

/// 90 days. A leaf certificate is renewed after 60 days, which leaves a month to notice a failed renewal.
pub const LEAF_LIFETIME: SignedDuration = SignedDuration::from_hours(24 * 90);

/// The OID of an extended key usage that only peer certificates have. OIDs that start with 2.25 need no
/// registration. This OID must never change, because old and new agents connect to each other during an
/// upgrade.
pub const PEER_USAGE: [u64; 3] = [2, 25, 4_712_036_839_105_528_871];

/// The OID of the only extended key usage of a proxy's client certificate. Without the usual `clientAuth`,
/// neither PostgreSQL nor the peer channel accepts the certificate. Like [`PEER_USAGE`], it must never change.
pub const PROXY_USAGE: [u64; 3] = [2, 25, 6_093_417_558_270_431_907];

/// Like [`PROXY_USAGE`], for a proxy in an application's pod.
pub const SIDECAR_USAGE: [u64; 3] = [2, 25, 6_093_417_558_270_431_908];

/// The kind and names of a certificate to issue. The operator stores a digest of this type's `Debug` output
/// to detect changes. So renaming a variant or field would make the operator reissue every certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Leaf {
    /// PostgreSQL's server certificate. It is valid for host names and cannot be used to log in.
    Server {
        /// The subject. Clients ignore it and check the host name against `names`.
        common_name: String,
        /// DNS names and IP addresses.
        names: Vec<String>,
    },
    /// A certificate with [`PEER_USAGE`], which agents present at both ends of their connections to each
    /// other. It proves that its owner belongs to the cluster, but does not identify the member (K10).
    Peer {
        /// The subject.
        name: String,
        names: Vec<String>,
    },
    /// A client certificate for a PostgreSQL login. The common name is the role.
    Client { role: String },
    /// A client certificate with only [`PROXY_USAGE`], which opens the agents' port for proxies.
    Proxy {
        /// The subject.
        name: String,
    },
    /// Like [`Self::Proxy`] with only [`SIDECAR_USAGE`]. Its owner cannot join the proxies' Services.
    Sidecar {
        /// The subject.
        name: String,
    },
}

impl Leaf {
    /// Uses the first of `names` as the subject.
    pub fn server(names: Vec<String>) -> Self {
        let common_name = names.first().cloned().unwrap_or_default();
        Self::Server { common_name, names }
    }

    pub fn peer(name: impl Into<String>, names: Vec<String>) -> Self {
        Self::Peer { name: name.into(), names }
    }

    pub fn client(role: impl Into<String>) -> Self {
        Self::Client { role: role.into() }
    }

    pub fn proxy(name: impl Into<String>) -> Self {
        Self::Proxy { name: name.into() }
    }

    pub fn sidecar(name: impl Into<String>) -> Self {
        Self::Sidecar { name: name.into() }
    }

    pub(crate) fn params(
        &self,
        now: Timestamp,
        authority: Validity,
    ) -> Result<CertificateParams, AuthorityError> {
        let (subject, names, usages) = match self {
            Self::Server { common_name, names } => {
                (common_name, names.clone(), vec![ExtendedKeyUsagePurpose::ServerAuth])
            }
            Self::Peer { name, names } => (
                name,
                names.clone(),
                vec![
                    ExtendedKeyUsagePurpose::ServerAuth,
                    ExtendedKeyUsagePurpose::ClientAuth,
                    ExtendedKeyUsagePurpose::Other(PEER_USAGE.to_vec()),
                ],
            ),
            Self::Client { role } => (role, Vec::new(), vec![ExtendedKeyUsagePurpose::ClientAuth]),
            Self::Proxy { name } => {
                (name, Vec::new(), vec![ExtendedKeyUsagePurpose::Other(PROXY_USAGE.to_vec())])
            }
            Self::Sidecar { name } => {
                (name, Vec::new(), vec![ExtendedKeyUsagePurpose::Other(SIDECAR_USAGE.to_vec())])
            }
        };
        let mut params = CertificateParams::new(names)
            .map_err(|source| AuthorityError::Name { name: subject.clone(), source })?;
        params.distinguished_name = common_name(shorten_common_name(subject));
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        let lifetime = LEAF_LIFETIME.min(authority.not_after.duration_since(now));
        (params.not_before, params.not_after) = validity::period(now, lifetime);
        Ok(params)
    }
}

/// Cuts a common name to the 64 characters that X.520 allows, because some verifiers refuse longer names.
pub fn shorten_common_name(name: &str) -> &str {
    name.char_indices().nth(64).and_then(|(end, _)| name.get(..end)).unwrap_or(name)
}

pub struct IssuedCertificate {
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: String,
}

impl IssuedCertificate {
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key, PKCS#8 PEM.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}
