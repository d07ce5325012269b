//! A TCP relay between a standby and its upstream, which lets a test cut their link.
//!
//! Each pair of servers has its own relay, which forwards connections from a TCP port to the upstream's Unix
//! socket. A closed relay drops its existing connections, and drops each new connection immediately.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct Relay {
    port: u16,
    open: watch::Sender<bool>,
}

impl Relay {
    /// A relay to this socket, initially closed.
    pub(crate) async fn new(socket: PathBuf) -> Result<Self> {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = TcpListener::bind(any).await.context("listening for a relay")?;
        let port = listener.local_addr().context("asking for a relay's port")?.port();
        let (open, opened) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(pass(stream, socket.clone(), opened.clone()));
            }
        });
        Ok(Self { port, open })
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn set_open(&self, open: bool) {
        self.open.send_replace(open);
    }
}

async fn pass(mut from: TcpStream, socket: PathBuf, mut open: watch::Receiver<bool>) {
    if !*open.borrow_and_update() {
        return;
    }
    let Ok(mut to) = UnixStream::connect(socket).await else { return };
    tokio::select! {
        _ = open.wait_for(|open| !*open) => {}
        _ = tokio::io::copy_bidirectional(&mut from, &mut to) => {}
    }
}
