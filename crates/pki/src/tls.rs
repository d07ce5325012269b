//! rustls configurations that trust only the certificate authorities of one cluster (its [`Bundle`]).
//!
//! The *peer channel* is the connection between two agents. Both ends need a certificate with the extended
//! key usage [`PEER_USAGE`]. The same authority also signs PostgreSQL's server certificate and the client
//! certificates of roles. Those certificates lack this usage, so the peer channel refuses them.
//!
//! The *proxy channel* leads from a session proxy to an agent. The agent shows its peer certificate, and the
//! proxy one with [`PROXY_USAGE`] or [`SIDECAR_USAGE`](crate::SIDECAR_USAGE), which no other port accepts.

mod proxy_verifier;

use crate::{
    bundle::Bundle,
    leaf::{PEER_USAGE, PROXY_USAGE},
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error as RustlsError,
    RootCertStore, ServerConfig, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject};
use std::sync::Arc;
use thiserror::Error;

/// No variant keeps the PEM parser's error. That quotes a line, which is the whole key if line breaks were
/// lost.
#[derive(Debug, Error)]
pub enum TlsError {
    #[error("the certificate is not PEM; check its line breaks")]
    Certificate,
    #[error("no certificate in the PEM")]
    NoCertificate,
    #[error("the private key is not PEM without a passphrase; check its line breaks")]
    Key,
    /// For example, the certificate was replaced in the Secret, but its key was not.
    #[error("certificate and private key do not belong together")]
    Mismatch(#[source] RustlsError),
    #[error(
        "this kind of private key is not supported: use ECDSA with P-256 or P-384, or RSA with 2048, 3072 or 4096 bits"
    )]
    UnsupportedKey,
    #[error("cannot trust an authority of the bundle")]
    Trust(#[source] RustlsError),
    #[error("cannot build the verifier")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
    #[error("cannot build the configuration")]
    Build(#[source] RustlsError),
}

/// Checks that certificate and private key belong together. Call this before loading a new pair (K10).
pub fn keys_match(certificate_pem: &str, key_pem: &str) -> Result<(), TlsError> {
    identity(certificate_pem, key_pem).map(drop)
}

/// The server side of the peer channel. It requires TLS 1.3 and a peer certificate of this cluster.
pub fn peer_server_config(
    bundle: &Bundle,
    certificate_pem: &str,
    key_pem: &str,
) -> Result<ServerConfig, TlsError> {
    server_config(Clients::Peers, bundle, certificate_pem, key_pem)
}

/// The agent's side of the proxy channel. It shows the member's peer certificate, and requires TLS 1.3 and a
/// proxy's certificate of this cluster.
pub fn proxy_server_config(
    bundle: &Bundle,
    peer_certificate_pem: &str,
    peer_key_pem: &str,
) -> Result<ServerConfig, TlsError> {
    server_config(Clients::Proxies(roots(bundle)?), bundle, peer_certificate_pem, peer_key_pem)
}

/// The proxy's side of the proxy channel. It accepts only a peer certificate. Callers connect to an IP
/// address, but must pass the host name of any member as the TLS server name.
pub fn proxy_client_config(
    bundle: &Bundle,
    proxy_certificate_pem: &str,
    proxy_key_pem: &str,
) -> Result<ClientConfig, TlsError> {
    peer_client_config(bundle, proxy_certificate_pem, proxy_key_pem)
}

fn server_config(
    clients: Clients,
    bundle: &Bundle,
    certificate_pem: &str,
    key_pem: &str,
) -> Result<ServerConfig, TlsError> {
    let webpki = WebPkiClientVerifier::builder_with_provider(roots(bundle)?, provider())
        .build()
        .map_err(TlsError::Verifier)?;
    let (chain, key) = identity(certificate_pem, key_pem)?;
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::Build)?
        .with_client_cert_verifier(Arc::new(ClientVerifier(webpki, clients)))
        .with_single_cert(chain, key)
        .map_err(TlsError::Build)
}

/// The client side of the peer channel. Callers connect to an IP address, but must pass the member's host
/// name as the TLS server name (K5).
pub fn peer_client_config(
    bundle: &Bundle,
    certificate_pem: &str,
    key_pem: &str,
) -> Result<ClientConfig, TlsError> {
    let (chain, key) = identity(certificate_pem, key_pem)?;
    let webpki = WebPkiServerVerifier::builder_with_provider(roots(bundle)?, provider())
        .build()
        .map_err(TlsError::Verifier)?;
    ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::Build)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PeerServerVerifier(webpki)))
        .with_client_auth_cert(chain, key)
        .map_err(TlsError::Build)
}

/// Whether the certificate has [`PEER_USAGE`]. This does not verify the signature; the caller must do that.
fn is_peer(certificate: &CertificateDer<'_>) -> bool {
    has_usage(certificate, PEER_USAGE)
}

/// Whether a certificate that the proxy channel has accepted is that of a side-car.
pub fn is_sidecar(certificate: &CertificateDer<'_>) -> bool {
    !has_usage(certificate, PROXY_USAGE)
}

fn has_usage(certificate: &CertificateDer<'_>, wanted: [u64; 3]) -> bool {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else { return false };
    let Ok(Some(usage)) = parsed.extended_key_usage() else { return false };
    usage.value.other.iter().any(|oid| oid.iter().is_some_and(|arcs| arcs.eq(wanted)))
}

/// The cryptography of every TLS connection.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange; deny.toml says why we keep to it")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub(crate) fn roots(bundle: &Bundle) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for authority in bundle.certificates() {
        roots.add(authority.clone()).map_err(TlsError::Trust)?;
    }
    Ok(Arc::new(roots))
}

/// Parses a certificate chain and its private key, and checks that they belong together.
pub fn identity(
    certificate_pem: &str,
    key_pem: &str,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
    let chain = CertificateDer::pem_slice_iter(certificate_pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .or(Err(TlsError::Certificate))?;
    if chain.is_empty() {
        return Err(TlsError::NoCertificate);
    }
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).or(Err(TlsError::Key))?;
    let signer =
        provider().key_provider.load_private_key(key.clone_key()).or(Err(TlsError::UnsupportedKey))?;
    CertifiedKey::new(chain.clone(), signer).keys_match().map_err(TlsError::Mismatch)?;
    Ok((chain, key))
}

fn require_peer(certificate: &CertificateDer<'_>) -> Result<(), RustlsError> {
    if is_peer(certificate) { Ok(()) } else { Err(CertificateError::InvalidPurpose.into()) }
}

/// Whom a channel admits.
#[derive(Debug)]
enum Clients {
    Peers,
    Proxies(Arc<RootCertStore>),
}

#[derive(Debug)]
struct ClientVerifier(Arc<dyn ClientCertVerifier>, Clients);

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, RustlsError> {
        if let Clients::Proxies(roots) = &self.1 {
            return proxy_verifier::verify(roots, end_entity, intermediates, now);
        }
        let verified = self.0.verify_client_cert(end_entity, intermediates, now)?;
        require_peer(end_entity).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[derive(Debug)]
struct PeerServerVerifier(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for PeerServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        let verified =
            self.0.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)?;
        require_peer(end_entity).map(|()| verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Bundle, identity, keys_match, peer_client_config, peer_server_config, provider, proxy_client_config,
        proxy_server_config, roots,
    };
    use crate::{Authority, IssuedCertificate, Leaf, names};
    use jiff::Timestamp;
    use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};
    use std::sync::Arc;

    struct ClusterPki {
        authority: Authority,
        bundle: Bundle,
    }

    impl ClusterPki {
        fn new() -> Self {
            let authority = Authority::create("pg", Timestamp::now()).unwrap();
            let bundle = Bundle::from_pem(authority.certificate_pem()).unwrap();
            Self { authority, bundle }
        }

        fn issue(&self, leaf: &Leaf) -> IssuedCertificate {
            self.authority.issue(leaf, Timestamp::now()).unwrap()
        }

        fn peer(&self) -> IssuedCertificate {
            self.issue(&Leaf::peer("pg", names::peer_names("pg", "shop")))
        }

        fn peer_server(&self, with: &IssuedCertificate) -> ServerConfig {
            peer_server_config(&self.bundle, with.certificate_pem(), with.key_pem()).unwrap()
        }

        fn peer_client(&self, with: &IssuedCertificate) -> ClientConfig {
            peer_client_config(&self.bundle, with.certificate_pem(), with.key_pem()).unwrap()
        }

        fn proxy_server(&self, with: &IssuedCertificate) -> ServerConfig {
            proxy_server_config(&self.bundle, with.certificate_pem(), with.key_pem()).unwrap()
        }

        fn proxy_client(&self, with: &IssuedCertificate) -> ClientConfig {
            proxy_client_config(&self.bundle, with.certificate_pem(), with.key_pem()).unwrap()
        }

        fn anonymous_client(&self) -> ClientConfig {
            let builder =
                ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
            builder.unwrap().with_root_certificates(roots(&self.bundle).unwrap()).with_no_client_auth()
        }
    }

    fn handshake(client: ClientConfig, server: ServerConfig, name: &str) -> Result<(), rustls::Error> {
        let name = name.to_owned().try_into().unwrap();
        let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
        let mut server = ServerConnection::new(Arc::new(server)).unwrap();
        for _ in 0..10 {
            let mut wire = Vec::new();
            client.write_tls(&mut wire).unwrap();
            server.read_tls(&mut wire.as_slice()).unwrap();
            server.process_new_packets()?;
            let mut wire = Vec::new();
            server.write_tls(&mut wire).unwrap();
            client.read_tls(&mut wire.as_slice()).unwrap();
            client.process_new_packets()?;
            if !client.is_handshaking() && !server.is_handshaking() {
                return Ok(());
            }
        }
        Err(rustls::Error::HandshakeNotComplete)
    }

    const POD: &str = "pg-1.pg-pods.shop.svc";

    #[test]
    fn members_of_one_cluster_accept_each_other() {
        let cluster = ClusterPki::new();
        let (one, two) = (cluster.peer(), cluster.peer());
        handshake(cluster.peer_client(&one), cluster.peer_server(&two), POD).unwrap();
    }

    #[test]
    fn a_stranger_is_refused() {
        let (cluster, stranger) = (ClusterPki::new(), ClusterPki::new());
        let (ours, theirs) = (cluster.peer(), stranger.peer());
        // `theirs` has this cluster's names, but comes from another authority. Both ends refuse it.
        assert!(handshake(cluster.peer_client(&theirs), cluster.peer_server(&ours), POD).is_err());
        assert!(handshake(cluster.peer_client(&ours), cluster.peer_server(&theirs), POD).is_err());
    }

    #[test]
    fn a_client_certificate_is_no_peer() {
        let cluster = ClusterPki::new();
        let (peer, role) = (cluster.peer(), cluster.issue(&Leaf::client("postgres")));
        assert!(handshake(cluster.peer_client(&role), cluster.peer_server(&peer), POD).is_err());
        let server = cluster.issue(&Leaf::server(names::server_names("pg", "shop", &["pgwrite"])));
        assert!(handshake(cluster.peer_client(&peer), cluster.peer_server(&server), POD).is_err());
        assert!(handshake(cluster.peer_client(&server), cluster.peer_server(&peer), POD).is_err());
    }

    #[test]
    fn the_proxy_channel_admits_only_a_current_proxy_of_this_cluster() {
        let cluster = ClusterPki::new();
        let (peer, leaf) = (cluster.peer(), Leaf::proxy("pg"));
        let connect = |with| handshake(cluster.proxy_client(&with), cluster.proxy_server(&peer), POD);
        connect(cluster.issue(&leaf)).unwrap();
        connect(cluster.issue(&Leaf::sidecar("pg"))).unwrap();
        assert!(connect(ClusterPki::new().issue(&Leaf::sidecar("pg"))).is_err());
        let long_ago = Timestamp::now() - jiff::SignedDuration::from_hours(24 * 91);
        assert!(connect(cluster.authority.issue(&leaf, long_ago).unwrap()).is_err());
        assert!(connect(ClusterPki::new().issue(&leaf)).is_err());
        assert!(connect(cluster.peer()).is_err());
        assert!(connect(cluster.issue(&Leaf::client("postgres"))).is_err());
        assert!(handshake(cluster.anonymous_client(), cluster.proxy_server(&peer), POD).is_err());
    }

    #[test]
    fn a_proxy_is_no_peer_and_listens_only_to_peers() {
        let cluster = ClusterPki::new();
        let (peer, proxy) = (cluster.peer(), cluster.issue(&Leaf::proxy("pg")));
        assert!(handshake(cluster.proxy_client(&proxy), cluster.peer_server(&peer), POD).is_err());
        let server = cluster.issue(&Leaf::server(names::server_names("pg", "shop", &["pgwrite"])));
        assert!(handshake(cluster.proxy_client(&proxy), cluster.proxy_server(&server), POD).is_err());
    }

    #[test]
    fn a_client_without_a_certificate_is_refused() {
        let cluster = ClusterPki::new();
        assert!(handshake(cluster.anonymous_client(), cluster.peer_server(&cluster.peer()), POD).is_err());
    }

    #[test]
    fn a_peer_of_another_name_is_refused() {
        let cluster = ClusterPki::new();
        let (one, two) = (cluster.peer(), cluster.peer());
        assert!(
            handshake(cluster.peer_client(&one), cluster.peer_server(&two), "pg-1.other-pods.shop.svc")
                .is_err()
        );
    }

    #[test]
    fn during_a_rotation_both_authorities_are_trusted() {
        let (old, new) = (ClusterPki::new(), ClusterPki::new());
        let both = Bundle::from_pem(&(old.bundle.to_pem() + &new.bundle.to_pem())).unwrap();
        let (one, two) = (old.peer(), new.peer());
        let client = peer_client_config(&both, one.certificate_pem(), one.key_pem()).unwrap();
        let server = peer_server_config(&both, two.certificate_pem(), two.key_pem()).unwrap();
        handshake(client, server, POD).unwrap();
    }

    #[test]
    fn an_expired_peer_is_refused() {
        let cluster = ClusterPki::new();
        let long_ago = Timestamp::now() - jiff::SignedDuration::from_hours(24 * 91);
        let leaf = Leaf::peer("pg", names::peer_names("pg", "shop"));
        let expired = cluster.authority.issue(&leaf, long_ago).unwrap();
        assert!(handshake(cluster.peer_client(&cluster.peer()), cluster.peer_server(&expired), POD).is_err());
    }

    #[test]
    fn ordinary_clients_verify_services() {
        let cluster = ClusterPki::new();
        let server = cluster.issue(&Leaf::server(names::server_names("pg", "shop", &["pgwrite"])));
        let (chain, key) = identity(server.certificate_pem(), server.key_pem()).unwrap();
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = builder.unwrap().with_no_client_auth().with_single_cert(chain, key).unwrap();
        for name in ["pgwrite", "pgwrite.shop.svc", "pg-2.pg-pods.shop.svc.cluster.local", "localhost"] {
            handshake(cluster.anonymous_client(), config.clone(), name).unwrap();
        }
    }

    #[test]
    fn a_key_of_another_certificate_is_noticed() {
        let cluster = ClusterPki::new();
        let (one, two) = (cluster.peer(), cluster.peer());
        keys_match(one.certificate_pem(), one.key_pem()).unwrap();
        assert!(keys_match(one.certificate_pem(), two.key_pem()).is_err());
    }
}
