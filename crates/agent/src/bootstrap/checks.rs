//! Runs `spec.bootstrap.restore.checks`: SQL conditions that restored data must meet before clients connect.
//!
//! The checks run during PostgreSQL's first start, while the gate is closed. Their session logs in as the
//! database's owner (see `postgres::verification::checks`).

use std::time::Duration;

use anyhow::{Context as _, bail};
use postgres::command::process_work::ProcessWork;
use postgres::verification::checks::CheckSession;

use super::init_sql::wait_until_unwanted;
use super::restore::is_same_restore;
use crate::bootstrap::init_attempt::InitAttempt;
use crate::member::Member;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const STALL_TIMEOUT: Duration = Duration::from_mins(15);
const MAX_QUOTED_CHARS: usize = 200;

/// Runs the checks in order. Aborts if another member has initialised the cluster or the spec asks for
/// other data or checks.
pub(super) async fn run_checks(member: &Member, attempt: &InitAttempt) -> anyhow::Result<()> {
    let checks = attempt.settings.restore.as_ref().map_or_default(|restore| &restore.checks[..]);
    if checks.is_empty() {
        return Ok(());
    }
    let before = &attempt.settings;
    let is_wanted = |now: &api::MemberSettings| is_same_restore(before, now) && before.init == now.init;
    tokio::select! {
        done = run_all(member, attempt, checks) => done,
        why = wait_until_unwanted(member, is_wanted) => bail!(why),
    }
}

async fn run_all(member: &Member, attempt: &InitAttempt, checks: &[String]) -> anyhow::Result<()> {
    let init = &attempt.settings.init;
    let session =
        CheckSession::open(&member.server.layout, &init.database, &init.owner, CONNECT_TIMEOUT).await;
    let mut session = session.context("the restored data cannot be checked")?;
    let process = session.process();
    for sql in checks {
        let sample = member.sample_work("checking the restored data", STALL_TIMEOUT, move |postmaster| {
            ProcessWork::of_session(postmaster, process)
        });
        let quoted: String = sql.chars().take(MAX_QUOTED_CHARS).collect();
        let checked = session.check(sql, sample).await;
        checked.with_context(|| format!("the restored data does not pass the check {quoted:?}"))?;
    }
    tracing::info!(checks = checks.len(), "the restored data passes all checks");
    Ok(())
}
