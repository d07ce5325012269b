//! Rewinds a stopped data directory whose WAL has diverged from the leader's.
//!
//! The rewind waits until the leader's control file shows the leader's new timeline. Before that, `pg_rewind`
//! of PostgreSQL 15 would wrongly find that no rewind is needed (P22).
//!
//! A rewind puts this member's copy at risk, so it also waits until the leader's epoch is committed. There is
//! one exception: with `whenShort: block` in the spec, this wait has a time limit. Without the limit, both
//! members could wait forever. To commit the epoch, the leader may need a flush from this member. But this
//! member can flush the leader's WAL only after the rewind (I12).
//!
//! Before `pg_rewind` runs, the agent sets `rewinding` in the promise, so that PostgreSQL never starts on
//! half-rewound data (§4 step 10).

use std::time::Duration;

use anyhow::{Context as _, ensure};
use ha::{Record, Upstream};
use postgres::command::rewind::{RewindError, Rewound};
use postgres::command::{self, CopyProgress};
use postgres::files::off_thread;
use postgres::files::volume::wal_bytes;
use postgres::{Binaries, wal::diverged_wal};

use super::fork_point::fork_point;
use super::harmless_wal::remove_if_harmless;
use crate::acts::record_checks::ensure_may_be_copied;
use crate::member::Member;
use crate::server::planted_history::remove_planted_history;

/// How long `pg_rewind` may go without progress, for example while the source server lists its files. The
/// timeout is long, because a member whose `pg_rewind` was killed needs a new clone.
const STALL_TIMEOUT: Duration = Duration::from_mins(15);

pub(crate) async fn rewind(member: &Member, from: &Upstream) -> anyhow::Result<()> {
    ensure!(member.server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let record = ensure_may_be_copied(member, from).await?;
    remove_planted_history(&member.server).await?;
    let binaries = member.server.binaries()?;
    command::rewind::finish_recovery(&binaries, &member.server.layout, STALL_TIMEOUT).await?;
    save_diverged_wal(member, &binaries, &record).await?;
    member.promise.update(|promise| promise.rewinding = true).await?;
    member.server.faults.wal.forget();
    let incarnation = member.promise.get().incarnation;
    let upstream = member.upstream(from)?;
    let note = |done, total| member.act_progress.note("rewinding", done, total);
    note(0, None);
    let mut copied = 0;
    let progress = |seen: CopyProgress| {
        copied = seen.total;
        note(seen.copied, Some(seen.total));
    };
    let layout = &member.server.layout;
    let found =
        match command::rewind::rewind(&binaries, layout, &upstream, incarnation, STALL_TIMEOUT, progress)
            .await
        {
            Err(error @ RewindError::Untouched(_)) => {
                member.promise.update(|promise| promise.rewinding = false).await?;
                return Err(error.into());
            }
            other => other?,
        };
    match found {
        Rewound::From { diverged } => {
            // `pg_rewind` copies all of the leader's `pg_wal`.
            let layout = layout.clone();
            let wal_bytes = off_thread::run(move || wal_bytes(&layout)).await.unwrap_or(0).min(copied);
            tracing::info!(?diverged, wal_bytes, other_bytes = copied - wal_bytes, "rewound");
        }
        Rewound::NotRequired => tracing::info!("no rewind was needed"),
    }
    // The directory must start as a standby, whatever files were copied from the source.
    postgres::failover::standby_mode::prepare_standby_start(&member.server.layout).await?;
    member
        .promise
        .update(move |promise| {
            promise.catching_up = Some(record.timeline);
            promise.rewinding = false;
        })
        .await?;
    *member.memory.upstream_after_rewind.lock() = Some(from.clone());
    Ok(())
}

/// Saves the WAL that the rewind discards. Unless it is harmless, only the user deletes it (§4 step 10).
/// - In asynchronous mode, this WAL may be the only copy of acknowledged commits, so errors stop the rewind.
/// - In quorum mode (no `lease_millis`), this WAL holds no acknowledged commit, so errors are only logged.
async fn save_diverged_wal(member: &Member, binaries: &Binaries, record: &Record) -> anyhow::Result<()> {
    let control = member.server.read_control_file(binaries).await?;
    let fork = fork_point(record, control.reached());
    let kept =
        match diverged_wal::keep_aside(&member.server.layout, control.segment, fork, diverged_wal::LIMIT)
            .await
        {
            Ok(kept) => kept,
            Err(error) if record.lease_millis.is_none() => {
                tracing::warn!(error = telemetry::report(&error), "the diverged WAL could not be kept aside");
                return Ok(());
            }
            Err(error) => return Err(error).context("keeping the diverged WAL aside"),
        };
    if let Some(kept) = kept {
        remove_if_harmless(&member.server, &kept).await;
    }
    member.findings.update_diverged_wal(&member.server.layout).await
}
