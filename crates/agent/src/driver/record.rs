//! Reads the record, and is the only place that changes it.
//!
//! Only a fresh read counts. A watch event merely requests one, because versions are opaque and a watch may lag behind
//! an earlier answer. Must never run two swaps at once, never report a win that the API server has not confirmed, and
//! never treat an error as a change (§2).

use std::sync::Arc;
use std::time::Duration;

use ha::{FenceToken, Instant, Record, RecordView, Swap};
use kubernetes::record::{RecordRead, RecordStore, Snapshot, Swapped};
use tokio::sync::{Mutex, Notify, watch};

use crate::clock;

/// Pause between attempts to find out whether a swap took place.
const SETTLE_PAUSE: Duration = Duration::from_millis(300);
/// Number of attempts at a swap whose outcome is unknown. After that, a new decision is needed.
const SETTLE_TRIES: usize = 4;
/// Pause after a read that failed.
const RETRY: Duration = Duration::from_millis(500);

/// Reads and changes the record.
#[derive(Clone)]
pub(crate) struct RecordClient(Arc<Inner>);

struct Inner {
    store: RecordStore,
    state: watch::Sender<KnownRecord>,
    /// Held during each read and swap, so that the newest answer is stored last.
    request_lock: Mutex<()>,
    read_requested: Notify,
    interval: watch::Sender<Duration>,
}

/// The newest snapshot, and the form of it that decisions are made on.
#[derive(Debug, Clone)]
pub(crate) struct KnownRecord {
    view: RecordView,
    snapshot: Option<Snapshot>,
}

impl KnownRecord {
    /// The form that decisions are made on.
    pub(crate) fn view(&self) -> &RecordView {
        &self.view
    }

    /// The content, when known.
    pub(crate) fn record(&self) -> Option<&Record> {
        match &self.view {
            RecordView::Known { record, .. } => Some(record),
            _ => None,
        }
    }
}

/// Whether a swap took place.
#[derive(Debug)]
pub(crate) enum SwapOutcome {
    /// The swap took place. Token and record are stored together ([`RecordClient::accept_won`]): a decision that saw
    /// the win without the token would attribute it to an earlier agent process.
    Won {
        token: FenceToken,
        /// The record as it was written.
        read: Box<RecordRead>,
        /// Before the request was sent.
        asked_at: Instant,
    },
    /// The swap did not take place, or its outcome is unknown. The next view shows the current record.
    NotWon { why: String },
}

impl RecordClient {
    /// A client that has not read the record yet.
    pub(crate) fn new(store: RecordStore) -> Self {
        let why = "not read yet".to_owned();
        let (state, _) = watch::channel(KnownRecord { view: RecordView::Unknown { why }, snapshot: None });
        let (interval, _) = watch::channel(RETRY);
        Self(Arc::new(Inner {
            store,
            state,
            request_lock: Mutex::new(()),
            read_requested: Notify::new(),
            interval,
        }))
    }

    pub(crate) fn get(&self) -> KnownRecord {
        self.0.state.borrow().clone()
    }

    /// Reports every change of what is known.
    pub(crate) fn subscribe(&self) -> watch::Receiver<KnownRecord> {
        self.0.state.subscribe()
    }

    /// How old the record may get before it is read again.
    pub(crate) fn set_read_interval(&self, interval: Duration) {
        self.0.interval.send_if_modified(|old| std::mem::replace(old, interval) != interval);
    }

    /// Requests a fresh read, for instance after a watch event or when a peer has seen a newer epoch.
    pub(crate) fn request_read(&self) {
        self.0.read_requested.notify_one();
    }

    /// Reads for ever, at the wanted interval and whenever asked to.
    pub(crate) async fn read_periodically(self) {
        let mut interval = self.0.interval.subscribe();
        loop {
            let known = self.read_now().await.is_some();
            let pause = if known { *interval.borrow_and_update() } else { RETRY };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.0.read_requested.notified() => {}
                _ = interval.changed() => {}
            }
        }
    }

    /// Reads the record now. None after an error, and when there is no usable record.
    pub(crate) async fn read_now(&self) -> Option<Record> {
        let _lock = self.0.request_lock.lock().await;
        let asked_at = clock::now();
        let read = self.0.store.read().await;
        let record = match &read {
            RecordRead::Known(snapshot) => Some(snapshot.record().clone()),
            RecordRead::Unknown { why, .. } => {
                tracing::debug!(why, "the record could not be read");
                None
            }
            _ => None,
        };
        self.store_read(read, asked_at);
        record
    }

    /// Tries this compare-and-swap, and finds out whether it took place.
    pub(crate) async fn swap(&self, swap: Swap) -> SwapOutcome {
        let _lock = self.0.request_lock.lock().await;
        let Some(snapshot) = self.get().snapshot.filter(|snapshot| *snapshot.version() == swap.expect) else {
            return SwapOutcome::NotWon { why: "the record has changed since the decision".to_owned() };
        };
        let mut why = String::new();
        for attempt in 0..SETTLE_TRIES {
            if attempt > 0 {
                tokio::time::sleep(SETTLE_PAUSE).await;
            }
            let asked_at = clock::now();
            // Retrying after an unknown outcome is safe: the swap expects the same version, so it cannot happen twice.
            // If the first attempt succeeded after all, the store finds exactly this content and reports a win.
            match self.0.store.swap(&snapshot, &swap.record).await {
                Swapped::Won(now) => {
                    let version = now.version().clone();
                    let read = Box::new(RecordRead::Known(now));
                    return SwapOutcome::Won { token: swap.won(version), read, asked_at };
                }
                Swapped::Lost(read) => {
                    self.store_read(read, asked_at);
                    return SwapOutcome::NotWon { why: "somebody else was faster".to_owned() };
                }
                Swapped::Refused { why } => return SwapOutcome::NotWon { why },
                Swapped::Unknown { why: reason, .. } => why = reason,
            }
        }
        self.request_read();
        SwapOutcome::NotWon { why: format!("nobody knows whether it took place: {why}") }
    }

    /// Stores the record of a won swap.
    pub(crate) fn accept_won(&self, read: RecordRead, asked_at: Instant) {
        self.store_read(read, asked_at);
    }

    /// Renews the Lease without changing the record, every 10 s in quorum mode: it shows people that the leader
    /// lives.
    pub(crate) async fn renew_lease(&self) {
        let Ok(_lock) = self.0.request_lock.try_lock() else { return };
        let Some(snapshot) = self.get().snapshot else { return };
        let asked_at = clock::now();
        match self.0.store.renew(&snapshot).await {
            Swapped::Won(now) => self.store_read(RecordRead::Known(now), asked_at),
            Swapped::Lost(read) => self.store_read(read, asked_at),
            Swapped::Refused { why } | Swapped::Unknown { why, .. } => {
                tracing::debug!(why, "the Lease was not renewed");
                self.request_read();
            }
        }
    }

    /// Stores the answer of a read. After an error the last snapshot stays, unconfirmed.
    fn store_read(&self, read: RecordRead, asked_at: Instant) {
        self.0.state.send_if_modified(|state| {
            let next = match read {
                RecordRead::Known(snapshot) => {
                    let changed_at = match &state.view {
                        RecordView::Known { version, changed_at, .. } if version == snapshot.version() => {
                            *changed_at
                        }
                        // Use now, not `asked_at`: the renewal may have been sent just before this answer (§5).
                        _ => clock::now(),
                    };
                    let known = RecordRead::Known(snapshot.clone());
                    KnownRecord { view: known.view(asked_at, changed_at), snapshot: Some(snapshot) }
                }
                RecordRead::Unknown { .. } if state.snapshot.is_some() => return false,
                other => KnownRecord { view: other.view(asked_at, asked_at), snapshot: None },
            };
            let differs = next.view != state.view;
            *state = next;
            differs
        });
    }
}
