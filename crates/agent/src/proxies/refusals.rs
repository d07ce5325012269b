//! Logs refused logins, which PostgreSQL never sees.
//!
//! Anybody can cause refusals, and the main loop writes to the same log. So only a few lines per second are
//! written, and the next line counts the omitted ones.

use std::net::IpAddr;
use std::time::Duration;

use ha::Instant;
use parking_lot::Mutex;
use postgres::catalog::roles::proxied_login::Refusal;
use wire::proxy::Reply;

use crate::clock;

const LINES_PER_SECOND: u32 = 5;

#[derive(Default)]
pub(super) struct RefusalLog(Mutex<LineBudget>);

#[derive(Default)]
struct LineBudget {
    second_began: Instant,
    written: u32,
    omitted: u64,
}

impl RefusalLog {
    pub(super) fn refuse(&self, client: IpAddr, refusal: Refusal, hint: Option<String>) -> Reply {
        let Refusal { sqlstate, message, .. } = refusal;
        if let Some(omitted) = self.0.lock().take_line(clock::now()) {
            tracing::info!(%client, sqlstate, why = message, omitted, "refused a login through the proxy");
        }
        Reply::Refused { sqlstate: sqlstate.to_owned(), message, hint }
    }
}

impl LineBudget {
    /// If a line may be written, returns how many were omitted before it.
    fn take_line(&mut self, now: Instant) -> Option<u64> {
        if now.since(self.second_began) >= Duration::from_secs(1) {
            (self.second_began, self.written) = (now, 0);
        }
        if self.written == LINES_PER_SECOND {
            self.omitted += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

pub(super) fn malformed(error: session::scram::Error) -> Refusal {
    Refusal::new(error.sqlstate(), error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::millis;

    #[test]
    fn a_flood_gives_a_few_lines_and_a_count() {
        let mut budget = LineBudget::default();
        assert_eq!((5000..6000).filter_map(|at| budget.take_line(millis(at))).count(), 5);
        assert_eq!([6000, 6001].map(|at| budget.take_line(millis(at))), [Some(995), Some(0)]);
    }
}
