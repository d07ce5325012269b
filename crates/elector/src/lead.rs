//! [`Lead`], a guard that this process holds for one term as leader. It shows whether the process still
//! leads, and until when.

use std::sync::Arc;

use ha::Instant;
use kubernetes::{
    clock::boottime,
    leader_election::{ElectionView, Leadership},
};
use tokio::sync::watch;

/// Adds 1 to the count of tasks that work as the leader, until it is dropped. The Lease is released only
/// when the count is 0 or the term's deadline has passed.
#[derive(Debug)]
struct ActiveWork(Arc<watch::Sender<usize>>);

impl ActiveWork {
    fn begin(active_work: &Arc<watch::Sender<usize>>) -> Self {
        active_work.send_modify(|count| *count += 1);
        Self(Arc::clone(active_work))
    }
}

impl Drop for ActiveWork {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count = count.saturating_sub(1));
    }
}

/// A guard for a term that this process has won. Drop it as soon as the leader's work ends, because holding
/// it delays the release of the Lease.
#[derive(Debug)]
pub struct Lead {
    view: watch::Receiver<ElectionView>,
    epoch: u64,
    _work: ActiveWork,
}

impl Lead {
    pub(crate) fn new(
        view: watch::Receiver<ElectionView>,
        epoch: u64,
        active_work: &Arc<watch::Sender<usize>>,
    ) -> Self {
        Self { view, epoch, _work: ActiveWork::begin(active_work) }
    }

    /// The term's epoch, which is higher than that of every earlier term. Send it as a fencing token with
    /// every write to another system, so that the system can refuse late writes from a former leader.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The deadline (in `CLOCK_BOOTTIME`) until which this process may act. Each renewal extends it. `None`
    /// if the term is ending or over.
    pub fn until(&self) -> Option<Instant> {
        match self.view.borrow().leadership {
            Leadership::Leading { until, epoch } if epoch == self.epoch && boottime() < until => Some(until),
            _ => None,
        }
    }

    /// The deadline by which all work of the term must have ended. During a step-down or shutdown,
    /// [`Lead::until`] already returns `None`, but this function still returns the deadline.
    pub fn must_end_by(&self) -> Option<Instant> {
        match self.view.borrow().leadership {
            Leadership::Leading { until, epoch } | Leadership::Ending { until, epoch }
                if epoch == self.epoch =>
            {
                Some(until)
            }
            _ => None,
        }
    }

    /// Whether this process may act now. Check this right before each action.
    pub fn holds(&self) -> bool {
        self.until().is_some()
    }

    /// Waits until the term is ending, another process leads, or the deadline has passed.
    pub async fn lost(&mut self) {
        while let Some(until) = self.until() {
            tokio::select! {
                () = tokio::time::sleep(until.since(boottime())) => {}
                changed = self.view.changed() => if changed.is_err() { return }
            }
        }
    }

    /// Waits until the Lease was renewed, or the term is ending or over.
    pub async fn changed(&mut self) {
        let before = (self.must_end_by(), self.holds());
        while (self.must_end_by(), self.holds()) == before {
            if self.view.changed().await.is_err() {
                return;
            }
        }
    }
}
