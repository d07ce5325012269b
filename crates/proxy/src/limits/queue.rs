//! The logins that wait for the leader's agent, in order of arrival.
//!
//! The agent checks one login at a time, for all proxies. A login is here only from its client's first SCRAM message
//! until the agent's challenge, so no client can keep others waiting.

use listener::{ConnectionLimit, ConnectionSlot};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::metrics::GaugeGuard;

/// Enough to keep the agent busy despite the round trip, and few enough that other proxies have their turns.
const ASKED_AT_ONCE: usize = 4;

pub(crate) struct LoginQueue {
    capacity: usize,
    length: Gauge,
    turns: Semaphore,
    unfinished: ConnectionLimit,
    /// Nothing evicts these. In a storm, the oldest login would always go just before its turn.
    queued: ConnectionLimit,
}

pub(crate) struct QueuedLogin<'a> {
    queue: &'a LoginQueue,
    slot: &'a ConnectionSlot,
    _counted: GaugeGuard,
}

impl LoginQueue {
    /// A login that leaves the queue counts toward `unfinished` again.
    pub(super) fn new(capacity: usize, unfinished: ConnectionLimit, length: Gauge) -> Self {
        let (turns, queued) = (Semaphore::new(ASKED_AT_ONCE), ConnectionLimit::new(usize::MAX));
        Self { capacity, length, turns, unfinished, queued }
    }

    pub(crate) fn length(&self) -> usize {
        usize::try_from(self.length.get()).unwrap_or_default()
    }

    /// `None` if the queue is full.
    pub(crate) fn join<'a>(&'a self, slot: &'a ConnectionSlot) -> Option<QueuedLogin<'a>> {
        if self.length() >= self.capacity {
            return None;
        }
        slot.move_to(&self.queued);
        Some(QueuedLogin { queue: self, slot, _counted: GaugeGuard::new(&self.length) })
    }
}

impl QueuedLogin<'_> {
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.queue.turns.acquire().await.ok()
    }
}

impl Drop for QueuedLogin<'_> {
    fn drop(&mut self) {
        self.slot.move_to(&self.queue.unfinished);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::fixtures::poll_once;

    #[test]
    fn a_free_turn_goes_to_the_login_that_came_first() {
        let unfinished = ConnectionLimit::new(1);
        let queue = LoginQueue::new(ASKED_AT_ONCE + 2, unfinished.clone(), Gauge::default());
        let slot = unfinished.take_slot();
        let login = queue.join(&slot).unwrap();
        let mut asked: Vec<_> = (0..ASKED_AT_ONCE).map(|_| poll_once(pin!(login.turn())).unwrap()).collect();
        let (mut earlier, mut later) = (pin!(login.turn()), pin!(login.turn()));
        assert!(poll_once(earlier.as_mut()).is_none() && poll_once(later.as_mut()).is_none());
        asked.pop();
        assert!(poll_once(later).is_none());
        assert!(poll_once(earlier).is_some());
    }

    #[test]
    fn a_newcomer_does_not_evict_a_queued_login() {
        let unfinished = ConnectionLimit::new(1);
        let queue = LoginQueue::new(1, unfinished.clone(), Gauge::default());
        let first = unfinished.take_slot();
        let queued = queue.join(&first).unwrap();
        let second = unfinished.take_slot();
        assert!(queue.join(&second).is_none() && poll_once(pin!(first.evicted())).is_none());
        drop(queued);
        let _third = unfinished.take_slot();
        assert!(queue.length() == 0 && poll_once(pin!(first.evicted())).is_some());
    }
}
