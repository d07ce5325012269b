//! The bundle of certificate authorities that a cluster trusts, published as `ca.crt`. It normally holds one
//! authority, and holds two during a rotation.

use rustls_pki_types::{CertificateDer, pem::PemObject};
use sha2::{Digest, Sha256};
use std::{collections::BTreeSet, fmt};
use thiserror::Error;

/// The SHA-256 digest of one DER-encoded certificate, or of a whole bundle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    pub(crate) fn of_der(der: &[u8]) -> Self {
        Self(Sha256::digest(der).into())
    }

    /// The fingerprint of the first certificate in `pem`. Hashes the raw text if there is no certificate.
    pub(crate) fn of_pem(pem: &str) -> Self {
        CertificateDer::from_pem_slice(pem.as_bytes())
            .map_or_else(|_| Self::of_der(pem.as_bytes()), |der| Self::of_der(&der))
    }
}

impl From<[u8; 32]> for Fingerprint {
    fn from(digest: [u8; 32]) -> Self {
        Self(digest)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({self})")
    }
}

#[derive(Debug, Error)]
pub enum BundleError {
    /// The parser's error is left out, because it can quote a private key on the same line.
    #[error("certificate {index} of the bundle is not PEM; check its line breaks")]
    Read {
        /// Counted from 0.
        index: usize,
    },
    #[error("certificate {index} of the bundle is not X.509")]
    Parse {
        /// Counted from 0.
        index: usize,
        #[source]
        source: x509_parser::nom::Err<x509_parser::error::X509Error>,
    },
    #[error("the bundle holds no certificate")]
    Empty,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    pems: Vec<String>,
    ders: Vec<CertificateDer<'static>>,
}

impl Bundle {
    pub fn from_pem(pem: &str) -> Result<Self, BundleError> {
        let mut bundle = Self { pems: Vec::new(), ders: Vec::new() };
        for (index, text) in split(pem).into_iter().enumerate() {
            let der = CertificateDer::from_pem_slice(text.as_bytes()).or(Err(BundleError::Read { index }))?;
            x509_parser::parse_x509_certificate(&der)
                .map_err(|source| BundleError::Parse { index, source })?;
            if !bundle.ders.contains(&der) {
                bundle.ders.push(der);
                bundle.pems.push(text);
            }
        }
        if bundle.ders.is_empty() { Err(BundleError::Empty) } else { Ok(bundle) }
    }

    pub fn with(&self, pem: &str) -> Result<Self, BundleError> {
        Self::from_pem(&(self.to_pem() + pem))
    }

    /// Returns the bundle with only the certificates in `wanted`.
    ///
    /// # Errors
    /// Fails if no certificate would be left, because a cluster must trust at least one authority.
    pub fn only(&self, wanted: &BTreeSet<Fingerprint>) -> Result<Self, BundleError> {
        let kept =
            self.ders.iter().zip(&self.pems).filter(|(der, _)| wanted.contains(&Fingerprint::of_der(der)));
        let (ders, pems): (Vec<_>, Vec<_>) = kept.map(|(der, pem)| (der.clone(), pem.clone())).unzip();
        if ders.is_empty() { Err(BundleError::Empty) } else { Ok(Self { pems, ders }) }
    }

    /// The certificates as PEM, in the order in which they were added.
    pub fn to_pem(&self) -> String {
        self.pems.concat()
    }

    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.ders
    }

    pub fn authorities(&self) -> BTreeSet<Fingerprint> {
        self.ders.iter().map(|der| Fingerprint::of_der(der)).collect()
    }

    /// The digest of the whole bundle. It does not depend on the order of the certificates.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut digest = Sha256::new();
        for authority in self.authorities() {
            digest.update(authority.0);
        }
        Fingerprint(digest.finalize().into())
    }
}

/// Splits `pem` into its certificates, each with a newline at its end.
fn split(pem: &str) -> Vec<String> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    // Bundles are published, and what follows a certificate in a user's file may be a private key.
    let blocks = pem.split(BEGIN).skip(1).filter_map(|block| block.split_inclusive(END).next());
    blocks.map(|block| format!("{BEGIN}{}\n", block.trim_end())).collect()
}

#[cfg(test)]
mod tests {
    use super::Bundle;
    use crate::Authority;

    fn old_and_new() -> (Authority, Authority, Bundle) {
        let now = "2026-03-01T00:00:00Z".parse().unwrap();
        let (old, new) = (Authority::create("pg", now).unwrap(), Authority::create("pg", now).unwrap());
        let both = Bundle::from_pem(old.certificate_pem()).unwrap().with(new.certificate_pem()).unwrap();
        (old, new, both)
    }

    #[test]
    fn a_bundle_holds_each_authority_once_and_has_one_digest_in_any_order() {
        let (old, new, both) = old_and_new();
        let again = both.with(old.certificate_pem()).unwrap();
        assert_eq!(both, again);
        let other_way = Bundle::from_pem(new.certificate_pem()).unwrap().with(old.certificate_pem()).unwrap();
        assert_eq!(both.fingerprint(), other_way.fingerprint());
        assert_eq!(both.authorities(), [old.fingerprint(), new.fingerprint()].into());
        assert_eq!(Bundle::from_pem(&both.to_pem()).unwrap(), both);
    }

    #[test]
    fn a_bundle_forgets_all_but_the_wanted() {
        let (_, new, both) = old_and_new();
        let only = both.only(&[new.fingerprint()].into()).unwrap();
        assert_eq!(only, Bundle::from_pem(new.certificate_pem()).unwrap());
        assert!(both.only(&[].into()).is_err());
    }

    #[test]
    fn a_bundle_needs_a_valid_certificate() {
        assert!(Bundle::from_pem("").is_err());
        assert!(
            Bundle::from_pem("-----BEGIN CERTIFICATE-----\nrubbish\n-----END CERTIFICATE-----\n").is_err()
        );
    }
}
