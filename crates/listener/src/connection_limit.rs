//! Limits the number of connections by closing the oldest one.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A limit on the number of connections. When the limit is reached, a new connection is not refused. It
/// evicts the oldest connection instead.
///
/// Use separate limits for groups of connections that must not evict each other, such as members and
/// unauthenticated clients.
#[derive(Debug, Clone)]
pub struct ConnectionLimit(Arc<LimitState>);

#[derive(Debug)]
struct LimitState {
    limit: usize,
    connections: Mutex<CountedConnections>,
}

#[derive(Debug, Default)]
struct CountedConnections {
    next_number: u64,
    /// The numbers rise with time, so the first entry is the oldest connection.
    by_age: BTreeMap<u64, Arc<Notify>>,
}

/// One connection, which counts toward a limit until this value is dropped.
#[derive(Debug)]
pub struct ConnectionSlot {
    evicted: Arc<Notify>,
    entry: Mutex<LimitEntry>,
}

#[derive(Debug)]
struct LimitEntry {
    limit: ConnectionLimit,
    number: u64,
}

impl ConnectionLimit {
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(LimitState { limit, connections: Mutex::default() }))
    }

    pub fn take_slot(&self) -> ConnectionSlot {
        let evicted = Arc::default();
        let entry = Mutex::new(self.add_entry(&evicted));
        ConnectionSlot { evicted, entry }
    }

    fn add_entry(&self, evicted: &Arc<Notify>) -> LimitEntry {
        let mut connections = self.0.connections.lock();
        if connections.by_age.len() >= self.0.limit
            && let Some((_, oldest)) = connections.by_age.pop_first()
        {
            oldest.notify_one();
        }
        let number = connections.next_number;
        connections.next_number += 1;
        connections.by_age.insert(number, Arc::clone(evicted));
        LimitEntry { limit: self.clone(), number }
    }
}

impl ConnectionSlot {
    /// Moves the connection to another limit, where it counts as the newest one.
    pub fn move_to(&self, limit: &ConnectionLimit) {
        let entry = limit.add_entry(&self.evicted);
        *self.entry.lock() = entry;
    }

    /// Waits until a newer connection has evicted this one. The caller then has to close the connection.
    pub async fn evicted(&self) {
        loop {
            self.evicted.notified().await;
            // Ignore the notification if it came from a limit that the connection has left (`move_to`).
            if !self.entry.lock().is_counted() {
                return;
            }
        }
    }
}

impl LimitEntry {
    fn is_counted(&self) -> bool {
        self.limit.0.connections.lock().by_age.contains_key(&self.number)
    }
}

impl Drop for LimitEntry {
    fn drop(&mut self) {
        self.limit.0.connections.lock().by_age.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use futures::FutureExt as _;

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        slot.evicted().now_or_never().is_some()
    }

    #[test]
    fn a_connection_above_the_limit_replaces_the_oldest() {
        let limit = ConnectionLimit::new(2);
        let (first, second) = (limit.take_slot(), limit.take_slot());
        assert!(!is_evicted(&first) && !is_evicted(&second));
        let third = limit.take_slot();
        assert!(is_evicted(&first) && !is_evicted(&second) && !is_evicted(&third));
        drop(second);
        let _fourth = limit.take_slot();
        assert!(!is_evicted(&third), "a slot was free");
        let _fifth = limit.take_slot();
        assert!(is_evicted(&third));
    }

    #[test]
    fn connections_of_different_limits_do_not_evict_each_other() {
        let (strangers, members) = (ConnectionLimit::new(2), ConnectionLimit::new(2));
        let (member, stranger) = (strangers.take_slot(), strangers.take_slot());
        member.move_to(&members);
        let more: Vec<ConnectionSlot> = (0..5).map(|_| strangers.take_slot()).collect();
        assert!(is_evicted(&stranger) && !is_evicted(&member));
        assert_eq!(more.iter().filter(|slot| is_evicted(slot)).count(), 3);
        let _others = [members.take_slot(), members.take_slot()];
        assert!(is_evicted(&member), "members replace each other");
    }

    #[test]
    fn a_connection_that_moves_while_it_is_evicted_stays() {
        let (strangers, members) = (ConnectionLimit::new(1), ConnectionLimit::new(1));
        let first = strangers.take_slot();
        let _second = strangers.take_slot();
        first.move_to(&members);
        assert!(!is_evicted(&first));
        let _third = members.take_slot();
        assert!(is_evicted(&first));
    }
}
