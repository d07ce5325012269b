//! Holds this member's peer certificate and the CAs that it trusts. Both are always reloaded together (K10).

use std::sync::Arc;

use pki::{Bundle, BundleError, Fingerprint, TlsError};
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, ServerConfig};
use tokio::sync::watch;

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("cannot read the cluster's authorities")]
    Bundle(#[source] BundleError),
    #[error("cannot use the peer certificate")]
    Identity(#[source] TlsError),
}

#[derive(Debug)]
pub(super) struct Trust {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// The fingerprint of the CA bundle. Open connections are closed when it changes.
    authorities: Fingerprint,
    certificate: String,
}

impl Trust {
    pub(super) fn new(bundle: &str, certificate: &str, key: &str) -> Result<Self, TrustError> {
        let bundle = Bundle::from_pem(bundle).map_err(TrustError::Bundle)?;
        let mut client = pki::peer_client_config(&bundle, certificate, key).map_err(TrustError::Identity)?;
        let mut server = pki::peer_server_config(&bundle, certificate, key).map_err(TrustError::Identity)?;
        // Disable TLS session resumption, because it skips certificate verification. Full handshakes cost
        // little here, because connections are few and long-lived.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            authorities: bundle.fingerprint(),
            certificate: certificate.to_owned(),
        })
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.has_same_authorities(other) && self.certificate == other.certificate
    }

    pub(super) fn has_same_authorities(&self, other: &Self) -> bool {
        self.authorities == other.authorities
    }
}

/// Resolves when the trusted authorities differ from those in `since`.
pub(super) async fn trust_changed(trust: &mut watch::Receiver<Option<Arc<Trust>>>, since: &Trust) {
    let other = |now: &Option<Arc<Trust>>| now.as_ref().is_some_and(|now| !now.has_same_authorities(since));
    if trust.wait_for(other).await.is_err() {
        std::future::pending::<()>().await;
    }
}
