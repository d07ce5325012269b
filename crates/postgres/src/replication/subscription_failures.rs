//! Finds the subscriptions into this server that keep failing. Tested by `tests/servers/subscriptions.rs`.
//!
//! PostgreSQL counts errors, but says neither when they happened nor whether they go on. It does not count a
//! failed connection at all. So only a series of samples tells a failure from a past error or a short outage.
//! An error is missed if each attempt takes so long that some samples show no new one.

use std::collections::BTreeMap;
use std::time::Duration;

use ha::Instant;

use super::subscriptions::Subscription;
use crate::server::raw_text::RawText;
use crate::server::session::{Session, SqlError, column};

/// A failure begins when all samples of this long have a symptom, and ends when none has.
const CERTAIN_AFTER: Duration = Duration::from_secs(25);
/// After a failover, the publisher keeps the slot for the former primary until its `wal_sender_timeout`, which
/// is one minute by default.
const SLOT_RELEASED_AFTER: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionFailure {
    ApplyErrors,
    /// The first copy of a table or a sequence fails.
    SyncErrors,
    /// The publisher cannot be reached or refuses, the slot is unusable, or no worker is free.
    NotReceiving,
    /// It is disabled, has `disable_on_error`, and keeps its slot. The counters cannot tell whether an error or
    /// a user has disabled it, because a new primary starts with none.
    DisabledByError,
}

/// The state of one subscription at one moment.
#[derive(Debug, Clone)]
pub struct SubscriptionSample {
    oid: u32,
    subscription: Subscription,
    is_enabled: bool,
    disables_on_error: bool,
    is_receiving: bool,
    errors: ErrorCounts,
}

#[derive(Debug, Clone, Copy, Default)]
struct ErrorCounts {
    apply: i64,
    sync: i64,
}

/// Samples the subscriptions of all databases. It does not read their connection strings, which hold passwords.
pub async fn sample_subscriptions(session: &Session) -> Result<Vec<SubscriptionSample>, SqlError> {
    const WHAT: &str = "check the subscriptions";
    // The counters of sync errors are found by a pattern, because their names depend on the major version. A
    // worker has no `received_lsn` until the publisher's first message, but it waits in its main loop by then.
    const QUERY: &str = "\
SELECT s.oid, d.datname::text, s.subname::text, s.subenabled,
       s.subdisableonerr AND s.subslotname IS NOT NULL,
       EXISTS (SELECT FROM pg_stat_subscription AS w LEFT JOIN pg_stat_activity AS a ON a.pid = w.pid
                WHERE w.subid = s.oid AND w.relid IS NULL
                  AND (w.received_lsn IS NOT NULL OR a.wait_event = 'LogicalApplyMain')),
       coalesce(c.apply_error_count, 0),
       (SELECT coalesce(sum(value::bigint), 0)::bigint FROM jsonb_each_text(to_jsonb(c))
         WHERE key LIKE '%sync%error_count')
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid
  LEFT JOIN LATERAL pg_stat_get_subscription_stats(s.oid) AS c ON true
 ORDER BY 2, 3";
    let mut samples = Vec::new();
    for row in &session.rows(WHAT, QUERY, &[]).await? {
        samples.push(SubscriptionSample {
            oid: column(WHAT, row, 0)?,
            subscription: Subscription {
                database: column::<RawText>(WHAT, row, 1)?.to_string(),
                name: column::<RawText>(WHAT, row, 2)?.to_string(),
            },
            is_enabled: column(WHAT, row, 3)?,
            disables_on_error: column(WHAT, row, 4)?,
            is_receiving: column(WHAT, row, 5)?,
            errors: ErrorCounts { apply: column(WHAT, row, 6)?, sync: column(WHAT, row, 7)? },
        });
    }
    Ok(samples)
}

/// What the earlier samples of a primary have shown.
#[derive(Debug, Default)]
pub struct SubscriptionHistory {
    /// The run of the server, and the time of its first sample.
    began: Option<(u64, Instant)>,
    by_oid: BTreeMap<u32, Course>,
}

#[derive(Debug, Default)]
struct Course {
    /// As of the last sample in which the subscription was enabled.
    errors: ErrorCounts,
    trouble: Option<Trouble>,
}

/// The first and the last sample with a symptom.
#[derive(Debug, Clone, Copy)]
struct Trouble {
    symptom: SubscriptionFailure,
    first: Instant,
    last: Instant,
}

impl SubscriptionHistory {
    /// Returns the subscriptions that fail. Call it about every 15 seconds, and only for a primary, because a
    /// standby runs no workers. `run` must change with each start of the server.
    pub fn observe(
        &mut self,
        run: u64,
        samples: Vec<SubscriptionSample>,
        now: Instant,
    ) -> Vec<(Subscription, SubscriptionFailure)> {
        if self.began.is_none_or(|(known, _)| known != run) {
            *self = Self { began: Some((run, now)), by_oid: BTreeMap::new() };
        }
        let began = self.began.map_or(now, |(_, at)| at);
        let may_await_slot = |trouble: Trouble| trouble.last.since(began) < SLOT_RELEASED_AFTER;
        let mut earlier = std::mem::take(&mut self.by_oid);
        let mut failing = Vec::new();
        for sample in samples {
            let mut course = earlier.remove(&sample.oid).unwrap_or_default();
            match course.observe(&sample, now) {
                Some(SubscriptionFailure::NotReceiving) if course.trouble.is_some_and(may_await_slot) => {}
                Some(failure) => failing.push((sample.subscription, failure)),
                None => {}
            }
            self.by_oid.insert(sample.oid, course);
        }
        failing
    }
}

impl Course {
    fn observe(&mut self, sample: &SubscriptionSample, now: Instant) -> Option<SubscriptionFailure> {
        // A counter falls when the statistics are reset.
        let has_new = |count: i64, before: i64| count > 0 && count != before;
        let new_error = if has_new(sample.errors.apply, self.errors.apply) {
            Some(SubscriptionFailure::ApplyErrors)
        } else {
            has_new(sample.errors.sync, self.errors.sync).then_some(SubscriptionFailure::SyncErrors)
        };
        if !sample.is_enabled {
            self.trouble = None;
            return sample.disables_on_error.then_some(SubscriptionFailure::DisabledByError);
        }
        self.errors = sample.errors;
        let symptom = new_error.or((!sample.is_receiving).then_some(SubscriptionFailure::NotReceiving));
        self.trouble = match symptom {
            Some(symptom) => {
                Some(Trouble { symptom, first: self.trouble.map_or(now, |it| it.first), last: now })
            }
            None => self.trouble.filter(|it| it.has_lasted() && now.since(it.last) < CERTAIN_AFTER),
        };
        self.trouble.filter(Trouble::has_lasted).map(|it| it.symptom)
    }
}

impl Trouble {
    fn has_lasted(&self) -> bool {
        self.last.since(self.first) >= CERTAIN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a sample every 15 seconds, and returns a letter for the result of each.
    ///
    /// The letters in `course` are: `.` all is well, `a` an apply error, `s` a sync error, `n` not receiving,
    /// `d` disabled, `D` an error and disabled, and `R` a restart after which nothing is received yet.
    fn results(course: &str, disables_on_error: bool) -> String {
        let (mut history, mut errors) = (SubscriptionHistory::default(), ErrorCounts::default());
        let (mut run, mut now) = (0, Instant::default());
        let mut found = String::new();
        for letter in course.chars() {
            errors.apply += i64::from("aD".contains(letter));
            errors.sync += i64::from(letter == 's');
            run += u64::from(letter == 'R');
            now = now.after(Duration::from_secs(15));
            let sample = SubscriptionSample {
                oid: 1,
                subscription: Subscription { database: "app".to_owned(), name: "feed".to_owned() },
                is_enabled: !"dD".contains(letter),
                disables_on_error,
                is_receiving: ".s".contains(letter),
                errors,
            };
            found.push(match history.observe(run, vec![sample], now).pop().map(|(_, failure)| failure) {
                None => '.',
                Some(SubscriptionFailure::ApplyErrors) => 'a',
                Some(SubscriptionFailure::SyncErrors) => 's',
                Some(SubscriptionFailure::NotReceiving) => 'n',
                Some(SubscriptionFailure::DisabledByError) => 'D',
            });
        }
        found
    }

    #[test]
    fn only_errors_that_go_on_are_a_failure_and_it_does_not_flap() {
        assert_eq!(results(".aaaa.a...", false), "...aaaaa..");
        assert_eq!(results("sss..", false), "..ss.");
        assert_eq!(results("aa.a.an.", false), "........");
    }

    #[test]
    fn a_new_primary_has_time_to_get_the_publishers_slot() {
        assert_eq!(results("......nnn..", false), "........nn.");
        assert_eq!(results("......Rnnnnn..", false), "..............");
        assert_eq!(results("Rnnnnnn", false), "......n");
    }

    #[test]
    fn a_disabled_subscription_is_a_failure_only_if_errors_disable_it() {
        assert_eq!(results("aaaDd", false), "..a..");
        assert_eq!(results(".Ddd.", true), ".DDD.");
        assert_eq!(results("dd", true), "DD", "a new primary has not counted the error");
    }
}
