//! Verifies a proxy's client certificate. The verifier of rustls cannot, because it demands `clientAuth`.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{self, WebPkiSupportedAlgorithms},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

/// [`crate::PROXY_USAGE`] in DER, without tag and length.
const USAGE: &[u8] = &[0x69, 0xd4, 0xc8, 0x8a, 0xdf, 0xc2, 0xa6, 0xd9, 0xa5, 0x23];
/// The same for [`crate::SIDECAR_USAGE`].
const SIDECAR_USAGE: &[u8] = &[0x69, 0xd4, 0xc8, 0x8a, 0xdf, 0xc2, 0xa6, 0xd9, 0xa5, 0x24];

#[derive(Debug)]
pub(super) struct ProxyClientVerifier {
    roots: Arc<RootCertStore>,
    subjects: Vec<DistinguishedName>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ProxyClientVerifier {
    pub(super) fn new(roots: Arc<RootCertStore>) -> Self {
        let algorithms = super::provider().signature_verification_algorithms;
        Self { subjects: roots.subjects(), roots, algorithms }
    }
}

impl ClientCertVerifier for ProxyClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let invalid = |error: webpki::Error| CertificateError::Other(OtherError(Arc::new(error)));
        let certificate = EndEntityCert::try_from(end_entity).map_err(invalid)?;
        let usage = if super::is_sidecar(end_entity) { SIDECAR_USAGE } else { USAGE };
        let (algorithms, usage) = (self.algorithms.all, KeyUsage::required(usage));
        certificate
            .verify_for_usage(algorithms, &self.roots.roots, intermediates, now, usage, None, None)
            .map_err(invalid)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
