//! The proxy's TLS configurations, which follow the mounted files.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use pki::Bundle;
use ring::digest;
use rustls::client::Resumption;
use rustls::server::NoServerSessionStorage;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::parse_x509_certificate;
use x509_parser::signature_algorithm::SignatureAlgorithm;
use zeroize::Zeroizing;

use crate::Flags;
use crate::metrics::Metrics;

pub(crate) const ALPN: &[u8] = b"postgresql";
static ONLY_TLS_13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// The paths or the contents of the files, in the order in which `Tls::new` takes them. A side-car has none for its
/// clients.
type Files<T> = [T; 7];

pub(crate) struct Certificates {
    paths: Files<Option<PathBuf>>,
    loaded: RefCell<(Files<Zeroizing<String>>, Rc<Tls>)>,
}

pub(crate) struct ClientTls {
    pub(crate) acceptor: TlsAcceptor,
    /// The channel binding of the certificate that `acceptor` shows.
    pub(crate) end_point: Option<digest::Digest>,
    /// A name in that certificate. The other proxies show the same one.
    pub(crate) own_name: Option<ServerName<'static>>,
}

pub(crate) struct Tls {
    /// `None` in a side-car.
    pub(crate) for_clients: Option<ClientTls>,
    pub(crate) to_agents: TlsConnector,
    /// Also verifies the other proxies, whose certificate has the same issuer as PostgreSQL's.
    pub(crate) to_postgres: TlsConnector,
}

impl Certificates {
    pub(crate) fn load(flags: &Flags) -> anyhow::Result<Self> {
        let of_agents = |name| Some(flags.agent_tls.join(name));
        let of_clients = |name| Some(flags.server_tls.as_ref()?.join(name));
        let paths = [
            of_agents("tls.crt"),
            of_agents("tls.key"),
            of_agents("ca.crt"),
            of_clients("tls.crt"),
            of_clients("tls.key"),
            Some(flags.postgres_ca.clone()),
            of_agents(pki::MIN_TLS_VERSION_KEY),
        ];
        let contents = read(&paths)?;
        let tls = Rc::new(Tls::new(&contents, &paths)?);
        Ok(Self { paths, loaded: RefCell::new((contents, tls)) })
    }

    pub(crate) fn current(&self) -> Rc<Tls> {
        Rc::clone(&self.loaded.borrow().1)
    }

    /// Files that cannot be used leave the previous configurations in force. Open connections never change.
    pub(crate) async fn keep_reloading(self: Rc<Self>, metrics: Metrics) {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let outcome = self.reload().await;
            let was_stale = metrics.certificates_stale.set(outcome.is_err().into()) > 0;
            if let (Err(error), false) = (outcome, was_stale) {
                let error = telemetry::report(error.as_ref());
                tracing::warn!(error, "cannot load the certificates; the previous ones stay in use");
            }
        }
    }

    async fn reload(&self) -> anyhow::Result<()> {
        let paths = self.paths.clone();
        let contents = tokio::task::spawn_blocking(move || read(&paths)).await??;
        if contents != self.loaded.borrow().0 {
            let tls = Rc::new(Tls::new(&contents, &self.paths)?);
            self.loaded.replace((contents, tls));
            tracing::info!("loaded new certificates");
        }
        Ok(())
    }
}

fn read(paths: &Files<Option<PathBuf>>) -> anyhow::Result<Files<Zeroizing<String>>> {
    let mut contents = Files::<Zeroizing<String>>::default();
    for (content, path) in contents.iter_mut().zip(paths) {
        let Some(path) = path else { continue };
        **content = match std::fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound && path.ends_with(pki::MIN_TLS_VERSION_KEY) => {
                continue;
            }
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
    }
    Ok(contents)
}

impl Tls {
    fn new(
        files: &Files<Zeroizing<String>>,
        [.., server_key_path, _, _]: &Files<Option<PathBuf>>,
    ) -> anyhow::Result<Self> {
        let [own_certificate, own_key, cluster_ca, server_certificate, server_key, postgres_ca, oldest] =
            files;
        let versions = if oldest.trim() == "1.3" { ONLY_TLS_13 } else { rustls::DEFAULT_VERSIONS };
        let cluster_ca = Bundle::from_pem(cluster_ca).context("use ca.crt of --agent-tls")?;
        let mut to_agents =
            pki::proxy_client_config(&cluster_ca, own_certificate, own_key).context("use --agent-tls")?;
        to_agents.resumption = Resumption::disabled();

        let for_clients = server_key_path
            .as_ref()
            .map(|_| ClientTls::new(server_certificate, server_key, versions))
            .transpose()?;

        let mut roots = RootCertStore::empty();
        for authority in Bundle::from_pem(postgres_ca).context("use --postgres-ca")?.certificates() {
            roots.add(authority.clone()).context("use --postgres-ca")?;
        }
        let mut to_postgres = ClientConfig::builder_with_provider(pki::provider())
            .with_protocol_versions(versions)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        to_postgres.resumption = Resumption::disabled();

        Ok(Self {
            for_clients,
            to_agents: Arc::new(to_agents).into(),
            to_postgres: Arc::new(to_postgres).into(),
        })
    }
}

impl ClientTls {
    fn new(
        certificate: &str,
        key: &str,
        versions: &[&'static SupportedProtocolVersion],
    ) -> anyhow::Result<Self> {
        let (chain, key) = pki::identity(certificate, key).context("use --server-tls")?;
        let shown = chain.first().context("tls.crt of --server-tls has no certificate")?;
        let (end_point, own_name) = (end_point(shown), pki::first_host(shown));
        let mut config = ServerConfig::builder_with_provider(pki::provider())
            .with_protocol_versions(versions)?
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .context("use --server-tls")?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed connection could have seen another certificate than the one that `end_point` describes.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { acceptor: Arc::new(config).into(), end_point, own_name })
    }
}

/// The channel binding `tls-server-end-point` of RFC 5929: the certificate's digest, with the hash function of
/// its signature. Some signatures, such as Ed25519, define none.
pub(crate) fn end_point(certificate: &CertificateDer<'_>) -> Option<digest::Digest> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let identifier = match SignatureAlgorithm::try_from(&parsed.signature_algorithm) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => parsed.signature_algorithm.algorithm.to_id_string(),
    };
    // Each line has the identifiers for RSA, for ECDSA, and of the hash function itself.
    let algorithm = match identifier.as_str() {
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" | "2.16.840.1.101.3.4.2.1" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate))
}
