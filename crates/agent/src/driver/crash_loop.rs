//! Notices a PostgreSQL that keeps exiting before its member is ready.
//!
//! A standby may exit minutes after its start, for example at a WAL record that it cannot replay. No act fails then, so
//! the member would seem to recover for ever.

use crate::control::Exit;
use crate::postmaster::PostmasterState;

/// The number of exits from which they are reported.
const REPORTED_AFTER: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct CrashLoop {
    exits: u32,
    /// Whether a postmaster has run since the last exit that was counted.
    has_run: bool,
    error: String,
}

impl CrashLoop {
    /// Call this on every turn. `is_over`: the member is ready, or its data is being replaced. `errors` returns what the
    /// last postmaster has logged.
    pub(crate) fn observe(&mut self, state: PostmasterState, is_over: bool, errors: impl FnOnce() -> String) {
        if is_over {
            self.exits = 0;
        }
        let PostmasterState::Gone { last } = state else {
            self.has_run = true;
            return;
        };
        // A postmaster that the agent stops exits with 0, or by a signal.
        if let (true, Some(exit @ Exit::Code(1..))) = (std::mem::take(&mut self.has_run), last) {
            self.exits = self.exits.saturating_add(1);
            let why = Some(errors()).filter(|logged| !logged.is_empty()).unwrap_or_else(|| exit.to_string());
            self.error = format!(
                "it keeps exiting ({why}); correct the cause that the pod's log shows, or see docs/failover.md#replace-a-member"
            );
        }
    }

    /// What fails, and why.
    pub(crate) fn failure(&self) -> Option<(&'static str, &str)> {
        (self.exits >= REPORTED_AFTER).then_some(("PostgreSQL", &self.error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_exits_with_an_error_are_reported_and_only_until_the_member_is_ready() {
        let (mut crashes, running) = (CrashLoop::default(), PostmasterState::Running { pid: 7 });
        for exit in [Exit::Code(1), Exit::Code(0), Exit::Signal(9), Exit::Code(1), Exit::Code(1)] {
            assert_eq!(crashes.failure(), None);
            let gone = PostmasterState::Gone { last: Some(exit) };
            for state in [running, gone, gone] {
                crashes.observe(state, false, || "invalid record".to_owned());
            }
        }
        crashes.observe(running, false, String::new);
        assert!(crashes.failure().is_some_and(|(_, why)| why.contains("(invalid record)")));
        crashes.observe(running, true, String::new);
        assert_eq!(crashes.failure(), None);
    }
}
