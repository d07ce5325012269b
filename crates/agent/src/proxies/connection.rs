//! Serves one authenticated proxy: sends role events, receives its state, and answers its requests.
//!
//! A request that needs the database runs as a task, so that it delays no event.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};
use wire::proxy::{ConnectionLimit, FromAgent, FromProxy, Reply, Request, STATE_INTERVAL};

use super::Proxies;
use super::heard::ProxyKind;
use super::pending_logins::PendingLogins;
use super::queries::{Answer, MAX_NAME, Queries};
use super::vanished::Backends;
use crate::clock;

/// A proxy sends five messages per second, so this much silence means that the connection is dead.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// How many logins of one proxy may wait for the database. The proxy repeats further ones later.
const MAX_WAITING: usize = 256;

/// Once `must_end` holds, no client gets a challenge, and this returns `Ok` as soon as no proof is expected. A client
/// that has its challenge cannot be asked to begin again, so its login would fail with the connection.
pub(super) async fn serve(
    (number, kind, from): (u64, ProxyKind, IpAddr),
    stream: impl AsyncRead + AsyncWrite,
    proxies: &Proxies,
    queries: &Arc<Queries>,
    backends: &mut Backends,
    must_end: impl Fn() -> bool,
) -> anyhow::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    // The stream keeps a half-read frame while another branch of `select!` runs.
    let mut messages =
        pin!(futures::stream::unfold((reader, Vec::new()), |(mut reader, mut buffer)| async {
            let message = read_message(&mut reader, &mut buffer).await;
            Some((message, (reader, buffer)))
        }));
    let (mut role, mut ticks) = (proxies.role.subscribe(), tokio::time::interval(STATE_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut waiting, mut logins) = (JoinSet::new(), PendingLogins::default());
    let (mut definitions, mut limits) = (queries.definitions.subscribe(), queries.reached_limits.subscribe());
    let event = || {
        let addresses = match kind {
            ProxyKind::Service => proxies.heard.borrow().addresses(),
            ProxyKind::Sidecar => Vec::new(),
        };
        proxies.role.borrow().event(addresses).map(FromAgent::Event)
    };
    loop {
        let outgoing = tokio::select! {
            biased;
            _ = role.changed() => event(),
            _ = ticks.tick() => {
                if must_end() && !logins.expects_proof(clock::now()) {
                    return Ok(());
                }
                event()
            }
            Ok((sender, database)) = definitions.recv() => (sender != number).then_some(FromAgent::Defined { database }),
            Ok((sender, limit)) = limits.recv() => (sender != number).then_some(FromAgent::LimitReached(limit)),
            Some(answered) = waiting.join_next() => {
                let (id, answer) = answered?;
                let reply = match answer {
                    Answer::Reply(reply) => reply,
                    // The proxy holds the client, and asks again on its next connection.
                    Answer::Login(_) if must_end() => Reply::Unavailable,
                    Answer::Login(login) => logins.challenge(id, *login, clock::now()),
                };
                Some(FromAgent::Reply { id, reply })
            }
            message = messages.next() => match message.context("no more messages")?? {
                None => None,
                Some(FromProxy::Defined { database }) => {
                    if database.len() <= MAX_NAME {
                        let _ = queries.definitions.send((number, database));
                    }
                    None
                }
                Some(FromProxy::LimitReached(ConnectionLimit::Role(name) | ConnectionLimit::Database(name))) if name.len() > MAX_NAME => None,
                Some(FromProxy::LimitReached(limit)) => {
                    let _ = queries.reached_limits.send((number, limit));
                    None
                }
                Some(FromProxy::Backends(pids)) => {
                    backends.pids = pids;
                    None
                }
                Some(FromProxy::State(state)) => {
                    backends.pod_uid.clone_from(&state.pod_uid);
                    proxies.heard.send_modify(|heard| heard.receive(number, kind, state, clock::now()));
                    None
                }
                Some(FromProxy::Request { id, request: Request::FinishLogin { login, client_final } }) => {
                    Some(FromAgent::Reply { id, reply: logins.finish(login, &client_final, &queries.refusals, clock::now()) })
                }
                Some(FromProxy::Request { id, request }) if waiting.len() >= limit_for(&request) => {
                    Some(FromAgent::Reply { id, reply: Reply::Unavailable })
                }
                Some(FromProxy::Request { id, request: Request::Judge(ticket) }) => {
                    let reply = Arc::clone(&queries.verdicts).answer(ticket, from);
                    waiting.spawn(async move { (id, Answer::Reply(reply.await)) });
                    None
                }
                Some(FromProxy::Request { id, mut request }) => {
                    // A side-car's clients are in its pod, so they are judged as on a direct connection from there.
                    if let (ProxyKind::Sidecar, Request::BeginLogin { client, tls, .. }) = (kind, &mut request) {
                        (*client, *tls) = (from.to_canonical(), true);
                    }
                    let queries = Arc::clone(queries);
                    waiting.spawn(async move { (id, queries.answer(request).await) });
                    None
                }
            },
        };
        if let Some(message) = outgoing {
            let frame = wire::frame::encode(&message)?;
            let write = async {
                writer.write_all(&frame).await?;
                writer.flush().await
            };
            timeout(IO_TIMEOUT, write).await??;
        }
    }
}

/// Logins, which anybody can cause, leave room for verdicts, and both for confirmations.
fn limit_for(request: &Request) -> usize {
    match request {
        Request::BeginLogin { .. } | Request::FinishLogin { .. } => MAX_WAITING,
        Request::Judge(_) => 2 * MAX_WAITING,
        Request::ConfirmRun(_) | Request::ConfirmStandby(_) => 3 * MAX_WAITING,
    }
}

/// `None` for a message that only a newer agent understands.
async fn read_message(
    from: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
) -> anyhow::Result<Option<FromProxy>> {
    let frame = timeout(IO_TIMEOUT, wire::frame::read(from, buffer)).await??;
    Ok(serde_json::from_slice(frame).ok())
}
