//! Checks a server certificate that was issued by an authority other than the cluster's own.

use jiff::Timestamp;
use rustls::client::{WebPkiServerVerifier, danger::ServerCertVerifier as _};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

use crate::bundle::{Bundle, BundleError, Fingerprint};
use crate::tls::{TlsError, identity, provider, roots};

#[derive(Debug, thiserror::Error)]
pub enum ForeignCertificateError {
    #[error(transparent)]
    Unreadable(#[from] TlsError),
    #[error("ca.crt has no self-signed root certificate")]
    NoRoot(#[from] BundleError),
    #[error("the certificate has no DNS name among its subject alternative names")]
    NoName,
    #[error("the certificate cannot be verified with ca.crt")]
    Invalid(#[source] rustls::Error),
}

/// Verifies the certificate as a client would at time `at`. Returns a host name that the certificate covers.
pub fn verify_foreign_certificate(
    certificate_pem: &str,
    key_pem: &str,
    authorities_pem: &str,
    at: Timestamp,
) -> Result<String, ForeignCertificateError> {
    let (mut chain, _) = identity(certificate_pem, key_pem)?;
    let authorities = Bundle::from_pem(authorities_pem)?;
    chain.extend_from_slice(authorities.certificates());
    let (leaf, intermediates) = chain.split_first().ok_or(TlsError::NoCertificate)?;
    // libpq trusts a chain only if it ends with a self-signed certificate.
    let self_signed = authorities.certificates().iter().filter(|der| {
        parse_x509_certificate(der).is_ok_and(|(_, parsed)| parsed.issuer() == parsed.subject())
    });
    let anchors = roots(&authorities.only(&self_signed.map(|der| Fingerprint::of_der(der)).collect())?)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(anchors, provider()).build();
    let host = first_host(leaf).ok_or(ForeignCertificateError::NoName)?;
    let at = UnixTime::since_unix_epoch(at.as_duration().unsigned_abs());
    let outcome =
        verifier.map_err(TlsError::Verifier)?.verify_server_cert(leaf, intermediates, &host, &[], at);
    outcome.map_err(ForeignCertificateError::Invalid)?;
    Ok(host.to_str().into_owned())
}

fn first_host(certificate: &CertificateDer<'_>) -> Option<ServerName<'static>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => name.replacen('*', "member", 1).try_into().ok(),
        _ => None,
    })
}
