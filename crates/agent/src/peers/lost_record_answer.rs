//! What this member answers when the operator asks about a lost record (§2).
//!
//! An answer expires at the driver's next turn, or after a short time, because a hanging driver's answer may be out of
//! date.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use ha::{Instant, Kept};

/// How old an answer may be. A driver that works replaces it many times meanwhile.
const FRESH: Duration = Duration::from_secs(2);

/// The answer, and when it was decided.
#[derive(Debug, Default)]
pub(super) struct LostRecordAnswer(Mutex<Option<(Kept, Instant)>>);

impl LostRecordAnswer {
    pub(super) fn set(&self, kept: Option<Kept>, at: Instant) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = kept.map(|kept| (kept, at));
    }

    pub(super) fn fresh(&self, now: Instant) -> Option<Kept> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        known.filter(|(_, at)| now.since(*at) <= FRESH).map(|(kept, _)| kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ha::{Incarnation, MemberId, MemberName};

    #[test]
    fn an_answer_is_the_newest_turns_and_ages() {
        let member = MemberId { name: MemberName("pg-0".into()), incarnation: Incarnation(1) };
        let kept = Kept {
            member,
            cluster_uid: "c".into(),
            record: None,
            boot: ha::Boot(1),
            older_life: false,
            sealed_below: None,
        };
        let (keeping, began) = (LostRecordAnswer::default(), Instant(5_000_000_000));
        assert_eq!(keeping.fresh(began), None);
        keeping.set(Some(kept.clone()), began);
        assert_eq!(keeping.fresh(began.after(FRESH)), Some(kept.clone()));
        assert_eq!(keeping.fresh(began.after(FRESH + Duration::from_nanos(1))), None);
        keeping.set(Some(kept), began);
        keeping.set(None, began.after(Duration::from_millis(1)));
        assert_eq!(
            keeping.fresh(began.after(Duration::from_millis(2))),
            None,
            "what was true before is not answered"
        );
    }
}
