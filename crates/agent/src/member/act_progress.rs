//! Tracks the progress of long acts, such as a clone, for `/status`, the readiness message and the log.
//!
//! While the agent waits for PostgreSQL's processes, `Member::sample_server_work` measures their progress
//! and records it here. The agent also uses these measurements to detect stalls.

use std::time::Duration;

use ha::Instant;
use parking_lot::Mutex;

use crate::clock;

/// Interval between log lines. Work that ends within this time is not logged.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct ActProgress(Mutex<Option<NotedWork>>);

#[derive(Debug)]
struct NotedWork {
    /// The name of the work, such as `cloning`.
    what: &'static str,
    /// Bytes done so far. Never decreases.
    done: u64,
    total: Option<u64>,
    logged_at: Instant,
    advanced_at: Instant,
    obstacle: Option<Obstacle>,
}

/// Something that the work waits for, without giving up what it has done.
#[derive(Debug)]
struct Obstacle {
    why: String,
    since: Instant,
    /// After this time, the wait is reported as a problem.
    tolerated: Duration,
}

impl ActProgress {
    pub(crate) fn note(&self, what: &'static str, done: u64, total: Option<u64>) {
        let now = clock::now();
        let mut last = self.0.lock();
        let (before, logged_at, advanced_at) = match &*last {
            Some(noted) if noted.what == what => (noted.done, noted.logged_at, noted.advanced_at),
            _ => (0, now, now),
        };
        let advanced_at = if done > before { now } else { advanced_at };
        let due = now.since(logged_at) >= LOG_INTERVAL;
        let logged_at = if due { now } else { logged_at };
        let obstacle = last.take().filter(|noted| noted.what == what).and_then(|noted| noted.obstacle);
        let done = done.max(before);
        let noted = last.insert(NotedWork { what, done, total, logged_at, advanced_at, obstacle });
        if due {
            tracing::info!(progress = noted.to_string(), "an act is in progress");
        }
    }

    /// Records that the work is still active, even if no more bytes are done.
    pub(crate) fn note_activity(&self) {
        if let Some(noted) = &mut *self.0.lock() {
            noted.advanced_at = clock::now();
        }
    }

    /// Records why the work cannot go on. After `tolerated`, this is a problem of the member.
    pub(crate) fn note_obstacle(&self, why: String, tolerated: Duration) {
        if let Some(noted) = &mut *self.0.lock() {
            let since = noted.obstacle.as_ref().map_or_else(clock::now, |known| known.since);
            noted.obstacle = Some(Obstacle { why, since, tolerated });
        }
    }

    pub(crate) fn forget_obstacle(&self) {
        if let Some(noted) = &mut *self.0.lock() {
            noted.obstacle = None;
        }
    }

    /// Why the work cannot go on, if that has lasted longer than is tolerated.
    pub(crate) fn lasting_obstacle(&self, now: Instant) -> Option<String> {
        let noted = self.0.lock();
        let obstacle = noted.as_ref()?.obstacle.as_ref()?;
        (now.since(obstacle.since) >= obstacle.tolerated).then(|| obstacle.why.clone())
    }

    pub(crate) fn advanced_at(&self) -> Option<Instant> {
        self.0.lock().as_ref().map(|noted| noted.advanced_at)
    }

    /// `None` unless the work knows its total.
    pub(crate) fn bytes_left(&self) -> Option<u64> {
        self.0.lock().as_ref().and_then(|noted| Some(noted.total?.saturating_sub(noted.done)))
    }

    pub(crate) fn forget(&self) {
        *self.0.lock() = None;
    }

    /// Describes the progress, for example `cloning: 3.2 of 41 GiB`.
    pub(crate) fn text(&self) -> Option<String> {
        self.0.lock().as_ref().map(NotedWork::to_string)
    }
}

impl std::fmt::Display for NotedWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.what)?;
        // The total is an estimate and may be exceeded.
        let total = self.total.map(|total| total.max(self.done));
        let (unit, shift) = if total.unwrap_or(self.done) >> 30 > 0 { ("GiB", 30) } else { ("MiB", 20) };
        match total {
            Some(total) => write!(f, ": {} of {} {unit}", InUnit(self.done, shift), InUnit(total, shift)),
            None if self.done > 0 => write!(f, ": {} {unit}", InUnit(self.done, shift)),
            None => Ok(()),
        }?;
        self.obstacle.as_ref().map_or(Ok(()), |obstacle| write!(f, "; {}", obstacle.why))
    }
}

/// `InUnit(bytes, shift)` displays `bytes >> shift`, with one decimal if the result is below ten.
struct InUnit(u64, u32);

impl std::fmt::Display for InUnit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let tenths = (u128::from(self.0) * 10) >> self.1;
        if tenths < 100 { write!(f, "{}.{}", tenths / 10, tenths % 10) } else { write!(f, "{}", tenths / 10) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_formatted_with_units_and_never_decreases() {
        let progress = ActProgress::default();
        assert_eq!(progress.text(), None);
        progress.note("cloning", 0, None);
        assert_eq!(progress.text().as_deref(), Some("cloning"));
        progress.note("cloning", 3 << 20, None);
        assert_eq!(progress.text().as_deref(), Some("cloning: 3.0 MiB"));
        progress.note("cloning", (32 << 30) / 10, Some(41 << 30));
        assert_eq!(progress.text().as_deref(), Some("cloning: 3.1 of 41 GiB"));
        progress.note("cloning", 0, Some(41 << 30));
        assert_eq!(progress.text().as_deref(), Some("cloning: 3.1 of 41 GiB"), "it only grows");
        progress.note("cloning", 42 << 30, Some(41 << 30));
        assert_eq!(progress.text().as_deref(), Some("cloning: 42 of 42 GiB"), "it was an estimate");
        progress.note("recovering", 5 << 20, None);
        assert_eq!(progress.text().as_deref(), Some("recovering: 5.0 MiB"), "other work");
        progress.forget();
        assert_eq!(progress.text(), None);
    }

    #[test]
    fn an_obstacle_is_shown_at_once_and_becomes_a_problem_later() {
        let (progress, minute) = (ActProgress::default(), Duration::from_secs(60));
        progress.note("restoring", 1 << 20, None);
        progress.note_obstacle("no store".to_owned(), minute);
        progress.note("restoring", 1 << 20, None);
        assert_eq!(progress.text().as_deref(), Some("restoring: 1.0 MiB; no store"));
        assert_eq!(progress.lasting_obstacle(clock::now()), None);
        assert_eq!(progress.lasting_obstacle(clock::now().after(minute)).as_deref(), Some("no store"));
        progress.forget_obstacle();
        assert_eq!(progress.lasting_obstacle(clock::now().after(minute)), None);
    }
}
