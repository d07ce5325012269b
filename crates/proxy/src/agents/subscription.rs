//! One connection to one member's agent, with its events, the proxy's state, and requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, oneshot};
use tokio::time::{MissedTickBehavior, interval, timeout};
use wire::frame;
use wire::proxy::{ConnectionLimit, FromAgent, FromProxy, ProxyState, Reply, Request, STATE_INTERVAL};
use zeroize::Zeroize as _;

use super::Agents;
use super::definitions::Definitions;
use crate::stream;

/// A connection without a frame for this long is replaced.
const SILENCE: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it is silent")]
    Silent(#[from] tokio::time::error::Elapsed),
    #[error("it belongs to another cluster")]
    OtherCluster,
}

/// Carries requests over one connection, and is of no use after that has ended.
#[derive(Default)]
pub(crate) struct Link {
    next_id: Cell<u64>,
    has_ended: Cell<bool>,
    unsent: RefCell<BTreeMap<u64, Request>>,
    has_unsent: Notify,
    pub(super) definitions: Definitions,
    /// They are sent with the next state.
    pub(super) reached_limits: RefCell<HashSet<ConnectionLimit>>,
    unanswered: RefCell<BTreeMap<u64, oneshot::Sender<Reply>>>,
}

impl Link {
    /// Returns the request's id with its reply, or `None` if the connection ends first.
    pub(crate) async fn ask(&self, request: Request) -> Option<(u64, Reply)> {
        if self.has_ended.get() {
            return None;
        }
        let (id, (sender, reply)) = (self.next_id.replace(self.next_id.get() + 1), oneshot::channel());
        let _forget = OnDrop(|| {
            self.unsent.borrow_mut().remove(&id);
            self.unanswered.borrow_mut().remove(&id);
        });
        self.unsent.borrow_mut().insert(id, request);
        self.unanswered.borrow_mut().insert(id, sender);
        self.has_unsent.notify_one();
        Some((id, reply.await.ok()?))
    }
}

struct OnDrop<F: Fn()>(F);

impl<F: Fn()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

pub(super) async fn run(agents: &Rc<Agents>, member: SocketAddr) -> Result<Infallible, Error> {
    let socket = stream::connect(member).await?;
    let handshake = agents.certificates.current().to_agents.connect(agents.member_host.clone(), socket);
    let (reader, writer) = tokio::io::split(timeout(SILENCE, handshake).await??);
    let link = Rc::new(Link::default());
    let ended = tokio::select! {
        ended = receive(agents, member, &link, reader) => ended,
        ended = send(agents, member, &link, writer) => ended,
    };
    link.has_ended.set(true);
    link.unanswered.take();
    ended
}

async fn receive(
    agents: &Rc<Agents>,
    member: SocketAddr,
    link: &Rc<Link>,
    mut reader: impl AsyncRead + Unpin,
) -> Result<Infallible, Error> {
    let mut buffer = Vec::new();
    loop {
        let message = serde_json::from_slice(timeout(SILENCE, frame::read(&mut reader, &mut buffer)).await??);
        // A reply can hold SCRAM keys.
        buffer.as_mut_slice().zeroize();
        match message {
            Ok(FromAgent::Event(event)) if event.cluster_uid != agents.cluster_uid => {
                return Err(Error::OtherCluster);
            }
            Ok(FromAgent::Event(event)) => agents.receive_event(member, link, event),
            Ok(FromAgent::Defined { database }) => agents.definitions.add(database),
            Ok(FromAgent::LimitReached(limit)) => _ = agents.reached_limits.borrow_mut().insert(limit),
            Ok(FromAgent::Reply { id, reply }) => {
                if let Some(sender) = link.unanswered.borrow_mut().remove(&id) {
                    let _ = sender.send(reply);
                }
            }
            Err(_) => tracing::debug!(%member, "skipped a frame that this version cannot read"),
        }
    }
}

async fn send(
    agents: &Agents,
    member: SocketAddr,
    link: &Link,
    mut writer: impl AsyncWrite + Unpin,
) -> Result<Infallible, Error> {
    let (mut state, mut ticks) = (agents.state.subscribe(), interval(STATE_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = Vec::new();
    loop {
        let mut frames = Vec::new();
        // The first tick comes at once, so the agent knows the proxy before its first request.
        let is_state_due = tokio::select! {
            biased;
            _ = ticks.tick() => true,
            _ = state.changed() => true,
            () = link.has_unsent.notified() => false,
            databases = link.definitions.take_all() => {
                for database in databases {
                    frames.extend(frame::encode(&FromProxy::Defined { database })?);
                }
                false
            }
        };
        if is_state_due {
            let state =
                ProxyState { quiet_for: agents.quiet_for(member), ..state.borrow_and_update().clone() };
            frames = frame::encode(&FromProxy::State(state))?;
            for limit in link.reached_limits.take() {
                frames.extend(frame::encode(&FromProxy::LimitReached(limit))?);
            }
            let backends = agents.backends.of(member);
            if backends != reported {
                reported.clone_from(&backends);
                frames.extend(frame::encode(&FromProxy::Backends(backends))?);
            }
        }
        for (id, request) in link.unsent.take() {
            frames.extend(frame::encode(&FromProxy::Request { id, request })?);
        }
        timeout(SILENCE, stream::send(&mut writer, &frames)).await??;
    }
}
