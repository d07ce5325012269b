//! Authenticates each incoming connection, then receives announcements or answers a [`Question`].
//!
//! Any pod may connect, but only a peer certificate proves membership of the cluster. Unauthenticated
//! connections have their own limit, so they never evict a member's connection. When that limit is exceeded,
//! the oldest unauthenticated connection is closed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use listener::{ConnectionLimit, ConnectionSlot};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use wire::{Question, RecordReply};

use super::message::Message;
use super::trust::trust_changed;
use super::{Shared, catalog_archive};
use crate::clock;

/// The limit for connections that have not proved membership yet. Each costs a TLS handshake.
const MAX_UNAUTHENTICATED: usize = 64;
/// The limit for connections that have proved membership. It is well above the maximum of 16 members, because
/// the old connection of a restarted member stays open for a while.
const MAX_AUTHENTICATED: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer sends five messages per second, so this much silence means that the connection is dead.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn accept_connections(listener: TcpListener, shared: Arc<Shared>) {
    let (strangers, members) =
        (ConnectionLimit::new(MAX_UNAUTHENTICATED), ConnectionLimit::new(MAX_AUTHENTICATED));
    let mut connection = 0;
    loop {
        let (stream, from) = listener::accept(&listener).await;
        connection += 1;
        let (slot, members, shared) = (strangers.take_slot(), members.clone(), Arc::clone(&shared));
        tokio::spawn(async move {
            tokio::select! {
                // Poll the connection first, so that a member whose handshake just finished is not evicted.
                biased;
                ended = serve_connection(connection, stream, &slot, &members, &shared) => {
                    if let Err(error) = ended {
                        tracing::debug!(%from, error = telemetry::report(&error), "a peer's connection ended");
                    }
                }
                () = slot.evicted() => tracing::debug!(%from, "evicted the oldest connection"),
            }
        });
    }
}

async fn serve_connection(
    connection: u64,
    stream: TcpStream,
    slot: &ConnectionSlot,
    members: &ConnectionLimit,
    shared: &Shared,
) -> io::Result<()> {
    super::outgoing::set_socket_options(&stream)?;
    let mut trust = shared.trust.subscribe();
    let Some(trusted) = trust.borrow_and_update().clone() else {
        return Err(io::Error::other("no certificates yet"));
    };
    let acceptor = TlsAcceptor::from(Arc::clone(&trusted.server));
    let mut stream = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await??;
    slot.move_to(members);
    let mut buffer = Vec::new();
    let receive = async {
        let mut first = true;
        loop {
            let frame = timeout(IDLE_TIMEOUT, wire::frame::read(&mut stream, &mut buffer)).await??;
            let is_first = std::mem::take(&mut first);
            if is_first {
                if let Some(question) = Question::from_frame(frame) {
                    return send_answer(&mut stream, question, shared).await;
                }
                if let Ok(request) = serde_json::from_slice(frame) {
                    return catalog_archive::send(&mut stream, request, shared).await;
                }
            }
            let message: Message = serde_json::from_slice(frame)?;
            let name = message.announcement.member.name.clone();
            let is_news = {
                let mut table = shared.table.lock();
                let is_news = table.receive(connection, message.announcement, clock::now());
                table.receive_notes(connection, &name, message.notes);
                is_news
            };
            if is_first {
                shared.peer_connected.notify_waiters();
            }
            if is_news {
                shared.changed.notify_one();
            }
        }
    };
    tokio::select! {
        ended = receive => ended,
        () = trust_changed(&mut trust, &trusted) => Ok(()),
    }
}

async fn send_answer(
    to: &mut (impl AsyncWrite + Unpin),
    question: Question,
    shared: &Shared,
) -> io::Result<()> {
    let answer = match question {
        Question::LostRecord => &shared.lost_record,
        Question::NewestRecord => &shared.newest_record,
    };
    let frame = wire::frame::encode(&RecordReply { kept: answer.fresh(clock::now()) })?;
    timeout(WRITE_TIMEOUT, async {
        to.write_all(&frame).await?;
        to.shutdown().await
    })
    .await?
}
