//! Runs the agent of the last release in a member. xtask provides it to tests with the tag `released-agent`.
//!
//! That program takes no kubeconfig: it reads a pod's service account, and speaks TLS to the API server.
//! So each member gets the files of a service account, and a TLS port in front of the fake API server.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::Result;
use jiff::Timestamp;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

use crate::objects::NAMESPACE;

const HOST: &str = "localhost";

/// Whether the developer wants every member to run the release, to see that a test finds its fault.
pub(crate) fn is_wanted_everywhere() -> bool {
    std::env::var("MATRIARCH_RELEASED_AGENT").is_ok_and(|value| value == "all")
}

pub(crate) struct ReleasedAgent {
    api_port: u16,
}

impl ReleasedAgent {
    /// `directory` is the member's working directory, and `api` the address of the fake API server.
    pub(crate) fn prepare(directory: &Path, member: &str, api: &str) -> Result<Self> {
        let authority = pki::Authority::create("api", Timestamp::now())?;
        // xtask links the usual path of a service account to this folder of each process's working directory.
        let account = directory.join("service-account");
        fs::create_dir_all(&account)?;
        fs::write(account.join("ca.crt"), authority.certificate_pem())?;
        fs::write(account.join("namespace"), NAMESPACE)?;
        fs::write(account.join("token"), member)?;

        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let api_port = listener.local_addr()?.port();
        tokio::spawn(serve(TcpListener::from_std(listener)?, acceptor(&authority)?, api.to_owned()));
        Ok(Self { api_port })
    }

    pub(crate) fn command() -> Command {
        Command::new(std::env::var_os("MATRIARCH_RELEASED_PROGRAM").expect("the tag `released-agent`"))
    }

    /// The variables by which a pod finds the API server.
    pub(crate) fn variables(&self) -> [(&'static str, String); 2] {
        [("KUBERNETES_SERVICE_HOST", HOST.to_owned()), ("KUBERNETES_SERVICE_PORT", self.api_port.to_string())]
    }
}

fn acceptor(authority: &pki::Authority) -> Result<TlsAcceptor> {
    let issued = authority.issue(&pki::Leaf::server(vec![HOST.to_owned()]), Timestamp::now())?;
    let certificate = CertificateDer::from_pem_slice(issued.certificate_pem().as_bytes())?;
    let key = PrivateKeyDer::from_pem_slice(issued.key_pem().as_bytes())?;
    let config = ServerConfig::builder_with_provider(pki::provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, api: String) {
    while let Ok((agent, _)) = listener.accept().await {
        tokio::spawn(relay(agent, tls.clone(), api.clone()));
    }
}

async fn relay(agent: TcpStream, tls: TlsAcceptor, api: String) -> std::io::Result<()> {
    let mut server = TcpStream::connect(api).await?;
    server.set_nodelay(true)?;
    agent.set_nodelay(true)?;
    let mut agent = tls.accept(agent).await?;
    tokio::io::copy_bidirectional(&mut agent, &mut server).await.map(drop)
}
