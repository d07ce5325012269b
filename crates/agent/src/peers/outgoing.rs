//! Runs one task per peer, which connects, sends announcements, and reconnects.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ha::announcement::HEARTBEAT;
use ha::{Announcement, MemberName};
use rustix::net::sockopt;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{MissedTickBehavior, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::Shared;
use super::message::Message;
use super::trust::{Trust, trust_changed};
use crate::clock;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
const BACK_OFF_MIN: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// Never returns. The task is aborted when the peer is removed or gets a new address.
pub(super) async fn announce_to(name: MemberName, address: IpAddr, shared: Arc<Shared>) {
    let mut back_off = BACK_OFF_MIN;
    let mut error_logged = false;
    loop {
        let mut has_sent = false;
        let peer_connected = shared.peer_connected.notified();
        let ended = announce_until_closed(&name, address, &shared, &mut has_sent).await;
        if has_sent {
            back_off = BACK_OFF_MIN;
            error_logged = false;
        }
        match ended {
            Ok(()) => continue,
            Err(error) if !error_logged => {
                error_logged = true;
                tracing::info!(peer = %name, %address, error = telemetry::report(&error), "cannot send to a peer");
            }
            Err(_) => {}
        }
        if !has_sent {
            let jitter = rand::random_range(0.8..1.2);
            // A pod has its address seconds before its agent listens. That agent connects as soon as it runs,
            // and can neither clone nor follow until it hears the leader.
            let _ = timeout(back_off.mul_f64(jitter), peer_connected).await;
            back_off = (back_off * 2).min(BACK_OFF_MAX);
        }
    }
}

/// Sends announcements until the connection ends. Returns `Ok` if it ended because the trusted CAs changed.
async fn announce_until_closed(
    name: &MemberName,
    address: IpAddr,
    shared: &Shared,
    has_sent: &mut bool,
) -> io::Result<()> {
    let mut trust = shared.trust.subscribe();
    let trusted = match trust.wait_for(Option::is_some).await {
        Ok(trusted) => trusted.clone(),
        Err(_) => None,
    };
    let Some(trusted) = trusted else { return std::future::pending().await };
    let stream = dial(name, address, shared).await?;
    let stream = timeout(HANDSHAKE_TIMEOUT, authenticate(stream, name, &trusted, shared)).await??;
    let (mut reader, mut writer) = tokio::io::split(stream);
    tracing::debug!(peer = %name, %address, "connected to a peer");

    let mut latest = shared.own_announcement.subscribe();
    let mut heartbeat = tokio::time::interval(HEARTBEAT);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The peer never sends on this connection. The read exists to notice a close sooner than a write would.
    let mut nothing = [0; 16];
    let ended = reader.read(&mut nothing);
    tokio::pin!(ended);
    loop {
        tokio::select! {
            ended = &mut ended => {
                return Err(ended.map_or_else(|error| error, |_| io::ErrorKind::ConnectionReset.into()));
            }
            () = trust_changed(&mut trust, &trusted) => return Ok(()),
            changed = latest.changed() => changed.map_err(io::Error::other)?,
            _ = heartbeat.tick() => {}
        }
        let announcement = latest.borrow_and_update().clone();
        let Some(announcement) = announcement else { continue };
        let frame = {
            let echoes = shared.table.lock().echoes();
            let announcement = Announcement { sent_at: clock::now(), echoes, ..(*announcement).clone() };
            let notes = shared.notes.lock().clone();
            wire::frame::encode(&Message { announcement, notes })?
        };
        timeout(WRITE_TIMEOUT, async {
            writer.write_all(&frame).await?;
            writer.flush().await
        })
        .await??;
        *has_sent = true;
    }
}

pub(super) async fn authenticate(
    stream: TcpStream,
    peer: &MemberName,
    trusted: &Trust,
    shared: &Shared,
) -> io::Result<TlsStream<TcpStream>> {
    set_socket_options(&stream)?;
    let host = api::names::member_host(&shared.options.cluster, &shared.options.namespace, &peer.0);
    let host = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(&trusted.client)).connect(host, stream).await
}

/// Connects to the peer's agent. Marks the peer as dead if both its agent and its supervisor refuse. The
/// agent's refusal alone is not enough, because a live supervisor restarts a crashed agent at once.
async fn dial(name: &MemberName, address: IpAddr, shared: &Shared) -> io::Result<TcpStream> {
    let since = clock::now();
    let dialled = connect(SocketAddr::new(address, shared.options.port)).await;
    let refused = |dialled: &io::Result<TcpStream>| {
        dialled.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    if refused(&dialled) {
        let dead = match shared.options.live_port {
            None => true,
            Some(port) => refused(&connect(SocketAddr::new(address, port)).await),
        };
        if dead && shared.table.lock().mark_refused(name, since) {
            tracing::info!(peer = %name, %address, "a peer refuses connections");
            shared.changed.notify_one();
        }
    }
    dialled
}

async fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, TcpStream::connect(to)).await?
}

/// The keepalives detect a dead network within seconds.
pub(super) fn set_socket_options(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(2))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(1))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    sockopt::set_tcp_user_timeout(stream, 5000)?;
    Ok(())
}
