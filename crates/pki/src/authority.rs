//! The certificate authority of a cluster, stored in a Secret.

use crate::{
    bundle::Fingerprint,
    leaf::{IssuedCertificate, Leaf},
    tls,
    validity::{self, Validity, ValidityError},
};
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData,
};
use std::fmt;
use thiserror::Error;

/// Ten years. Replacing an authority should be rare, because every member has to take part.
pub const AUTHORITY_LIFETIME: SignedDuration = SignedDuration::from_hours(24 * 3652);

/// A certificate's validity starts this long before its creation, because the clocks of nodes differ.
pub(crate) const BACKDATED: SignedDuration = SignedDuration::from_mins(10);

#[derive(Debug, Error)]
pub enum AuthorityError {
    #[error("cannot generate a key pair")]
    GenerateKey(#[source] rcgen::Error),
    #[error("{name:?} cannot be put in a certificate")]
    Name {
        name: String,
        #[source]
        source: rcgen::Error,
    },
    #[error("cannot sign the certificate")]
    Sign(#[source] rcgen::Error),
    /// The parser's error is left out, because it can quote a line of the key.
    #[error("cannot read the authority's private key; it must be PKCS#8 in PEM, without blank lines")]
    ReadKey,
    #[error("cannot read the authority's certificate")]
    ReadCertificate(#[source] rcgen::Error),
    /// For example, the certificate was replaced in the Secret, but its key was not.
    #[error("the authority's certificate and private key do not belong together")]
    Mismatch(#[source] tls::TlsError),
    #[error("cannot read the authority's validity")]
    Validity(#[source] ValidityError),
}

pub struct Authority {
    certificate_pem: String,
    key_pem: String,
    validity: Validity,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("validity", &self.validity).finish_non_exhaustive()
    }
}

impl Authority {
    /// Creates the authority of `cluster` with a new key (ECDSA P-256).
    ///
    /// OpenSSL finds an issuer by its subject, so an authority and its successor need different subjects. The
    /// subject therefore ends with the first eight hex digits of the public key's digest.
    pub fn create(cluster: &str, now: Timestamp) -> Result<Self, AuthorityError> {
        let key = generate_key()?;
        let digest = Fingerprint::of_der(&key.subject_public_key_info());
        let subject = format!("{cluster} CA {:.8}", digest.to_string());
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&subject);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        (params.not_before, params.not_after) = validity::period(now, AUTHORITY_LIFETIME);
        let certificate = params.self_signed(&key).map_err(AuthorityError::Sign)?;
        Self::from_pem(&certificate.pem(), &key.serialize_pem())
    }

    /// Parses an authority, and checks that the certificate and the key belong together.
    pub fn from_pem(certificate_pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        tls::keys_match(certificate_pem, key_pem).map_err(AuthorityError::Mismatch)?;
        let key = KeyPair::from_pem(key_pem).or(Err(AuthorityError::ReadKey))?;
        Issuer::from_ca_cert_pem(certificate_pem, key).map_err(AuthorityError::ReadCertificate)?;
        let validity = validity::validity(certificate_pem).map_err(AuthorityError::Validity)?;
        Ok(Self { certificate_pem: certificate_pem.into(), key_pem: key_pem.into(), validity })
    }

    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key, PKCS#8 PEM. Store it only in the authority's Secret.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of_pem(&self.certificate_pem)
    }

    pub fn validity(&self) -> Validity {
        self.validity
    }

    /// Issues a certificate with a new key for `leaf`. The certificate expires no later than the authority.
    pub fn issue(&self, leaf: &Leaf, now: Timestamp) -> Result<IssuedCertificate, AuthorityError> {
        let authority_key = KeyPair::from_pem(&self.key_pem).or(Err(AuthorityError::ReadKey))?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate_pem, authority_key)
            .map_err(AuthorityError::ReadCertificate)?;
        let key = generate_key()?;
        let params = leaf.params(now, self.validity)?;
        let certificate = params.signed_by(&key, &issuer).map_err(AuthorityError::Sign)?;
        Ok(IssuedCertificate { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() })
    }
}

fn generate_key() -> Result<KeyPair, AuthorityError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::GenerateKey)
}

pub(crate) fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

#[cfg(test)]
mod tests {
    use super::Authority;
    use crate::{Bundle, Leaf, needs_renewal, validity, verify_foreign_certificate};
    use jiff::{SignedDuration, Timestamp};

    fn now() -> Timestamp {
        "2026-03-01T00:00:00Z".parse().unwrap()
    }

    fn authority() -> Authority {
        Authority::create("pg", now()).unwrap()
    }

    #[test]
    fn an_authority_is_read_back_from_its_pem() {
        let made = authority();
        let read = Authority::from_pem(made.certificate_pem(), made.key_pem()).unwrap();
        assert_eq!(made.fingerprint(), read.fingerprint());
        assert!(!format!("{made:?}").contains("PRIVATE"));
    }

    #[test]
    fn a_certificate_with_another_key_is_refused() {
        let (one, two) = (authority(), authority());
        assert!(Authority::from_pem(one.certificate_pem(), two.key_pem()).is_err());
    }

    #[test]
    fn no_error_quotes_a_key_that_has_lost_its_line_breaks() {
        let made = authority();
        let certificate = made.certificate_pem();
        let key = made.key_pem();
        let secret = key.lines().nth(2).unwrap();
        let decimal = format!("{:?}", secret.as_bytes());
        let with_blank_line = key.replace("\n-----END", "\n\n-----END");
        let outcome = format!("{:?}", Authority::from_pem(certificate, &with_blank_line));
        assert!(key.lines().all(|line| !outcome.contains(line)));
        for separator in [" ", "\\n", ""] {
            let flat = key.replace('\n', separator);
            let combined = format!("{key}{certificate}").replace('\n', separator);
            let truncated = format!("-----BEGIN CERTIFICATE----- {flat}");
            for error in [
                format!("{:?}", Authority::from_pem(certificate, &flat).unwrap_err()),
                format!("{:?}", Authority::from_pem(&combined, key).unwrap_err()),
                format!("{:?}", verify_foreign_certificate(&combined, key, certificate, now()).unwrap_err()),
                format!("{:?}", Bundle::from_pem(&truncated).unwrap_err()),
            ] {
                assert!(!error.contains(secret) && !error.contains(decimal.trim_matches(['[', ']'])));
            }
        }
    }

    #[test]
    fn two_authorities_of_one_cluster_have_different_subjects() {
        let subject = |pem: &str| {
            let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
            pem.parse_x509().unwrap().subject().to_string()
        };
        let (one, two) = (authority(), authority());
        assert_ne!(subject(one.certificate_pem()), subject(two.certificate_pem()));
        assert!(subject(one.certificate_pem()).starts_with("CN=pg CA "));
    }

    #[test]
    fn a_leaf_is_renewed_after_two_thirds_of_its_life() {
        let authority = authority();
        let leaf = authority.issue(&Leaf::client("postgres"), now()).unwrap();
        let day = |days: i64| now() + SignedDuration::from_hours(24 * days);
        assert!(!needs_renewal(leaf.certificate_pem(), day(59)));
        assert!(needs_renewal(leaf.certificate_pem(), day(61)));
        assert!(needs_renewal("not a certificate", now()));
        let validity = validity(leaf.certificate_pem()).unwrap();
        assert!(validity.not_before < now() && validity.not_after >= day(90));
    }

    #[test]
    fn a_leaf_does_not_outlive_its_authority() {
        let authority = authority();
        let late = authority.validity().not_after - SignedDuration::from_hours(24);
        let leaf = authority.issue(&Leaf::client("postgres"), late).unwrap();
        assert_eq!(validity(leaf.certificate_pem()).unwrap().not_after, authority.validity().not_after);
    }
}
