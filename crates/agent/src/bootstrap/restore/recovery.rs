//! Replays archived WAL on a restored backup up to the recovery target.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ha::{Lsn, Names};
use jiff::Timestamp;
use postgres::Session;
use postgres::command::controldata::ControlData;
use postgres::command::process_work::ProcessWork;
use postgres::command::stall::{Sample, run_unless_stalled};
use postgres::failover::promote::in_recovery;
use postgres::files::binaries::Binaries;
use postgres::settings::GateState;
use postgres::wal::SegmentSize;
use postgres::wal::timeline_history::History;

use super::original::OriginalPosition;
use super::plan::RestorePlan;
use super::wal_fetch::{UnreadableFile, WalFetcher};
use crate::acts::start;
use crate::backups::reading::source::Source;
use crate::bootstrap::init_attempt::Interrupted;
use crate::member::Member;

const STALL_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// PostgreSQL logs this when it has replayed all WAL without finding the target.
const TARGET_NOT_FOUND: &str = "recovery ended before configured recovery target was reached";
/// A `restore_command` that finds nothing. If a replay ends without finding the target, `recover` may replay
/// again with this command and without a target. The second replay uses only the WAL fetched so far.
const NO_ARCHIVE: &str = "exit 1";

#[derive(Debug)]
pub(super) struct ReplayEnd {
    pub(super) lsn: Lsn,
    /// Time of the last commit, in whole seconds. `None` if no commit followed the backup.
    pub(super) last_commit: Option<Timestamp>,
    /// False if PostgreSQL reported that it did not reach its target.
    pub(super) is_target_found: bool,
    pub(super) unreadable: Option<UnreadableFile>,
    /// The last segment that PostgreSQL asked for, and that the archive lacked.
    pub(super) missing: Option<String>,
    /// The history of the timeline that was replayed.
    pub(super) history: History,
    pub(super) size: SegmentSize,
}

/// Replays the archive and promotes the server, which keeps running behind a closed gate.
pub(super) async fn recover(
    member: &Member,
    binaries: &Binaries,
    source: &Source<'_>,
    plan: &RestorePlan,
    original: Option<&OriginalPosition>,
) -> anyhow::Result<ReplayEnd> {
    let control = member.server.read_control_file(binaries).await?;
    configure(member, &control).await?;

    let fetcher = WalFetcher::listen(member, source, plan, original, control.segment)?;
    let (archive, mut target) = (fetcher.restore_command()?, plan.parameters());
    if original.is_some_and(|original| plan.last_segment.as_ref() < Some(&original.segment)) {
        // Reading ahead would wait for an unarchived segment, even if the target lies before that segment.
        target.push("recovery_prefetch=off".to_owned());
    }
    let replayed = tokio::select! {
        replayed = replay(member, binaries, &archive, &target, || fetcher.is_fetching()) => replayed,
        Err(error) = fetcher.serve() => return Err(error.context("cannot serve restore_command")),
    };
    let (is_target_found, unreadable) = (replayed.is_ok(), fetcher.unreadable());
    let last_commit = match (replayed, &unreadable) {
        (Ok(last_commit), _) => last_commit,
        (Err(_), _) if plan.may_end_with_the_archive() && is_target_missing(member) => {
            let timeline = format!("recovery_target_timeline={}", plan.timeline);
            replay(member, binaries, NO_ARCHIVE, &[timeline], || fetcher.is_fetching()).await?
        }
        (Err(_), Some(file)) => bail!("the archived file {} cannot be read: {}", file.name, file.error),
        (Err(_), None) if is_target_missing(member) => bail!(
            "target: the archive ends before the target; correct the target, or set backup to one older than {}",
            plan.backup.label
        ),
        (Err(error), None) => return Err(error.context(Interrupted)),
    };

    let control = member.server.read_control_file(binaries).await?;
    let own = History::read(member.server.layout.wal(), control.reached()).await?;
    let own = own.context("the restored database has no history file")?;
    let fork = own.ancestors.last().context("the restored database is on no timeline of its own")?;
    let history = own.up_to(fork.timeline);
    Ok(ReplayEnd {
        lsn: fork.at,
        last_commit,
        is_target_found,
        unreadable,
        missing: fetcher.missing(),
        history,
        size: control.segment,
    })
}

/// Starts a server that has left its recovery before, as [`recover`] leaves it.
pub(super) async fn start_again(member: &Member, binaries: &Binaries) -> anyhow::Result<()> {
    let control = member.server.read_control_file(binaries).await?;
    configure(member, &control).await?;
    replay(member, binaries, NO_ARCHIVE, &[], || false).await.map(drop)
}

async fn configure(member: &Member, control: &ControlData) -> anyhow::Result<()> {
    member.server.facts.reset();
    member.server.facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(member, Some(control), &Names::Alone, GateState::Closed).await
}

/// Runs the server until it has left recovery. Returns the time of the last commit.
async fn replay(
    member: &Member,
    binaries: &Binaries,
    restore_command: &str,
    target: &[String],
    is_fetching: impl Fn() -> bool,
) -> anyhow::Result<Option<Timestamp>> {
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
    start::launch_with_parameters(member, binaries, &parameters).await?;
    let sample = || {
        // The server is idle while it waits for a file. The fetcher reports a wait that lasts too long.
        let postmaster = member.server.postmaster.current_state().pid().filter(|_| !is_fetching());
        let work = postmaster.and_then(|pid| ProcessWork::of_server(i32::try_from(pid).ok()?));
        Sample { position: work.map(|work| work.run_time), patience: STALL_TIMEOUT }
    };
    let replayed = run_unless_stalled(wait_for_end_of_recovery(member), sample);
    replayed.await.map_err(|stalled| anyhow::anyhow!("the archive is not replayed: {stalled}"))?
}

async fn wait_for_end_of_recovery(member: &Member) -> anyhow::Result<Option<Timestamp>> {
    loop {
        if member.server.postmaster.current_state().pid().is_none() {
            bail!(
                "PostgreSQL ended while it replayed the archive: {}",
                member.server.postmaster.start_errors()
            );
        }
        if let Ok(session) = Session::open(&member.server.layout, Duration::from_secs(5)).await {
            ensure!(!in_recovery(&session).await?, "PostgreSQL accepts connections although it recovers");
            // A restored subscription uses the same replication slot as the original cluster's subscription,
            // and would consume changes that are meant for the original, or drop that slot.
            let slots = postgres::replication::subscriptions::detach_all(&session).await?.join(", ");
            if !slots.is_empty() {
                tracing::warn!(
                    slots,
                    "the subscriptions are disabled, and no longer use their publishers' slots"
                );
            }
            let sql = "SELECT to_char(pg_last_xact_replay_timestamp() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"')";
            let time: Option<String> = session.value("read the time of the last commit", sql, &[]).await?;
            return Ok(time.map(|time| time.parse()).transpose()?);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_target_missing(member: &Member) -> bool {
    let is_gone = member.server.postmaster.current_state().pid().is_none();
    is_gone && member.server.postmaster.start_errors().contains(TARGET_NOT_FOUND)
}
