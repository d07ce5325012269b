//! Takes a cancel request to the session with its key, on this proxy or on another one.
//!
//! A client sends its next statement when its cancel connection closes. So each step waits for the next to
//! close first; otherwise the request could hit that statement.
//!
//! A key does not name its proxy, because protocol 3.0 has no room for that. A forwarded request has a
//! request code of its own, because its source address could be a client's too.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls_pki_types::ServerName;
use session::startup::CancelKey;
use tokio::io::AsyncReadExt as _;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::process::Proxy;
use crate::sessions::Notice;
use crate::stream::{self, Stream};

const TIMEOUT: Duration = Duration::from_secs(10);

/// A request from a client, which came with or without TLS.
pub(crate) async fn deliver_or_forward(proxy: &Proxy, key: &CancelKey, tls: bool) {
    if proxy.sessions.find(key).is_some() {
        deliver(proxy, key).await;
        return;
    }
    proxy.metrics.count_cancel("forwarded");
    let (mut others, certificates) = (JoinSet::new(), proxy.certificates.current());
    for address in proxy.agents.other_proxies() {
        let name = certificates.for_clients.as_ref().and_then(|tls| tls.own_name.clone());
        let name = name.unwrap_or_else(|| address.ip().into());
        let tls = tls.then(|| (name, certificates.to_postgres.clone()));
        others.spawn_local(send(address, tls, key.forwarded_request()));
    }
    // Do not wait for a dead proxy if another one has the session.
    while let Some(answer) = others.join_next().await {
        if matches!(answer, Ok(true)) {
            break;
        }
    }
}

/// Returns whether the session is on this proxy.
pub(crate) async fn deliver(proxy: &Proxy, key: &CancelKey) -> bool {
    let (done, finished) = oneshot::channel();
    let is_known = proxy.sessions.find(key).map(|session| session.post(Notice::Cancel(done))).is_some();
    proxy.metrics.count_cancel(if is_known { "delivered" } else { "unknown" });
    let _ = finished.await;
    is_known
}

/// Sends `request` to a server or a proxy, and waits until that closes the connection. Returns whether it
/// answered, which only the proxy with the session does.
pub(crate) async fn send(
    address: SocketAddr,
    tls: Option<(ServerName<'static>, TlsConnector)>,
    request: Vec<u8>,
) -> bool {
    let exchange = async {
        let mut stream: Stream = match tls {
            Some((name, connector)) => Box::new(stream::connect_with_tls(address, name, &connector).await?),
            None => Box::new(stream::connect(address).await?),
        };
        stream::send(&mut stream, &request).await?;
        io::Result::Ok(stream.read_u8().await.is_ok())
    };
    timeout(TIMEOUT, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
        tracing::debug!(%address, %error, "cannot pass a cancel request on");
        false
    })
}
