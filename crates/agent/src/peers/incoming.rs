//! Incoming connections: once a peer has proved membership, receives its announcements or answers its question.
//!
//! Any pod may connect. When there are too many connections, those that have not proved membership are closed, never
//! that of a member.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use listener::{ConnectionLimit, ConnectionSlot};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use wire::{Answer, Question};

use super::{Shared, message::Message, trust::trust_changed};
use crate::clock;

/// Connections that have not proved membership yet; each costs a handshake.
const STRANGERS: usize = 64;
/// Connections that have proved membership: a cluster has at most 16 members, and a member that restarts has an old
/// connection for a while.
const MEMBERS: usize = 64;
/// Timeout of the entire handshake.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// A peer sends five messages a second. After this much silence its connection is closed.
const IDLE: Duration = Duration::from_secs(5);
/// Timeout for sending an answer.
const WRITE: Duration = Duration::from_secs(1);

pub(super) async fn accept_connections(listener: TcpListener, shared: Arc<Shared>) {
    let (strangers, members) = (ConnectionLimit::new(STRANGERS), ConnectionLimit::new(MEMBERS));
    let mut connection = 0;
    loop {
        let (stream, from) = listener::accept(&listener).await;
        connection += 1;
        let (slot, members, shared) = (strangers.take_slot(), members.clone(), Arc::clone(&shared));
        tokio::spawn(async move {
            tokio::select! {
                // If the handshake has just ended, the connection is a member's and stays.
                biased;
                ended = serve_connection(connection, stream, &slot, &members, &shared) => {
                    if let Err(error) = ended {
                        tracing::debug!(%from, error = telemetry::report(&error), "a peer's connection ended");
                    }
                }
                () = slot.evicted() => tracing::debug!(%from, "a connection made room for a newer one"),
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
    let mut stream = timeout(HANDSHAKE, acceptor.accept(stream)).await??;
    slot.move_to(members);
    let mut buffer = Vec::new();
    let listen = async {
        let mut first = true;
        loop {
            let frame = timeout(IDLE, wire::frame::read(&mut stream, &mut buffer)).await??;
            if std::mem::take(&mut first)
                && let Some(question) = Question::from_frame(frame)
            {
                return send_answer(&mut stream, question, shared).await;
            }
            let said: Message = serde_json::from_slice(frame)?;
            let name = said.announcement.member.name.clone();
            let is_news = {
                let mut table = shared.table();
                let is_news = table.receive(connection, said.announcement, clock::now());
                table.receive_notes(connection, &name, said.notes);
                is_news
            };
            if is_news {
                shared.changed.notify_one();
            }
        }
    };
    tokio::select! {
        ended = listen => ended,
        () = trust_changed(&mut trust, &trusted) => Ok(()),
    }
}

/// Sends one answer and closes the connection.
async fn send_answer(
    to: &mut (impl AsyncWrite + Unpin),
    question: Question,
    shared: &Shared,
) -> io::Result<()> {
    let Question::LostRecord = question;
    let frame = wire::frame::encode(&Answer { kept: shared.kept.fresh(clock::now()) })?;
    timeout(WRITE, async {
        to.write_all(&frame).await?;
        to.shutdown().await
    })
    .await?
}
