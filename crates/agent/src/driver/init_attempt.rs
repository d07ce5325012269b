//! An attempt to create the first data directory of a cluster, and the last one that has failed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::MemberSettings;
use ha::Instant;
use postgres::script::Script;

use super::hba_secret::HbaSecret;

/// How long to wait before repeating an identical attempt. A retry can succeed, because the cause may lie outside the
/// spec, such as a full disk.
const REPEATED_AFTER: Duration = Duration::from_secs(30);

/// What an attempt depends on.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) settings: Arc<MemberSettings>,
    pub(crate) sql: Vec<InitSql>,
    /// The Secret with values of the user's lines of `pg_hba.conf`.
    pub(crate) hba_secret: Option<HbaSecret>,
}

/// A file of `spec.bootstrap.init.sql`, as it was read for this attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InitSql {
    /// The object and key that it was read from, for people.
    pub(crate) source: String,
    pub(crate) script: Script,
}

impl Attempt {
    /// Whether these settings give the same attempt, ignoring the contents of their ConfigMaps and Secrets.
    pub(crate) fn is_for(&self, wanted: &MemberSettings) -> bool {
        let with = &self.settings;
        let source = (&with.backup, &with.restore) == (&wanted.backup, &wanted.restore);
        source
            && with.init == wanted.init
            && with.postgres == wanted.postgres
            && with.version == wanted.version
    }
}

/// The last attempt that has failed: when, what it was, and why.
#[derive(Debug, Default)]
pub(crate) struct FailedAttempt(Mutex<Option<(Instant, Attempt, String)>>);

impl FailedAttempt {
    /// The error of an identical attempt that failed recently.
    pub(crate) fn recent_error(&self, wanted: &Attempt, now: Instant) -> Option<String> {
        let last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (at, with, why) = last.as_ref()?;
        let same = with.is_for(&wanted.settings)
            && (&with.sql, &with.hba_secret) == (&wanted.sql, &wanted.hba_secret);
        (same && now.since(*at) < REPEATED_AFTER).then(|| why.clone())
    }

    pub(crate) fn note(&self, attempt: Attempt, error: &anyhow::Error, now: Instant) {
        let failed = (now, attempt, format!("{error:#}"));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(failed);
    }

    /// Drops the attempt once it is not needed, because its SQL may hold passwords.
    pub(crate) fn forget(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

#[cfg(test)]
mod tests {
    use postgres::script::Contents;

    use super::*;

    fn attempt(more: &str) -> Attempt {
        let text = format!(
            r#"{{"format": 1, "generation": 1, "version": 17,
                "cluster": {{"name": "pg", "namespace": "default", "uid": "u", "identity": "i"}},
                "services": {{"write": "w", "read": "r", "readMaxLagBytes": 0}} {more}}}"#
        );
        let settings = Arc::new(MemberSettings::from_json(&text).unwrap());
        Attempt { settings, sql: Vec::new(), hba_secret: None }
    }

    #[test]
    fn an_attempt_that_failed_is_repeated_when_it_is_another_or_after_a_while() {
        let (failed, now) = (FailedAttempt::default(), Instant(1_000_000_000));
        assert_eq!(failed.recent_error(&attempt(""), now), None);
        failed.note(attempt(""), &anyhow::anyhow!("no such locale").context("initdb"), now);
        let soon = now.after(Duration::from_secs(29));
        assert_eq!(failed.recent_error(&attempt(""), soon).as_deref(), Some("initdb: no such locale"));
        assert!(failed.recent_error(&attempt(r#", "paused": true"#), soon).is_some(), "no matter for initdb");
        for corrected in
            [r#", "init": {"locale": "C"}"#, r#", "postgres": {"sharedPreloadLibraries": ["x"]}"#]
        {
            assert_eq!(failed.recent_error(&attempt(corrected), soon), None, "{corrected}");
        }
        let sql = vec![InitSql {
            source: "a test".to_owned(),
            script: Script::parse("SELECT 1", Contents::Public).unwrap(),
        }];
        assert_eq!(failed.recent_error(&Attempt { sql, ..attempt("") }, soon), None, "an edited ConfigMap");
        let hba_secret = Some(HbaSecret { name: "pg-ldap".to_owned(), data: None });
        assert_eq!(
            failed.recent_error(&Attempt { hba_secret, ..attempt("") }, soon),
            None,
            "an edited Secret"
        );
        assert_eq!(failed.recent_error(&attempt(""), now.after(REPEATED_AFTER)), None);
        failed.forget();
        assert_eq!(failed.recent_error(&attempt(""), soon), None);
    }
}
