//! Chooses the next of the writes that follow `pgwrite`, so that one that keeps failing holds up no other.
//!
//! Otherwise a policy that refuses a label would freeze the status, even while it says that all is well.

use std::collections::BTreeMap;

use ha::Instant;

use super::RETRY_INTERVAL;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WriteTarget {
    /// The slices of the Service with this name.
    Slices(String),
    /// The label `role` of the pod with this name.
    Label(String),
    Status,
}

#[derive(Debug)]
struct WriteFailure {
    at: Instant,
    error: String,
}

#[derive(Debug, Default)]
pub(super) struct FailedWrites(BTreeMap<WriteTarget, WriteFailure>);

impl FailedWrites {
    /// Returns the first of the `due` writes that has not failed. The others take turns when nothing else is
    /// due. A pause for each would not do, because two calls that time out fill each other's pauses.
    pub(super) fn choose<T>(&mut self, due: Vec<(WriteTarget, T)>, now: Instant) -> Option<(WriteTarget, T)> {
        self.0.retain(|failed, _| due.iter().any(|(target, _)| target == failed));
        let may_retry = self.0.values().all(|failure| now.since(failure.at) >= RETRY_INTERVAL);
        let next = due.into_iter().min_by_key(|(target, _)| self.0.get(target).map(|failure| failure.at));
        next.filter(|(target, _)| may_retry || !self.0.contains_key(target))
    }

    pub(super) fn note(&mut self, target: WriteTarget, error: String, at: Instant) {
        self.0.insert(target, WriteFailure { at, error });
    }

    pub(super) fn forget(&mut self, target: &WriteTarget) {
        self.0.remove(target);
    }

    /// Describes the worst failure for the status. A failure of the status is over by the time it shows.
    pub(super) fn describe(&self) -> Option<String> {
        let (target, WriteFailure { error, .. }) = self.0.first_key_value()?;
        match target {
            WriteTarget::Slices(service) => Some(format!("the EndpointSlices of {service}: {error}")),
            WriteTarget::Label(pod) => Some(format!("the label role of {pod}: {error}")),
            WriteTarget::Status => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::seconds;

    fn choose(failed: &mut FailedWrites, due: &[WriteTarget], second: u64) -> Option<usize> {
        failed.choose(due.iter().cloned().zip(0..).collect(), seconds(second)).map(|(_, index)| index)
    }

    #[test]
    fn writes_that_time_out_take_turns_after_the_status() {
        let label = |pod: &str| WriteTarget::Label(pod.to_owned());
        let due = [label("pg-1"), label("pg-0"), WriteTarget::Status];
        let mut failed = FailedWrites::default();
        assert_eq!(choose(&mut failed, &due, 0), Some(0));
        failed.note(label("pg-1"), "timeout".to_owned(), seconds(5));
        assert_eq!(choose(&mut failed, &due, 5), Some(1));
        failed.note(label("pg-0"), "timeout".to_owned(), seconds(10));
        assert_eq!(choose(&mut failed, &due, 10), Some(2));
        assert_eq!(choose(&mut failed, &due[..2], 10), None);
        assert_eq!(choose(&mut failed, &due[..2], 11), Some(0));
        failed.note(label("pg-1"), "timeout".to_owned(), seconds(16));
        assert_eq!(choose(&mut failed, &due[..2], 17), Some(1));
        assert!(failed.describe().is_some());
        assert_eq!(choose(&mut failed, &[], 18), None);
        assert_eq!(failed.describe(), None, "the labels are no longer wrong");
    }
}
