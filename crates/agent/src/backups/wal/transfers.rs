//! Runs several pushes or fetches of WAL at once, and hands out their results in order.
//!
//! One pgBackRest process moves one file, and mostly waits for a distant store. The number of processes follows
//! how long they take, because many would starve each other on a thin line.

use std::collections::VecDeque;
use std::time::Duration;

use backup::PgBackRest;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::configuration::memory_limit::read_memory_limit;

/// A segment is pushed only after the one this many places before it. So a leader that dies leaves holes only
/// among this many segments at the end of the archive. Restores rely on that: never lower it.
pub(crate) const MAX_AT_ONCE: u64 = 32;
/// The pod of a backup volume is near, and has little memory.
const MAX_FOR_VOLUME: u64 = 4;
/// A transfer that is quicker than this allows `GROWTH` more. One that is slower than `SLOW` takes one away.
const QUICK: Duration = Duration::from_secs(5);
const SLOW: Duration = Duration::from_secs(20);
const GROWTH: u64 = 3;

/// The memory of one pgBackRest process that it shares with no other.
const PROCESS_BYTES: u64 = 16 << 20;
/// The processes may take one of this many parts of the container's memory limit.
const MEMORY_PARTS: u64 = 8;
/// The memory limit if it is unknown.
const ASSUMED_LIMIT: u64 = 1 << 30;

/// Dropping this aborts the transfers.
pub(crate) struct Transfers<K, T> {
    running: VecDeque<(K, AbortOnDropHandle<(T, Duration)>)>,
    limit: Limit,
}

#[derive(Debug)]
struct Limit {
    now: u64,
    most: u64,
}

/// How many processes may work for `repository`, if that many `repositories` share the container's memory.
pub(crate) fn affordable(repository: &PgBackRest, repositories: usize) -> u64 {
    let fitting = processes_within(read_memory_limit()) / repositories.max(1) as u64;
    if repository.is_on_host() { fitting.min(MAX_FOR_VOLUME) } else { fitting }
}

fn processes_within(limit: Option<u64>) -> u64 {
    limit.unwrap_or(ASSUMED_LIMIT) / MEMORY_PARTS / PROCESS_BYTES
}

impl<K, T: Send + 'static> Transfers<K, T> {
    /// Begins with one transfer at a time, and never runs more than `most`.
    pub(crate) fn new(most: u64) -> Self {
        let limit = Limit { now: 1, most: most.clamp(1, MAX_AT_ONCE) };
        Self { running: VecDeque::new(), limit }
    }

    pub(crate) fn has_room(&self) -> bool {
        (self.running.len() as u64) < self.limit.now
    }

    /// The transfers whose results have not been taken, oldest first.
    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.running.iter().map(|(key, _)| key)
    }

    pub(crate) fn start(&mut self, key: K, transfer: impl Future<Output = T> + Send + 'static) {
        let began = Instant::now();
        let task = tokio::spawn(async move { (transfer.await, began.elapsed()) });
        self.running.push_back((key, AbortOnDropHandle::new(task)));
    }

    /// Waits for the oldest transfer. Returns `None` if there is none. Cancelling this loses nothing.
    pub(crate) async fn next(&mut self) -> Option<Result<(K, T), JoinError>> {
        let ended = (&mut self.running.front_mut()?.1).await;
        let (key, _) = self.running.pop_front()?;
        Some(ended.map(|(result, took)| {
            self.limit.adapt(took);
            (key, result)
        }))
    }

    /// Aborts all transfers, and begins again with one at a time.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.limit.most);
    }
}

impl Limit {
    fn adapt(&mut self, took: Duration) {
        let wanted = if took < QUICK { self.now + GROWTH } else { self.now - u64::from(took > SLOW) };
        self.now = wanted.clamp(1, self.most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_after(most: u64, milliseconds: &[u64]) -> u64 {
        let mut transfers = Transfers::<(), ()>::new(most);
        for took in milliseconds {
            (0..50).for_each(|_| transfers.limit.adapt(Duration::from_millis(*took)));
        }
        transfers.limit.now
    }

    #[test]
    fn a_distant_store_gets_many_transfers_and_a_thin_line_few() {
        assert_eq!(limit_after(100, &[1500]), MAX_AT_ONCE);
        assert_eq!([0, 2].map(|most| limit_after(most, &[1500])), [1, 2], "little memory");
        assert_eq!(limit_after(100, &[8000]), 1, "a thin line");
        assert_eq!(limit_after(100, &[1500, 30_000]), 1, "a line that has become thin");
    }

    #[test]
    fn an_unknown_memory_limit_is_not_taken_for_none() {
        assert_eq!([Some(256 << 20), None].map(processes_within), [2, 8]);
        assert!(processes_within(Some(u64::MAX)) > MAX_AT_ONCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_that_hangs_keeps_later_ones_from_running_ahead() {
        let mut transfers = Transfers::new(3);
        let seconds = |seconds| tokio::time::sleep(Duration::from_secs(seconds));
        transfers.start(0, seconds(1));
        assert!(!transfers.has_room());
        transfers.next().await.unwrap().unwrap();
        for (key, time) in [(1, 100), (2, 1), (3, 1)] {
            assert!(transfers.has_room());
            transfers.start(key, seconds(time));
        }
        assert!(tokio::time::timeout(Duration::from_secs(50), transfers.next()).await.is_err());
        assert!(!transfers.has_room());
        for key in 1..=3 {
            assert_eq!(transfers.next().await.unwrap().unwrap().0, key);
        }
    }
}
