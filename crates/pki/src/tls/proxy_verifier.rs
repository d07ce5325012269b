//! Verifies a proxy's client certificate. The verifier of rustls cannot, because it demands `clientAuth`.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError, RootCertStore, server::danger::ClientCertVerified};
use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

/// [`crate::PROXY_USAGE`] in DER, without tag and length.
const USAGE: &[u8] = &[0x69, 0xd4, 0xc8, 0x8a, 0xdf, 0xc2, 0xa6, 0xd9, 0xa5, 0x23];
/// The same for [`crate::SIDECAR_USAGE`].
const SIDECAR_USAGE: &[u8] = &[0x69, 0xd4, 0xc8, 0x8a, 0xdf, 0xc2, 0xa6, 0xd9, 0xa5, 0x24];

pub(super) fn verify(
    roots: &RootCertStore,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<ClientCertVerified, Error> {
    let invalid = |error: webpki::Error| CertificateError::Other(OtherError(Arc::new(error)));
    let certificate = EndEntityCert::try_from(end_entity).map_err(invalid)?;
    let usage = KeyUsage::required(if super::is_sidecar(end_entity) { SIDECAR_USAGE } else { USAGE });
    let algorithms = super::provider().signature_verification_algorithms.all;
    certificate
        .verify_for_usage(algorithms, &roots.roots, intermediates, now, usage, None, None)
        .map_err(invalid)?;
    Ok(ClientCertVerified::assertion())
}
