//! The operator's client for asking a member for its copy of the record. The
//! client accepts an answer only if the server's certificate proves membership of the cluster (K10).
//!
//! The client connects to an IP address, without DNS (K5). It uses the member's host name only to verify the
//! member's certificate.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pki::{Bundle, BundleError, TlsError};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::frame;
use crate::question::{Question, RecordReply};

/// The timeout for a whole request, from connecting to receiving the answer.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum MemberClientError {
    #[error("cannot read the cluster's authorities")]
    Bundle(#[source] BundleError),
    #[error("cannot use the peer certificate")]
    Identity(#[source] TlsError),
}

/// Why a member did not answer. Each message is worded to follow the member's name: "pg-0 cannot be reached".
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("cannot be reached")]
    Connect(#[source] io::Error),
    #[error("does not prove that it is a member")]
    Handshake(#[source] io::Error),
    /// The member sent an invalid answer or closed the connection. A member closes the connection if it does
    /// not know the question or does not trust the client.
    #[error("does not answer the question")]
    Answer(#[source] io::Error),
    #[error("does not answer in time")]
    Timeout,
}

#[derive(Debug, Clone)]
pub struct MemberClient {
    client: Arc<ClientConfig>,
}

impl MemberClient {
    /// Creates a client that authenticates with `certificate` and `key`, and trusts the certificate
    /// authorities in `bundle`. All arguments are PEM.
    ///
    /// # Errors
    /// A certificate or the key cannot be parsed, or `key` does not match `certificate`.
    pub fn new(bundle: &str, certificate: &str, key: &str) -> Result<Self, MemberClientError> {
        let bundle = Bundle::from_pem(bundle).map_err(MemberClientError::Bundle)?;
        let mut client =
            pki::peer_client_config(&bundle, certificate, key).map_err(MemberClientError::Identity)?;
        client.resumption = Resumption::disabled();
        Ok(Self { client: Arc::new(client) })
    }

    /// Sends `question` to the address `at`. All members share one wildcard certificate, so the answer can
    /// come from a member other than `host` that has taken over the address. The answer names its sender.
    ///
    /// # Errors
    /// The member did not answer. The caller can conclude nothing about the member's copy of the record.
    pub async fn ask(&self, host: &str, at: SocketAddr, question: Question) -> Result<RecordReply, AskError> {
        timeout(ANSWER_TIMEOUT, self.connect_and_ask(host, at, question))
            .await
            .unwrap_or(Err(AskError::Timeout))
    }

    async fn connect_and_ask(
        &self,
        host: &str,
        at: SocketAddr,
        question: Question,
    ) -> Result<RecordReply, AskError> {
        let host = ServerName::try_from(host.to_owned()).map_err(io::Error::other);
        let host = host.map_err(AskError::Handshake)?;
        let stream = TcpStream::connect(at).await.map_err(AskError::Connect)?;
        stream.set_nodelay(true).map_err(AskError::Connect)?;
        let connector = TlsConnector::from(Arc::clone(&self.client));
        let mut stream = connector.connect(host, stream).await.map_err(AskError::Handshake)?;
        send_question(&mut stream, question).await.map_err(AskError::Answer)
    }
}

async fn send_question(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    question: Question,
) -> io::Result<RecordReply> {
    stream.write_all(&frame::encode(&question)?).await?;
    stream.flush().await?;
    let mut buffer = Vec::new();
    let answer = frame::read(stream, &mut buffer).await?;
    Ok(serde_json::from_slice(answer)?)
}
