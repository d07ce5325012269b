//! Listeners that keep serving however many idle connections are opened.
//!
//! Any pod of a Kubernetes cluster may connect to any other, and the kubelet restarts a container whose probe
//! waits behind idle connections. So a listener here always accepts, and closes its oldest connection when it
//! has too many ([`ConnectionLimit`]). [`http::serve`] is an HTTP server that does so.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

mod bind;
mod connection_limit;
pub mod http;

pub use bind::{bind, bind_std};
pub use connection_limit::{ConnectionLimit, ConnectionSlot};

/// The pause after an error of the listener itself, such as too many open files.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the next connection, retrying after any error.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        // Let the accepted connections run first. Otherwise a burst of new connections could evict one whose
        // request has arrived but is not answered yet.
        tokio::task::yield_now().await;
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}
