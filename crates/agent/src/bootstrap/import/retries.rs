//! Decides when a failed import is tried again.

use std::hash::{DefaultHasher, Hasher as _};
use std::time::Duration;

use api::{ImportPhase, ImportStatus, MemberSettings};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Each copy reads the whole source again, which burdens its clients and may cost money.
const MAX_FAILED_COPIES: i32 = 3;
const FIRST_PAUSE_AFTER_COPY: Duration = Duration::from_secs(15);
const FIRST_PAUSE_AFTER_CHECK: Duration = Duration::from_secs(5);
/// Nothing announces that an obstacle was removed on the source. So the pause after a check stops doubling at
/// this time, or at [`PAUSE_PER_CHECK_TIME`] times the check's duration if that is longer.
const QUICK_CHECK_INTERVAL: Duration = Duration::from_secs(30);
const PAUSE_PER_CHECK_TIME: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct Retries {
    failed_checks: u32,
}

impl Retries {
    pub(super) fn count_failure(&mut self, status: &mut ImportStatus, took: Duration, now: Timestamp) {
        let doubled =
            |first: Duration, failures: u32| first * 2_u32.saturating_pow(failures.saturating_sub(1));
        let pause = if is_copying(status.phase) {
            doubled(FIRST_PAUSE_AFTER_COPY, count_failed_copy(status).unsigned_abs())
        } else {
            self.failed_checks = self.failed_checks.saturating_add(1);
            status.phase = ImportPhase::Failed;
            let longest = (took * PAUSE_PER_CHECK_TIME).max(QUICK_CHECK_INTERVAL);
            doubled(FIRST_PAUSE_AFTER_CHECK, self.failed_checks).min(longest)
        };
        status.next_attempt = (status.phase == ImportPhase::Failed).then(|| Time(now + pause.min(MAX_PAUSE)));
    }
}

/// Counts a copy that a former agent has left unfinished. Otherwise one that exhausts the pod's memory would be
/// repeated for ever.
pub(super) fn count_crash(status: &mut ImportStatus) {
    if is_copying(status.phase) {
        let why = format!(
            "{} was killed or lost during the copy; if it ran out of memory, raise spec.resources or lower bootstrap.import.jobs",
            status.member
        );
        status.obstacles = [why].into_iter().collect();
        count_failed_copy(status);
    }
}

fn count_failed_copy(status: &mut ImportStatus) -> i32 {
    let failed = status.failed_copies.unwrap_or(0).saturating_add(1);
    status.failed_copies = Some(failed);
    status.phase = if failed < MAX_FAILED_COPIES { ImportPhase::Failed } else { ImportPhase::GivenUp };
    failed
}

/// Takes back a copy that is ended on purpose, so that it does not count. Returns whether there was one.
pub(super) fn withdraw_attempt(status: &mut ImportStatus) -> bool {
    let has_copy = is_copying(status.phase) || status.phase == ImportPhase::Done;
    if has_copy {
        reset_progress(status);
    }
    has_copy
}

/// Returns whether an attempt has begun.
pub(super) fn begin_if_due(status: &mut ImportStatus, now: Timestamp) -> bool {
    let is_due =
        status.phase != ImportPhase::GivenUp && status.next_attempt.as_ref().is_none_or(|at| at.0 <= now);
    if is_due {
        reset_progress(status);
    }
    is_due
}

/// The obstacles stay until a check passes, so that the cluster's condition does not change with every check.
fn reset_progress(status: &mut ImportStatus) {
    let ImportStatus { obstacles, failed_copies, inputs, .. } = std::mem::take(status);
    *status = ImportStatus { obstacles, failed_copies, inputs, ..ImportStatus::default() };
}

pub(super) fn is_copying(phase: ImportPhase) -> bool {
    use ImportPhase::{
        Analysing, Checking, Done, Failed, Finishing, GivenUp, Indexes, Roles, Rows, Schema, Unknown,
    };
    match phase {
        Schema | Rows | Indexes | Analysing | Finishing => true,
        Checking | Roles | Done | Failed | GivenUp | Unknown => false,
    }
}

/// The status shows this digest, so it must not depend on the content of a Secret.
pub(super) fn digest_inputs(settings: &MemberSettings) -> serde_json::Result<String> {
    let MemberSettings { generation, restarted_at, import, init, .. } = settings;
    let mut hasher = DefaultHasher::new();
    hasher.write(&serde_json::to_vec(&(generation, restarted_at, import, init))?);
    Ok(format!("{:016x}", hasher.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    /// The pauses in seconds, of at most 40 attempts that all fail in `phase`.
    fn pauses(phase: ImportPhase, took: u64) -> Vec<i64> {
        let (mut retries, mut status, mut pauses) = (Retries::default(), ImportStatus::default(), Vec::new());
        while pauses.len() < 40 && begin_if_due(&mut status, Timestamp::MAX) {
            status.phase = phase;
            retries.count_failure(&mut status, Duration::from_secs(took), NOW);
            assert!(!begin_if_due(&mut status, NOW));
            pauses.extend(status.next_attempt.as_ref().map(|at| at.0.as_second()));
        }
        pauses
    }

    #[test]
    fn checks_are_repeated_for_ever_and_copies_twice() {
        assert_eq!(pauses(ImportPhase::Checking, 2)[..5], [5, 10, 20, 30, 30]);
        assert_eq!(pauses(ImportPhase::Checking, 20)[39], 200);
        assert_eq!(pauses(ImportPhase::Checking, 1000)[39], 3600);
        assert_eq!(pauses(ImportPhase::Rows, 1000), [15, 30]);
    }

    #[test]
    fn a_crash_in_the_copy_counts_once_and_a_planned_stop_does_not() {
        let copying =
            ImportStatus { phase: ImportPhase::Indexes, failed_copies: Some(2), ..ImportStatus::default() };
        let (mut crashed, mut stopped) = (copying.clone(), copying);
        assert!(withdraw_attempt(&mut stopped));
        for _ in 0..2 {
            count_crash(&mut crashed);
            count_crash(&mut stopped);
        }
        assert!(!withdraw_attempt(&mut crashed));
        assert_eq!((crashed.phase, crashed.failed_copies), (ImportPhase::GivenUp, Some(3)));
        assert_eq!((stopped.phase, stopped.failed_copies), (ImportPhase::Checking, Some(2)));
    }
}
