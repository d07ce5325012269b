//! Reads the record from the Lease, and is the only place in the agent that changes it.
//!
//! A watch event only triggers a direct read, and its content is never used. The event may be older than the
//! last read, and the agent cannot tell, because resource versions are opaque.
//!
//! Swaps (compare-and-swap writes) run one at a time. A swap counts as won only once the API server has
//! confirmed it. After a failed request, the agent keeps the last record that it knows (§2).

use std::sync::Arc;
use std::time::Duration;

use ha::{FenceToken, Instant, Record, RecordView, Swap};
use kubernetes::record::{RecordRead, RecordSnapshot, RecordStore, Swapped};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard, watch};

use crate::clock;

const SWAP_RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// How many times to try a swap whose outcome is unknown. After the last try, the protocol decides again.
const SWAP_ATTEMPTS: usize = 4;
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct RecordClient(Arc<SharedRecordState>);

struct SharedRecordState {
    store: RecordStore,
    state: watch::Sender<KnownRecord>,
    /// Held during each read and swap, so that the newest answer is stored last.
    request_lock: Arc<Mutex<()>>,
    read_requested: Notify,
    interval: watch::Sender<Duration>,
}

/// The newest known record in two forms: the protocol decides on `view`, and swaps are based on `snapshot`.
#[derive(Debug, Clone)]
pub(crate) struct KnownRecord {
    view: RecordView,
    snapshot: Option<RecordSnapshot>,
}

impl KnownRecord {
    pub(crate) fn view(&self) -> &RecordView {
        &self.view
    }

    pub(crate) fn record(&self) -> Option<&Record> {
        match &self.view {
            RecordView::Known { record, .. } => Some(record),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum SwapOutcome {
    /// The caller must store both the token and the record ([`RecordClient::store_written`]) before the
    /// protocol's next decision. If the protocol saw the record without the token, it would assume that an
    /// earlier agent process had won the swap.
    Won { token: FenceToken, written: Box<WrittenRecord> },
    /// The swap did not take place, or its outcome is unknown. The next view shows the current record.
    NotWon { why: String },
}

/// The record that a successful swap has written.
#[derive(Debug)]
pub(crate) struct WrittenRecord {
    pub(crate) snapshot: RecordSnapshot,
    /// The time just before the request was sent.
    asked_at: Instant,
    /// Blocks reads until this record is stored, so that storing it cannot overwrite a later read's result.
    _request_lock: OwnedMutexGuard<()>,
}

impl RecordClient {
    pub(crate) fn new(store: RecordStore) -> Self {
        let why = "not read yet".to_owned();
        let (state, _) = watch::channel(KnownRecord { view: RecordView::Unknown { why }, snapshot: None });
        let (interval, _) = watch::channel(READ_RETRY_INTERVAL);
        Self(Arc::new(SharedRecordState {
            store,
            state,
            request_lock: Arc::default(),
            read_requested: Notify::new(),
            interval,
        }))
    }

    pub(crate) fn get(&self) -> KnownRecord {
        self.0.state.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<KnownRecord> {
        self.0.state.subscribe()
    }

    pub(crate) fn set_read_interval(&self, interval: Duration) {
        self.0.interval.send_if_modified(|old| std::mem::replace(old, interval) != interval);
    }

    pub(crate) fn request_read(&self) {
        self.0.read_requested.notify_one();
    }

    pub(crate) async fn read_periodically(self) {
        let mut interval = self.0.interval.subscribe();
        loop {
            let known = self.read_now().await.is_some();
            let pause = if known { *interval.borrow_and_update() } else { READ_RETRY_INTERVAL };
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.0.read_requested.notified() => {}
                _ = interval.changed() => {}
            }
        }
    }

    /// Returns `None` after an error, or if there is no usable record.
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

    pub(crate) async fn swap(&self, swap: Swap) -> SwapOutcome {
        let lock = Arc::clone(&self.0.request_lock).lock_owned().await;
        let Some(snapshot) = self.get().snapshot.filter(|snapshot| *snapshot.version() == swap.expect) else {
            return SwapOutcome::NotWon { why: "the record has changed since the decision".to_owned() };
        };
        let mut why = String::new();
        for attempt in 0..SWAP_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(SWAP_RETRY_INTERVAL).await;
            }
            let asked_at = clock::now();
            // Retrying after an unknown outcome is safe: each attempt expects the same resource version, so
            // at most one can succeed. If an earlier attempt did succeed, `store.swap` finds `swap.record` on
            // the Lease and returns `Won`.
            match self.0.store.swap(&snapshot, &swap.record).await {
                Swapped::Won(now) => {
                    let token = swap.won(now.version().clone());
                    let written = Box::new(WrittenRecord { snapshot: now, asked_at, _request_lock: lock });
                    return SwapOutcome::Won { token, written };
                }
                Swapped::Lost(read) => {
                    self.store_read(read, asked_at);
                    return SwapOutcome::NotWon { why: "another writer changed the record first".to_owned() };
                }
                Swapped::Refused { why } => return SwapOutcome::NotWon { why },
                Swapped::Unknown { why: reason, .. } => why = reason,
            }
        }
        self.request_read();
        SwapOutcome::NotWon { why: format!("the outcome of the swap is unknown: {why}") }
    }

    /// Renews the Lease without changing the record. In quorum mode, this only shows that the leader is up.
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

    pub(crate) fn store_written(&self, written: WrittenRecord) {
        self.store_read(RecordRead::Known(written.snapshot), written.asked_at);
    }

    /// Stores the result of a read or a swap. After an error, the last snapshot and its timestamps stay.
    fn store_read(&self, read: RecordRead, asked_at: Instant) {
        self.0.state.send_if_modified(|state| {
            let next = match read {
                RecordRead::Known(snapshot) => {
                    let changed_at = match &state.view {
                        // After a restore of etcd, a version can come again with another record.
                        RecordView::Known { version, changed_at, record, .. }
                            if version == snapshot.version() && **record == *snapshot.record() =>
                        {
                            *changed_at
                        }
                        // In asynchronous mode, the leader's lease is timed from `changed_at`. Do not use
                        // `asked_at`: the leader may have renewed the lease after this request was sent, and
                        // the lease would then seem to expire too early (§5).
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use axum::http::{Request, Response};
    use ha::{Epoch, Purpose, Version};
    use kube::{api::ObjectMeta, client::Body};

    use super::*;
    use crate::fixtures::record;

    /// Answers the n-th request with a Lease whose version and epoch are n.
    fn client_of_changing_lease() -> RecordClient {
        let requests = AtomicU64::new(1);
        let service = tower::service_fn(move |_: Request<Body>| {
            let number = requests.fetch_add(1, Ordering::Relaxed);
            let (uid, resource_version) = (Some("lease".to_owned()), Some(number.to_string()));
            let metadata = ObjectMeta { uid, resource_version, ..ObjectMeta::default() };
            let lease = kubernetes::record::build_lease(metadata, &record(0, number)).unwrap();
            std::future::ready(Response::builder().body(Body::from(serde_json::to_vec(&lease).unwrap())))
        });
        let calls = kubernetes::Calls::new(kube::Client::new(service, "shop"), Duration::from_secs(1));
        RecordClient::new(RecordStore::new(calls, "shop", "pg"))
    }

    #[tokio::test(start_paused = true)]
    async fn a_won_swap_does_not_overwrite_a_later_read() {
        let client = client_of_changing_lease();
        client.read_now().await.unwrap();
        let swap = Swap { expect: Version("1".into()), record: record(0, 2).into(), purpose: Purpose::Win };
        let SwapOutcome::Won { written, .. } = client.swap(swap).await else { unreachable!() };
        let store_late = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            client.store_written(*written);
        };
        tokio::join!(client.read_now(), store_late);
        assert_eq!(client.get().record().unwrap().epoch, Epoch(3));
    }
}
