//! Logs in five times a second, and measures for how long a fault disturbed that.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::HANG_LIMIT;
use crate::wait;
use crate::workbench::{Job, Workbench};

/// Each attempt prints its exit status, and when it began and ended in milliseconds.
const SCRIPT: &str = r#"until [ -s "$JOB.in" ]; do
    { began=$(date +%s%3N); psql -XAtc 'SELECT 1' "$1" > /dev/null 2>&1; echo "$? $began $(date +%s%3N)"; } &
    sleep 0.2
done; wait"#;
/// So many successes in a row show that logins work. Each proxy gets some of them.
const STEADY: usize = 25;

pub(super) struct Logins<'a>(Job<'a>);

#[derive(Clone, Copy)]
struct Attempt {
    is_ok: bool,
    began: u64,
    ended: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outage {
    /// The longest time in which no login succeeded.
    pub(super) without_success: Duration,
    /// The time from the beginning of the first login that failed to that of the last.
    with_failures: Duration,
    failures: usize,
}

pub(super) async fn start<'a>(bench: &'a Workbench<'a>, uri: &str) -> Result<Logins<'a>> {
    let logins = Logins(bench.spawn(SCRIPT, &[uri]).await?);
    logins.wait_until_steady(0).await?;
    Ok(logins)
}

impl Logins<'_> {
    pub(super) async fn finish(self) -> Result<Outage> {
        self.wait_until_steady(parse(&self.0.output().await?).len()).await?;
        self.0.send("stop").await?;
        Outage::of(parse(&self.0.wait_until_ended().await?)).context("too few logins succeeded")
    }

    async fn wait_until_steady(&self, skipped: usize) -> Result<()> {
        wait::until("logins succeed", HANG_LIMIT, async || {
            // Reading the output takes CPU time from the members.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let output = self.0.output().await?;
            let good = parse(&output).iter().skip(skipped).rev().take_while(|attempt| attempt.is_ok).count();
            wait::when(good >= STEADY, || output)
        })
        .await
    }
}

fn parse(output: &str) -> Vec<Attempt> {
    let attempt = |line: &str| {
        let mut numbers = line.split(' ').map(|word| word.parse::<u64>().ok());
        Some(Attempt { is_ok: numbers.next()?? == 0, began: numbers.next()??, ended: numbers.next()?? })
    };
    output.lines().filter_map(attempt).collect()
}

impl Outage {
    fn of(mut attempts: Vec<Attempt>) -> Option<Self> {
        attempts.sort_by_key(|attempt| attempt.ended);
        let (good, failed): (Vec<Attempt>, Vec<Attempt>) = attempts.into_iter().partition(|it| it.is_ok);
        let pause = good.iter().zip(good.iter().skip(1)).map(|(one, next)| next.ended - one.ended).max()?;
        let began = || failed.iter().map(|attempt| attempt.began);
        let span = began().max().zip(began().min()).map_or(0, |(last, first)| last - first);
        let (without_success, with_failures) = (Duration::from_millis(pause), Duration::from_millis(span));
        Some(Self { without_success, with_failures, failures: failed.len() })
    }

    pub(super) fn longest(&self) -> Duration {
        self.without_success.max(self.with_failures)
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { without_success, with_failures, failures } = self;
        write!(
            f,
            "no login succeeded for {without_success:.1?}; {failures} failed, which began within {with_failures:.1?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_login_is_a_pause_and_a_lost_one_a_failure() {
        let outage = Outage::of(parse(
            "0 0 50\n2 200 2700\n0 400 3050\n2 2200 4700\n0 3000 3100\nended with status 0",
        ));
        let (without_success, with_failures) = (Duration::from_secs(3), Duration::from_secs(2));
        assert_eq!(outage, Some(Outage { without_success, with_failures, failures: 2 }));
    }
}
