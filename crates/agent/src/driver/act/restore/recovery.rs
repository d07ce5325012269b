//! Replays archived WAL on a restored backup up to the recovery target, and verifies the result.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup::PgBackRest;
use ha::{Lsn, Names, StopMode};
use postgres::Session;
use postgres::amcheck::{self, Amcheck};
use postgres::binaries::Binaries;
use postgres::command::checksums;
use postgres::process_work::ProcessWork;
use postgres::promote::in_recovery;
use postgres::settings::GateState;
use postgres::stall::run_unless_stalled;
use postgres::timeline_history::History;

use super::super::{start, stop};
use super::plan::RestorePlan;
use crate::driver::context::Context;

/// This timeout is long because the server waits for files from the archive.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// PostgreSQL logs this when it has replayed all WAL without finding the target.
const TARGET_NOT_FOUND: &str = "recovery ended before configured recovery target was reached";
/// A `restore_command` that finds nothing. If a replay ends without finding the target, `recover` may replay
/// again with this command and without a target. The second replay uses only the WAL fetched so far.
const NO_ARCHIVE: &str = "exit 1";

const VERIFICATION_FAILED: &str = "the restored data does not pass its verification (use the image of the original, choose another backup, or set bootstrap.restore.skipVerification)";

#[derive(Debug)]
pub(super) struct RecoveryEnd {
    pub(super) lsn: Lsn,
    /// Time of the last commit, such as `2026-12-24T15:30:00Z`. `None` if no commit followed the backup.
    pub(super) last_commit: Option<String>,
}

/// Replays the archive, promotes and stops the server, and verifies the result.
pub(super) async fn recover(
    context: &Context,
    binaries: &Binaries,
    source: &PgBackRest,
    plan: &RestorePlan,
    verify: bool,
) -> anyhow::Result<RecoveryEnd> {
    let control = context.read_control_file(binaries).await?;
    context.server_facts.reset();
    context.server_facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(context, Some(&control), &Names::Alone, GateState::Closed).await?;

    let archive =
        if plan.knows_last_segment() { source.restore_command() } else { source.strict_restore_command() };
    let mut found = true;
    let last_commit = match replay(context, binaries, &archive, &plan.parameters()).await {
        Err(_) if plan.may_end_with_the_archive() && is_target_missing(context) => {
            found = false;
            let timeline = format!("recovery_target_timeline={}", plan.timeline);
            replay(context, binaries, NO_ARCHIVE, &[timeline]).await?
        }
        Err(_) if is_target_missing(context) => bail!(
            "target: the archive ends before the target; correct the target, or set backup to one older than {}",
            plan.backup
        ),
        replayed => replayed?,
    };
    if verify {
        check_structure(context).await.context(VERIFICATION_FAILED)?;
    }
    stop::stop_postgres(context, StopMode::Fast).await?;

    let control = context.read_control_file(binaries).await?;
    let history = History::load(&context.layout.wal(), control.reached())?;
    let fork = history.and_then(|history| history.ancestors.last().copied());
    let lsn = fork.context("the restored database is on no timeline of its own")?.at;
    plan.check_end(lsn, found, control.segment)?;
    if verify && control.checksums {
        let noted = |done, total| context.act_progress.note("checking the restored data", done, Some(total));
        checksums::check(binaries, &context.layout.data(), STALL_TIMEOUT, noted)
            .await
            .context(VERIFICATION_FAILED)?;
    }
    Ok(RecoveryEnd { lsn, last_commit })
}

/// Checks the tables and indexes of all databases (B8).
async fn check_structure(context: &Context) -> anyhow::Result<()> {
    let databases = amcheck::list_databases(&*context.session().await?).await?;
    for database in &databases {
        let check = Amcheck::open(&context.layout, database).await?;
        let process = check.process;
        let work = move |postmaster| ProcessWork::of_session(postmaster, process);
        let checked = run_unless_stalled(
            check.run(),
            context.sample_work("checking tables and indexes", STALL_TIMEOUT, work),
        );
        checked.await?.with_context(|| format!("database {database}"))?;
    }
    tracing::info!(databases = databases.len(), "checked tables and indexes");
    Ok(())
}

/// Runs the server until it has left recovery. Returns the time of the last commit.
async fn replay(
    context: &Context,
    binaries: &Binaries,
    restore_command: &str,
    target: &[String],
) -> anyhow::Result<Option<String>> {
    let mut parameters = vec![
        format!("restore_command={restore_command}"),
        // The new cluster's archive needs the new timeline's history file, so archiving must not be `off`. It
        // must not be `always` either, which would archive the replayed WAL again.
        "archive_mode=on".to_owned(),
        // Accept no connections during replay. Suppose that the server accepted them, and later exited
        // because the target is missing. The supervisor stops collecting a server's errors once that server
        // accepts connections. So `is_target_missing` would get no error text, and could not tell why the
        // server exited. `off` also lets limits such as `max_connections` be lower than in the original
        // cluster.
        "hot_standby=off".to_owned(),
        // Disable workers, so that subscriptions do not consume changes that are meant for the original
        // cluster, and extensions do not run jobs.
        "max_worker_processes=0".to_owned(),
        // `is_target_missing` searches the server log for the English text of `TARGET_NOT_FOUND`.
        "lc_messages=C".to_owned(),
    ];
    parameters.extend_from_slice(target);
    start::launch_with_parameters(context, binaries, &parameters).await?;
    let replayed = run_unless_stalled(
        wait_for_end_of_recovery(context),
        context.sample_server_work("replaying the archive", STALL_TIMEOUT),
    );
    replayed.await.map_err(|stalled| anyhow::anyhow!("the archive is not replayed: {stalled}"))?
}

async fn wait_for_end_of_recovery(context: &Context) -> anyhow::Result<Option<String>> {
    loop {
        if context.postmaster.current_state().pid().is_none() {
            bail!("PostgreSQL ended while it replayed the archive: {}", context.postmaster.start_errors());
        }
        if let Ok(session) = Session::open(&context.layout, Duration::from_secs(5)).await {
            ensure!(!in_recovery(&session).await?, "PostgreSQL accepts connections although it recovers");
            // A restored subscription uses the same replication slot as the original cluster's subscription,
            // and would consume changes that are meant for the original.
            let disable = "UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled";
            session.batch("disable subscriptions", disable).await?;
            let sql = "SELECT to_char(pg_last_xact_replay_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')";
            return Ok(session.value("read the time of the last commit", sql, &[]).await?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_target_missing(context: &Context) -> bool {
    let is_gone = context.postmaster.current_state().pid().is_none();
    is_gone && context.postmaster.start_errors().contains(TARGET_NOT_FOUND)
}
