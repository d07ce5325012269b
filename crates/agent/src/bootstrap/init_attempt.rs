//! Remembers the last failed attempt to create a cluster's first data directory, to delay an identical retry.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::MemberSettings;
use ha::Instant;
use parking_lot::Mutex;
use postgres::catalog::script::Script;

use crate::configuration::hba_secret::HbaSecretContents;

/// How long to wait before repeating an identical attempt. Even an identical attempt can succeed, because the
/// failure may have had a cause outside the spec, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The inputs of an attempt.
#[derive(Debug)]
pub(crate) struct InitAttempt {
    pub(crate) settings: Arc<MemberSettings>,
    pub(crate) sql: Vec<InitSql>,
    pub(crate) hba_secret: Option<HbaSecretContents>,
}

/// A file of `spec.bootstrap.init.sql`, as it was read for this attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitSql {
    /// The field of the spec, or the ConfigMap or Secret and the key, that the SQL came from, for error messages.
    pub(crate) source: String,
    pub(crate) script: Script,
}

impl InitAttempt {
    /// Whether this attempt and `wanted` agree on the settings that affect initialisation. This does not
    /// compare the contents of the ConfigMaps and Secrets that the settings name.
    pub(crate) fn is_for(&self, wanted: &MemberSettings) -> bool {
        let previous = &self.settings;
        let source = (&previous.backup, previous.origin()) == (&wanted.backup, wanted.origin());
        source
            && previous.ignore_backups == wanted.ignore_backups
            && previous.init == wanted.init
            && previous.postgres == wanted.postgres
            && previous.version == wanted.version
    }

    fn is_same_as(&self, other: &Self) -> bool {
        self.is_for(&other.settings) && (&self.sql, &self.hba_secret) == (&other.sql, &other.hba_secret)
    }
}

/// Marks an error that says nothing about the inputs, such as a killed server. The next attempt may well succeed.
#[derive(Debug, thiserror::Error)]
#[error("the restore was interrupted")]
pub(crate) struct Interrupted;

#[derive(Debug)]
struct Failure {
    at: Instant,
    attempt: InitAttempt,
    why: String,
    /// Whether the attempt was [`Interrupted`], and was not itself a retry.
    is_first_interruption: bool,
}

#[derive(Debug, Default)]
pub(crate) struct FailedAttempt {
    last: Mutex<Option<Failure>>,
    is_corrected: AtomicBool,
}

impl FailedAttempt {
    /// Returns the error of an identical attempt that failed recently. Otherwise the caller makes the attempt.
    pub(crate) fn recent_error(&self, wanted: &InitAttempt, now: Instant) -> Option<String> {
        let last = self.last.lock();
        let same = last.as_ref().filter(|failure| failure.attempt.is_same_as(wanted));
        if let Some(failure) = same.filter(|failure| now.since(failure.at) < RETRY_DELAY) {
            return Some(failure.why.clone());
        }
        if same.is_none_or(|failure| failure.is_first_interruption) {
            self.is_corrected.store(true, Ordering::Release);
        }
        None
    }

    /// Whether an attempt has begun since the last call to which the earlier errors do not apply.
    pub(crate) fn take_correction(&self) -> bool {
        self.is_corrected.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn note(&self, attempt: InitAttempt, error: &anyhow::Error, now: Instant) {
        let mut last = self.last.lock();
        let is_retry = last.as_ref().is_some_and(|failure| failure.attempt.is_same_as(&attempt));
        let is_first_interruption = error.is::<Interrupted>() && !is_retry;
        *last = Some(Failure { at: now, attempt, why: format!("{error:#}"), is_first_interruption });
    }

    /// Call this as soon as the stored attempt is no longer needed, because its SQL may contain passwords.
    pub(crate) fn forget(&self) {
        *self.last.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use postgres::catalog::script::Contents;

    use super::*;
    use crate::fixtures;

    fn attempt(more: &str) -> InitAttempt {
        InitAttempt { settings: Arc::new(fixtures::settings(more)), sql: Vec::new(), hba_secret: None }
    }

    #[test]
    fn the_error_of_one_interruption_does_not_apply_to_the_retry() {
        let (failed, now) = (FailedAttempt::default(), Instant(1_000_000_000));
        for is_forgiven in [true, false] {
            failed.note(attempt(""), &anyhow::anyhow!("killed").context(Interrupted).context("restore"), now);
            assert_eq!(failed.recent_error(&attempt(""), now.after(RETRY_DELAY)), None);
            assert_eq!(failed.take_correction(), is_forgiven);
        }
    }

    #[test]
    fn a_failed_attempt_is_retried_after_a_change_or_a_delay() {
        let (failed, now) = (FailedAttempt::default(), Instant(1_000_000_000));
        assert_eq!(failed.recent_error(&attempt(""), now), None);
        failed.note(attempt(""), &anyhow::anyhow!("no such locale").context("initdb"), now);
        assert!(failed.take_correction(), "no earlier attempt had these inputs");
        let soon = now.after(Duration::from_secs(29));
        assert_eq!(failed.recent_error(&attempt(""), soon).as_deref(), Some("initdb: no such locale"));
        assert!(
            failed.recent_error(&attempt(r#", "paused": true"#), soon).is_some(),
            "irrelevant for initdb"
        );
        assert!(!failed.take_correction());
        for corrected in
            [r#", "init": {"locale": "C"}"#, r#", "postgres": {"sharedPreloadLibraries": ["x"]}"#]
        {
            assert_eq!(failed.recent_error(&attempt(corrected), soon), None, "{corrected}");
            assert!(failed.take_correction());
        }
        let sql = vec![InitSql {
            source: "a test".to_owned(),
            script: Script::parse("SELECT 1", Contents::Public).unwrap(),
        }];
        assert_eq!(
            failed.recent_error(&InitAttempt { sql, ..attempt("") }, soon),
            None,
            "an edited ConfigMap"
        );
        let hba_secret = Some(HbaSecretContents { name: "pg-ldap".to_owned(), data: None });
        let edited = InitAttempt { hba_secret, ..attempt("") };
        assert_eq!(failed.recent_error(&edited, soon), None, "an edited Secret");
        assert_eq!(failed.recent_error(&attempt(""), now.after(RETRY_DELAY)), None);
        failed.forget();
        assert_eq!(failed.recent_error(&attempt(""), soon), None);
    }
}
