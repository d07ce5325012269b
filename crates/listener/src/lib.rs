//! TCP listeners that keep serving, no matter how many idle connections clients open.
//!
//! Any pod in a Kubernetes cluster can open idle connections to any other pod. If those connections blocked
//! the liveness probe, the kubelet would restart the container. So these listeners always accept, and close
//! their oldest connection when they have too many ([`ConnectionLimit`]). [`http::serve`] is an HTTP server
//! that works this way.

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
        // Yield, so that the tasks of accepted connections run first. Otherwise a burst of new connections
        // could evict a connection whose request has arrived but has not been answered yet.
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
