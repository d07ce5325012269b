//! The channel between agents: every member announces its whole state to every peer, over mutual TLS
//! (§4 step 1, K10).
//!
//! A client with a peer certificate may also connect just to ask one question ([`wire::Question`]). The
//! channel makes no protocol decisions, but gives three guarantees, which `tests/peers.rs` checks:
//! - It accepts announcements only from clients that prove membership of the cluster.
//! - It never reports an older announcement after a newer one from the same life of a peer.
//! - A slow or dead peer never delays the others. Each has its own connection and task, and all waits time
//!   out.

mod catalog_archive;
mod incoming;
mod message;
mod notes;
mod outgoing;
pub(crate) mod peer_presence;
mod record_answer;
pub(crate) mod site_reporter;
mod table;
mod trust;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use ha::{Announcement, Boot, MemberName, Peer};
use parking_lot::Mutex;
use postgres::upgrade::ArchiveDigest;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

pub use catalog_archive::ArchiveOffer;
pub use notes::{MemberNotes, WindowEnd};
use record_answer::RecordAnswer;
use table::PeerTable;
pub use trust::TrustError;

/// This member's identity on the channel, and the ports of its peers.
#[derive(Debug, Clone)]
pub struct ChannelOptions {
    pub listen: SocketAddr,
    /// This member. Incoming announcements that use its name are ignored.
    pub member: MemberName,
    /// The random number that identifies this member's supervisor process.
    pub boot: Boot,
    /// The cluster's name. The host names in the certificates are built from `cluster` and `namespace`.
    pub cluster: String,
    pub namespace: String,
    /// The port on which the peers listen.
    pub port: u16,
    /// The port on which the peers' supervisors listen. A peer counts as dead only if both this port and
    /// `port` refuse connections, because a live supervisor restarts a crashed agent immediately.
    pub live_port: Option<u16>,
}

/// A handle to the channel. It is cheap to clone, and the channel's tasks run until the runtime ends.
#[derive(Debug, Clone)]
pub struct Channel {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    options: ChannelOptions,
    table: Mutex<PeerTable>,
    /// The next announcement to send. `sent_at` and `echoes` are filled in when it is sent.
    own_announcement: watch::Sender<Option<Arc<Announcement>>>,
    notes: Mutex<MemberNotes>,
    lost_record: RecordAnswer,
    newest_record: RecordAnswer,
    archive: watch::Sender<Option<ArchiveOffer>>,
    trust: watch::Sender<Option<Arc<trust::Trust>>>,
    outgoing_tasks: Mutex<BTreeMap<MemberName, (IpAddr, AbortOnDropHandle<()>)>>,
    changed: Notify,
    /// Wakes all its waiters at the first announcement of an incoming connection.
    peer_connected: Notify,
}

impl Channel {
    /// Starts to listen. Nothing is sent or received before [`Self::set_tls`] is called.
    pub fn bind(options: ChannelOptions) -> io::Result<Self> {
        let listener = listener::bind(options.listen)?;
        let shared = Arc::new(Shared {
            table: Mutex::new(PeerTable::new(options.member.clone(), options.boot)),
            options,
            own_announcement: watch::Sender::new(None),
            notes: Mutex::default(),
            lost_record: RecordAnswer::default(),
            newest_record: RecordAnswer::default(),
            archive: watch::Sender::new(None),
            trust: watch::Sender::new(None),
            outgoing_tasks: Mutex::default(),
            changed: Notify::new(),
            peer_connected: Notify::new(),
        });
        tokio::spawn(incoming::accept_connections(listener, Arc::clone(&shared)));
        Ok(Self { shared })
    }

    /// Sets the cluster's CA bundle and this member's peer certificate and key, all PEM. New connections use
    /// them immediately. Open connections are reopened only if the bundle has changed.
    ///
    /// # Errors
    /// The arguments cannot be parsed or do not belong together. The previous certificates stay in use.
    pub fn set_tls(&self, bundle: &str, certificate: &str, key: &str) -> Result<(), TrustError> {
        let trust = trust::Trust::new(bundle, certificate, key)?;
        self.shared.trust.send_if_modified(|current| {
            if current.as_ref().is_some_and(|current| current.is_same_as(&trust)) {
                return false;
            }
            *current = Some(Arc::new(trust));
            true
        });
        Ok(())
    }

    /// Sets the members to send announcements to, ignoring this member itself. Closes the connections to
    /// members that are gone or have a new address.
    pub fn set_peers(&self, mut peers: BTreeMap<MemberName, IpAddr>) {
        peers.remove(&self.shared.options.member);
        let mut outgoing_tasks = self.shared.outgoing_tasks.lock();
        outgoing_tasks.retain(|name, (address, _)| peers.get(name) == Some(address));
        for (name, address) in &peers {
            if !outgoing_tasks.contains_key(name) {
                let task =
                    tokio::spawn(outgoing::announce_to(name.clone(), *address, Arc::clone(&self.shared)));
                outgoing_tasks.insert(name.clone(), (*address, AbortOnDropHandle::new(task)));
            }
        }
        self.shared.table.lock().forget_former_peers(&peers, crate::clock::now());
    }

    /// Sets the announcement. It is sent every [`ha::announcement::HEARTBEAT`], and immediately if anything
    /// other than the WAL flush position has changed. The channel fills in `sent_at` and `echoes`.
    pub fn announce(&self, announcement: Announcement) {
        let announcement = table::without_send_fields(announcement);
        self.shared.own_announcement.send_if_modified(|current| {
            let changed = current.as_deref().is_none_or(|before| table::differs(before, &announcement));
            *current = Some(Arc::new(announcement));
            changed
        });
    }

    /// Sets what this member answers to [`wire::Question::LostRecord`]. Suppose that somebody deletes the
    /// Lease. To restore the record, the operator then asks each member for the newest record that it has
    /// seen. `kept` holds that record.
    ///
    /// `None` withdraws the answer. The driver passes `None` unless it has seen for itself that the record is
    /// gone and has no swap in flight. Until then, the member could still learn of a newer record.
    ///
    /// `at` is when the driver began the iteration that computed `kept`. The answer expires 2 s later,
    /// because the last answer of a hanging driver may be out of date.
    pub fn set_lost_record_answer(&self, kept: Option<ha::Kept>, at: ha::Instant) {
        self.shared.lost_record.set(kept, at);
    }

    /// Sets what this member answers to [`wire::Question::NewestRecord`]. It expires like the other answer.
    pub fn set_newest_record_answer(&self, known: ha::Kept, at: ha::Instant) {
        self.shared.newest_record.set(Some(known), at);
    }

    /// Sets the catalog archive that peers can fetch during a major upgrade.
    pub fn offer_archive(&self, offer: Option<ArchiveOffer>) {
        self.shared.archive.send_replace(offer);
    }

    /// Copies a peer's catalog archive into the file `to`. Returns the peer's digest, which the caller must verify.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the peer offers no archive of this system within 5 s.
    pub async fn fetch_archive(
        &self,
        from: &MemberName,
        system_identifier: u64,
        to: &Path,
    ) -> io::Result<ArchiveDigest> {
        catalog_archive::fetch(from, system_identifier, to, &self.shared).await
    }

    /// Sets this member's notes: information for users, which elections ignore. They are sent with the next
    /// announcement.
    pub fn note(&self, notes: MemberNotes) {
        *self.shared.notes.lock() = notes;
    }

    /// The last notes of each member in [`Self::heard`].
    pub fn notes(&self) -> BTreeMap<MemberName, MemberNotes> {
        self.shared.table.lock().notes()
    }

    /// The last announcement of each member that this agent has heard. A member that is no longer a peer is
    /// forgotten once it has been silent for 10 s.
    pub fn heard(&self) -> BTreeMap<MemberName, Peer> {
        self.shared.table.lock().heard()
    }

    /// Resolves when a peer's announcement changes, a new peer is heard, or a peer refuses connections. A
    /// repeated announcement does not count. A change between two calls is not lost. Only one task may wait
    /// at a time.
    pub async fn changed(&self) {
        self.shared.changed.notified().await;
    }
}
