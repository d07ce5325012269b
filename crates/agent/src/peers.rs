//! The channel between agents: every member announces its whole state to every other one, over mutual TLS (§4 step 1,
//! K10).
//!
//! A client that proves membership may instead ask one question, which is answered once ([`wire::Question`]). Nothing
//! of the protocol is decided here. Must never accept an announcement from somebody who does not prove membership of
//! the cluster (`tests/peers.rs`), never report an older announcement after a newer one of the same boot, and never
//! let a slow or dead peer delay another: each has a connection and a task of its own, and every wait has a bound.

mod incoming;
mod lost_record_answer;
mod message;
mod notes;
mod outgoing;
mod table;
mod trust;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use ha::{Announcement, Boot, MemberName, Peer};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use lost_record_answer::LostRecordAnswer;
pub use notes::Notes;
use table::PeerTable;
pub use trust::TrustError;

/// Who this member is on the channel, and where others are found.
#[derive(Debug, Clone)]
pub struct ChannelOptions {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// This member. Announcements in its name are never accepted from outside.
    pub member: MemberName,
    /// Its supervisor's boot.
    pub boot: Boot,
    /// The cluster, for the names in certificates.
    pub cluster: String,
    /// Its namespace.
    pub namespace: String,
    /// The port on which the others listen.
    pub port: u16,
    /// PID 1's port. A member counts as dead only if this port refuses connections, too: a crashed agent alone is
    /// started again at once by its supervisor.
    pub live_port: Option<u16>,
}

/// The channel. Cheap to clone; ends with the runtime.
#[derive(Debug, Clone)]
pub struct Channel {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    options: ChannelOptions,
    local: SocketAddr,
    table: Mutex<PeerTable>,
    /// The announcement that is sent next; `sent_at` and `echoes` are filled in when it is sent.
    said: watch::Sender<Option<Arc<Announcement>>>,
    /// The notes that are sent with it.
    notes: Mutex<Notes>,
    kept: LostRecordAnswer,
    trust: watch::Sender<Option<Arc<trust::Trust>>>,
    dialled: Mutex<BTreeMap<MemberName, (IpAddr, AbortHandle)>>,
    changed: Notify,
}

impl Channel {
    /// Listens. Nothing is sent or received before [`Self::set_tls`].
    ///
    /// # Errors
    /// The address is taken.
    pub fn bind(options: ChannelOptions) -> io::Result<Self> {
        let listener = listener::bind(options.listen)?;
        let local = listener.local_addr()?;
        let shared = Arc::new(Shared {
            table: Mutex::new(PeerTable::new(options.member.clone(), options.boot)),
            options,
            local,
            said: watch::Sender::new(None),
            notes: Mutex::default(),
            kept: LostRecordAnswer::default(),
            trust: watch::Sender::new(None),
            dialled: Mutex::default(),
            changed: Notify::new(),
        });
        tokio::spawn(incoming::accept_connections(listener, Arc::clone(&shared)));
        Ok(Self { shared })
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local
    }

    /// Takes the cluster's bundle and this member's peer certificate and key, all PEM. New connections use them at
    /// once; standing ones stay until the bundle changes, then they are made anew.
    ///
    /// # Errors
    /// They cannot be read or do not belong together; the previous ones stay in use.
    pub fn set_tls(&self, bundle: &str, certificate: &str, key: &str) -> Result<(), TrustError> {
        let trust = trust::Trust::new(bundle, certificate, key)?;
        self.shared.trust.send_if_modified(|current| {
            if current.as_ref().is_some_and(|current| current.same(&trust)) {
                return false;
            }
            *current = Some(Arc::new(trust));
            true
        });
        Ok(())
    }

    /// Sets whom to talk to; this member itself is left out. Connections to members that are gone or have moved are
    /// closed.
    pub fn set_peers(&self, mut peers: BTreeMap<MemberName, IpAddr>) {
        peers.remove(&self.shared.options.member);
        let mut dialled = self.shared.dialled.lock().unwrap_or_else(PoisonError::into_inner);
        dialled.retain(|name, (address, task)| {
            let kept = peers.get(name) == Some(address);
            if !kept {
                task.abort();
            }
            kept
        });
        for (name, address) in &peers {
            if !dialled.contains_key(name) {
                let task = tokio::spawn(outgoing::talk_to(name.clone(), *address, Arc::clone(&self.shared)));
                dialled.insert(name.clone(), (*address, task.abort_handle()));
            }
        }
        self.shared.table().forget_former_peers(&peers, crate::clock::now());
    }

    /// Sets the announcement. It is sent every [`ha::announcement::HEARTBEAT`], and at once if it has changed (more
    /// than a position). The channel fills in `sent_at` and `echoes`.
    pub fn announce(&self, announcement: Announcement) {
        let announcement = table::without_sending(announcement);
        self.shared.said.send_if_modified(|said| {
            let news = said.as_deref().is_none_or(|before| table::differs(before, &announcement));
            *said = Some(Arc::new(announcement));
            news
        });
    }

    /// Sets what this member answers about a lost record, as of the driver's turn that began at `at`. It is answered
    /// until the next turn, and for 2 s at most; none: nothing can be said.
    pub fn set_lost_record_answer(&self, kept: Option<ha::Kept>, at: ha::Instant) {
        self.shared.kept.set(kept, at);
    }

    /// Sets what people should know of this member. It is sent with the next heartbeat.
    pub fn note(&self, notes: Notes) {
        *self.shared.notes.lock().unwrap_or_else(PoisonError::into_inner) = notes;
    }

    /// The last notes of every member heard since this agent started.
    pub fn notes(&self) -> BTreeMap<MemberName, Notes> {
        self.shared.table().notes()
    }

    /// The last announcement of every member heard since this agent started.
    pub fn heard(&self) -> BTreeMap<MemberName, Peer> {
        self.shared.table().heard()
    }

    /// Resolves when a member announces something new, a new member is heard or one refuses connections; not for mere
    /// repetition. A change between two calls is not lost. For one waiter.
    pub async fn changed(&self) {
        self.shared.changed.notified().await;
    }
}

impl Shared {
    fn table(&self) -> std::sync::MutexGuard<'_, PeerTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
