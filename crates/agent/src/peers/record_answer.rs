//! This member's answer when the operator asks what it knows of the record (§2, K14).
//!
//! The driver replaces the answer in every iteration. The answer expires soon, because the last answer of a
//! hanging driver may be out of date.

use std::time::Duration;

use ha::{Instant, Kept};
use parking_lot::Mutex;

/// A working driver replaces the answer many times within this time.
const MAX_AGE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct RecordAnswer(Mutex<Option<(Kept, Instant)>>);

impl RecordAnswer {
    pub(super) fn set(&self, kept: Option<Kept>, at: Instant) {
        *self.0.lock() = kept.map(|kept| (kept, at));
    }

    pub(super) fn fresh(&self, now: Instant) -> Option<Kept> {
        let known = self.0.lock().clone();
        known.filter(|(_, at)| now.since(*at) <= MAX_AGE).map(|(kept, _)| kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha::{Incarnation, MemberId, MemberName};

    #[test]
    fn only_the_newest_answer_is_given_and_it_expires() {
        let member = MemberId { name: MemberName("pg-0".into()), incarnation: Incarnation(1) };
        let kept = Kept {
            member,
            cluster_uid: "c".into(),
            record: None,
            boot: ha::Boot(1),
            older_life: false,
            sealed_below: None,
        };
        let (answer, began) = (RecordAnswer::default(), Instant(5_000_000_000));
        assert_eq!(answer.fresh(began), None);
        answer.set(Some(kept.clone()), began);
        assert_eq!(answer.fresh(began.after(MAX_AGE)), Some(kept.clone()));
        assert_eq!(answer.fresh(began.after(MAX_AGE + Duration::from_nanos(1))), None);
        answer.set(Some(kept), began);
        answer.set(None, began.after(Duration::from_millis(1)));
        assert_eq!(answer.fresh(began.after(Duration::from_millis(2))), None, "the answer was withdrawn");
    }
}
