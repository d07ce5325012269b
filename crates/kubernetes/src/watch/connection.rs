//! What the watches of one program share: their connection, and the versions that its calls have seen.
//!
//! Pings do not show that the API server still delivers events. A watch that lacks a version which a call has
//! returned does. That comparison only causes reads, so it may assume numeric versions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kube::{Client, Resource, ResourceExt as _, client::Body};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep_until};

use crate::CallError;
use crate::client::pinged::ConnectionNumber;

/// How long a watch may stay silent while it lacks a change.
const MAX_LAG: Duration = Duration::from_secs(2);
/// The pause between two new connections doubles within these limits, because an overloaded server lags too.
const MIN_PAUSE: Duration = Duration::from_secs(15);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// An object's kind and name.
type ObjectKey = (String, String);

#[derive(Clone)]
pub struct WatchClient {
    pub(super) client: Client,
    connection: Arc<Connection>,
}

struct Connection {
    number: watch::Sender<ConnectionNumber>,
    is_pinged: AtomicBool,
    seen_versions: broadcast::Sender<(ObjectKey, u64)>,
    /// The earliest time for a new connection, and the pause after it.
    next: Mutex<(Instant, Duration)>,
}

/// Each watch then has an HTTP/1.1 connection of its own.
impl From<Client> for WatchClient {
    fn from(client: Client) -> Self {
        let connection = Connection {
            number: watch::Sender::default(),
            is_pinged: AtomicBool::new(false),
            seen_versions: broadcast::Sender::new(64),
            next: Mutex::new((Instant::now(), MIN_PAUSE)),
        };
        Self { client, connection: Arc::new(connection) }
    }
}

impl WatchClient {
    /// All watches share one pinged connection, if the API server speaks HTTP/2. They must be in one namespace.
    pub fn shared(watches: Client) -> Self {
        let Self { client, connection } = watches.into();
        let (namespace, shared) = (client.default_namespace().to_owned(), Arc::clone(&connection));
        let service = tower::service_fn(move |mut request: http::Request<Body>| {
            let (client, shared) = (client.clone(), Arc::clone(&shared));
            request.extensions_mut().insert(*shared.number.borrow());
            async move {
                let response = client.send(request).await?;
                shared.is_pinged.store(response.version() == http::Version::HTTP_2, Ordering::Relaxed);
                Ok::<_, kube::Error>(response)
            }
        });
        Self { client: Client::new(service, namespace), connection }
    }

    /// Whether the last response came over a pinged connection.
    pub(super) fn is_pinged(&self) -> bool {
        self.connection.is_pinged.load(Ordering::Relaxed)
    }

    /// Returns the message. A server that answers pings but no requests is left, because another may work.
    pub(super) fn note_failure(&self, error: &CallError) -> String {
        if matches!(error, CallError::Timeout { .. }) && self.is_pinged() {
            self.connection.replace().ok();
        }
        error.message()
    }

    pub(crate) fn note_version<K: Resource<DynamicType = ()>>(&self, object: &K) {
        if let Some(version) = object.resource_version().and_then(|it| it.parse().ok()) {
            self.connection.seen_versions.send(((K::kind(&()).into(), object.name_any()), version)).ok();
        }
    }

    pub(super) fn interruptions(&self, object: ObjectKey) -> Interruptions {
        let connection = Arc::clone(&self.connection);
        let (seen_versions, number) = (connection.seen_versions.subscribe(), connection.number.subscribe());
        Interruptions { connection, seen_versions, number, object, awaited: 0 }
    }
}

impl Connection {
    /// Fails with the time at which to try again.
    fn replace(&self) -> Result<(), Instant> {
        let (mut next, now) = (self.next.lock(), Instant::now());
        let (not_before, pause) = *next;
        if now < not_before {
            return Err(not_before);
        }
        let pause = if now > not_before + pause { MIN_PAUSE } else { pause };
        *next = (now + pause, MAX_PAUSE.min(pause * 2));
        self.number.send_modify(|number| number.0 += 1);
        Ok(())
    }
}

pub(super) struct Interruptions {
    connection: Arc<Connection>,
    seen_versions: broadcast::Receiver<(ObjectKey, u64)>,
    number: watch::Receiver<ConnectionNumber>,
    object: ObjectKey,
    awaited: u64,
}

impl Interruptions {
    /// Returns when the watch must go on with a new connection. Clears its `version` if it must also list.
    pub(super) async fn next(&mut self, version: &watch::Sender<Option<String>>) {
        let (mut events, mut deadline) = (version.subscribe(), None);
        loop {
            let reached = events.borrow_and_update().as_ref().and_then(|it| it.parse::<u64>().ok());
            let lags = reached.is_some_and(|reached| reached < self.awaited);
            let until = deadline.unwrap_or_else(|| Instant::now() + MAX_LAG);
            deadline = lags.then_some(until);
            tokio::select! {
                seen = self.seen_versions.recv() => if let Ok((object, seen)) = seen && object == self.object {
                    self.awaited = seen;
                },
                _ = events.changed() => deadline = None,
                _ = self.number.changed() => return,
                () = sleep_until(until), if lags => match self.connection.replace() {
                    Ok(()) => break,
                    Err(later) => deadline = Some(later),
                },
            }
        }
        tracing::warn!(object = ?self.object, "a watch has missed a change; connecting to the API server again");
        self.number.mark_unchanged();
        self.awaited = 0;
        version.send_replace(None);
    }
}
