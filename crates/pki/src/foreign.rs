//! Checks a server certificate that was issued by an authority other than the cluster's own.

use jiff::Timestamp;
use rustls::CertificateError;
use rustls::client::{WebPkiServerVerifier, danger::ServerCertVerifier as _, verify_server_name};
use rustls::server::ParsedCertificate;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, oid_registry::OID_SIG_ED25519,
    parse_x509_certificate,
};

use crate::bundle::{Bundle, BundleError, Fingerprint};
use crate::tls::{TlsError, identity, provider, roots};

#[derive(Debug, thiserror::Error)]
pub enum ForeignCertificateError {
    #[error(transparent)]
    Unreadable(#[from] TlsError),
    #[error("tls.key has no private key in PEM that is readable without a passphrase")]
    NoKey,
    #[error("tls.key and the first certificate in tls.crt do not belong together")]
    Mismatch,
    #[error("ca.crt has no self-signed root certificate")]
    NoRoot(#[from] BundleError),
    #[error("the certificate has no DNS name among its subject alternative names")]
    NoName,
    #[error("the certificate is that of an authority (CA:TRUE): let it sign one for the server")]
    IsAuthority,
    #[error(
        "the certificate or an intermediate has a kind of signature that is not supported: have it signed with RSA and \
         SHA-256, SHA-384 or SHA-512, or with ECDSA on P-256 or P-384 and SHA-256 or SHA-384"
    )]
    UnsupportedSignature,
    #[error(
        "the certificate depends on an authority that is expired, is not valid yet, or lacks the key usage keyCertSign, \
         so psql and standbys cannot verify it"
    )]
    UnusableAuthority,
    #[error("the certificate's key usage lacks digitalSignature, so psql and standbys cannot verify it")]
    KeyUsage,
    #[error("the certificate cannot be verified with ca.crt")]
    Invalid(#[source] rustls::Error),
}

/// A property of a valid certificate that keeps libpq from logging in, but neither standbys nor all other drivers.
#[derive(Debug, thiserror::Error)]
pub enum LibpqFault {
    /// Channel binding hashes the certificate with the hash function of its signature, and Ed25519 names none.
    #[error(
        "the certificate is signed with Ed25519, so psql and other clients with channel binding cannot log in with a \
         password: have it signed by an authority with an RSA or ECDSA key"
    )]
    NoChannelBinding,
}

/// Verifies the certificate as a client would at time `at`. Returns a host name that the certificate covers.
pub fn verify_foreign_certificate(
    certificate_pem: &str,
    key_pem: &str,
    authorities_pem: &str,
    at: Timestamp,
) -> Result<String, ForeignCertificateError> {
    let (chain, _) = identity(certificate_pem, key_pem).map_err(|error| match error {
        TlsError::Key => ForeignCertificateError::NoKey,
        TlsError::Mismatch(rustls::Error::InconsistentKeys(_)) => ForeignCertificateError::Mismatch,
        other => other.into(),
    })?;
    let authorities = Bundle::from_pem(authorities_pem)?;
    let (leaf, intermediates) = chain.split_first().ok_or(TlsError::NoCertificate)?;
    let host = first_host(leaf).ok_or(ForeignCertificateError::NoName)?;
    if is(leaf, |leaf| leaf.is_ca()) {
        return Err(ForeignCertificateError::IsAuthority);
    }
    let verify = |is_usable: &dyn Fn(&X509Certificate<'_>) -> bool| {
        let all = intermediates.iter().chain(authorities.certificates());
        // A self-signed leaf is its own root, and needs no right to sign others.
        let usable: Vec<_> = all.filter(|der| *der == leaf || is(der, is_usable)).cloned().collect();
        // libpq trusts a chain only if it ends with a self-signed certificate.
        let self_signed = usable.iter().filter(|der| is(der, |it| it.issuer() == it.subject()));
        let anchors = authorities.only(&self_signed.map(|der| Fingerprint::of_der(der)).collect())?;
        verify_chain(leaf, &usable, &anchors, &host, at)
    };
    verify(&|_| true)?;
    // OpenSSL, which libpq uses, also checks key usages and the dates of the root. rustls does not.
    verify(&|authority| can_sign(authority, at)).or(Err(ForeignCertificateError::UnusableAuthority))?;
    if !is(leaf, can_serve) {
        return Err(ForeignCertificateError::KeyUsage);
    }
    Ok(host.to_str().into_owned())
}

pub fn find_libpq_fault(certificate_pem: &str) -> Option<LibpqFault> {
    let leaf = CertificateDer::from_pem_slice(certificate_pem.as_bytes()).ok()?;
    is(&leaf, |leaf| leaf.signature_algorithm.algorithm == OID_SIG_ED25519)
        .then_some(LibpqFault::NoChannelBinding)
}

/// Whether a client that connects to `host` accepts the names in the certificate.
pub fn covers_host(certificate_pem: &str, host: &str) -> bool {
    let Ok(leaf) = CertificateDer::from_pem_slice(certificate_pem.as_bytes()) else { return false };
    let (Ok(leaf), Ok(host)) = (ParsedCertificate::try_from(&leaf), ServerName::try_from(host)) else {
        return false;
    };
    verify_server_name(&leaf, &host).is_ok()
}

fn verify_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    anchors: &Bundle,
    host: &ServerName<'_>,
    at: Timestamp,
) -> Result<(), ForeignCertificateError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(roots(anchors)?, provider()).build();
    let at = UnixTime::since_unix_epoch(at.as_duration().unsigned_abs());
    match verifier.map_err(TlsError::Verifier)?.verify_server_cert(leaf, intermediates, host, &[], at) {
        Ok(_) => Ok(()),
        Err(rustls::Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        )) => Err(ForeignCertificateError::UnsupportedSignature),
        Err(other) => Err(ForeignCertificateError::Invalid(other)),
    }
}

fn is(certificate: &CertificateDer<'_>, test: impl Fn(&X509Certificate<'_>) -> bool) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| test(&parsed))
}

fn can_sign(authority: &X509Certificate<'_>, at: Timestamp) -> bool {
    let validity = authority.validity();
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&at.as_second())
        && authority.key_usage().ok().flatten().is_none_or(|usage| usage.value.key_cert_sign())
}

fn can_serve(leaf: &X509Certificate<'_>) -> bool {
    let usage = leaf.key_usage().ok().flatten().map(|usage| usage.value);
    usage.is_none_or(|usage| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement())
}

/// A host for which the certificate is valid, made from its first DNS name.
pub fn first_host(certificate: &CertificateDer<'_>) -> Option<ServerName<'static>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => name.replacen('*', "member", 1).try_into().ok(),
        _ => None,
    })
}
