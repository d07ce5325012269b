//! Keeps a member from copying the leader again and again, when no copy can fit or catch up.
//!
//! Each attempt reads the whole database on the leader. So after such a failure the member says what helps, and waits
//! until the spec is edited, the volume has more room, the leader writes much less, or the pod restarts.

use std::time::Duration;

use ha::{Instant, Lsn};
use parking_lot::Mutex;
use postgres::command::basebackup::CloneError;

/// One complete copy can be wasted by a failover or a burst of writes.
const MAX_WASTED_COPIES: u32 = 3;
/// The leader's rate of WAL is measured over at least this time.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// Fewer bytes of WAL a second were not the reason for a failure.
const NEGLIGIBLE_RATE: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Futile {
    #[error(
        "the leader's data and the WAL that is written during the copy do not fit into {mebibytes} MiB; raise \
         {size_field}, or set spec.backup, so that the member starts from a backup and the WAL archive"
    )]
    NoRoom { mebibytes: u64, size_field: String },
    #[error(
        "the leader has removed WAL before any of {MAX_WASTED_COPIES} copies had caught up; raise \
         max_slot_wal_keep_size, or set spec.backup, so that the member catches up from the WAL archive"
    )]
    TooSlow,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Circumstances {
    /// The free bytes of the volume.
    pub(crate) room: u64,
    /// The `metadata.generation` of the spec.
    pub(crate) generation: i64,
    /// The end of the leader's WAL.
    pub(crate) written: Option<Lsn>,
    pub(crate) at: Instant,
}

impl Circumstances {
    /// The bytes of WAL a second.
    fn rate_since(self, earlier: Self) -> Option<u64> {
        Some(self.written?.0.saturating_sub(earlier.written?.0) / self.at.since(earlier.at).as_secs().max(1))
    }
}

#[derive(Debug, Default)]
pub(crate) struct CloneHistory(Mutex<Attempts>);

/// What this member has tried since it last streamed.
#[derive(Debug, Default)]
struct Attempts {
    /// The beginning of the last copy of the leader.
    last: Option<Circumstances>,
    lacked_room: bool,
    /// The number of complete copies.
    wasted: u32,
    /// The rate of WAL during the last copy, and the beginning of the next measurement.
    load: Option<(u64, Circumstances)>,
    has_tried_backup: bool,
}

impl Attempts {
    fn has_load_halved(&mut self, last: Circumstances, now: Circumstances) -> bool {
        let Some((before, since)) = &mut self.load else {
            self.load = now.rate_since(last).map(|rate| (rate, now));
            return false;
        };
        if now.at.since(since.at) < RATE_WINDOW {
            return false;
        }
        let rate = now.rate_since(std::mem::replace(since, now));
        *before >= NEGLIGIBLE_RATE && rate.is_some_and(|rate| rate < *before / 2)
    }
}

impl CloneHistory {
    pub(crate) fn ensure_promising(&self, now: Circumstances, size_field: &str) -> Result<(), Futile> {
        let mut attempts = self.0.lock();
        let Some(last) = attempts.last else { return Ok(()) };
        let futile = if attempts.lacked_room {
            Futile::NoRoom { mebibytes: last.room >> 20, size_field: size_field.to_owned() }
        } else if attempts.wasted >= MAX_WASTED_COPIES {
            Futile::TooSlow
        } else {
            return Ok(());
        };
        let has_grown = attempts.lacked_room && now.room > last.room + last.room / 50;
        if has_grown || now.generation != last.generation || attempts.has_load_halved(last, now) {
            *attempts = Attempts::default();
            return Ok(());
        }
        Err(futile)
    }

    pub(crate) fn note(&self, circumstances: Circumstances, outcome: &Result<(), CloneError>) {
        let mut attempts = self.0.lock();
        attempts.last = Some(circumstances);
        attempts.lacked_room = outcome.as_ref().is_err_and(CloneError::lacks_space);
        attempts.wasted += u32::from(outcome.is_ok());
    }

    pub(crate) fn note_backup(&self) {
        self.0.lock().has_tried_backup = true;
    }

    pub(crate) fn has_tried_backup(&self) -> bool {
        self.0.lock().has_tried_backup
    }

    /// Call this while the member receives the leader's WAL.
    pub(crate) fn note_stream(&self) {
        *self.0.lock() = Attempts::default();
    }
}

#[cfg(test)]
mod tests {
    use postgres::command::program::ProgramError;

    use super::*;

    const FIRST: Circumstances =
        Circumstances { room: 1000, generation: 1, written: Some(Lsn(0)), at: Instant(0) };

    #[test]
    fn a_clone_without_room_is_repeated_only_with_more_room_or_another_spec() {
        let allows = |now| {
            let stderr = "could not write: No space left on device".to_owned();
            let full = ProgramError::Failed {
                program: String::new(),
                status: std::process::ExitStatus::default(),
                stderr,
            };
            let history = CloneHistory::default();
            history.note(FIRST, &Err(full.into()));
            history.ensure_promising(now, "spec.storage.size").is_ok()
        };
        assert!(!allows(Circumstances { room: 1010, ..FIRST }));
        assert!(allows(Circumstances { room: 1200, ..FIRST }));
        assert!(allows(Circumstances { generation: 2, ..FIRST }));
    }

    #[test]
    fn copies_are_tried_again_when_the_leader_writes_less() {
        let history = CloneHistory::default();
        (0..MAX_WASTED_COPIES).for_each(|_| history.note(FIRST, &Ok(())));
        let allows = |seconds, megabytes: u64| {
            let at = FIRST.at.after(Duration::from_secs(seconds));
            history
                .ensure_promising(Circumstances { written: Some(Lsn(megabytes << 20)), at, ..FIRST }, "")
                .is_ok()
        };
        assert!(!allows(100, 1000));
        assert!(!allows(110, 1000), "ten seconds say nothing");
        assert!(!allows(200, 1800));
        assert!(allows(300, 1900));
    }

    #[test]
    fn copies_that_never_stream_are_given_up() {
        let history = CloneHistory::default();
        for _ in 0..MAX_WASTED_COPIES {
            history.ensure_promising(FIRST, "").unwrap();
            history.note(FIRST, &Ok(()));
        }
        assert!(history.ensure_promising(FIRST, "").unwrap_err().to_string().contains("spec.backup"));
        history.note_stream();
        history.ensure_promising(FIRST, "").unwrap();
    }
}
