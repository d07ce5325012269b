//! The acts between the start of the pause and the commit. None is repeated: an error ends the attempt.
//!
//! Each takes the identifier of the new system, which names the attempt. None has a timeout, because the
//! protocol cancels them at `maxPause`.

use anyhow::{Context as _, ensure};
use ha::{AttemptStep, Position, Upstream};
use postgres::command::controldata::ClusterState;
use postgres::replication::spool::replay;
use postgres::upgrade::{self, Converter};

use super::{UpgradeContext, check, continuity, pause_clock, timed};
use crate::acts::stop;
use crate::backups::major_upgrade::LastWal;
use crate::member::Member;
use crate::peers::ArchiveOffer;

pub(crate) async fn stop_leader(context: &UpgradeContext, system: u64) -> anyhow::Result<()> {
    let step = async {
        let is_prepared =
            context.upgrade.results.lock().prepared.as_ref().is_some_and(|it| it.system_identifier == system);
        ensure!(is_prepared, "the check was interrupted");
        let wanted = context.settings()?.upgrade.clone().context("the upgrade was cancelled")?;
        context.upgrade.results.lock().last_wal =
            (!wanted.without_backup).then(|| LastWal::plan(&context.backups));
        stop::stop_for_upgrade(context, || pause_clock::store_start(&context.config.places, system)).await?;

        let control = context.server.read_control_file(&context.server.binaries()?).await?;
        ensure!(control.state == ClusterState::ShutDown, "PostgreSQL did not stop cleanly");
        Ok(AttemptStep::Stopped {
            checkpoint: Position { timeline: control.timeline, lsn: control.checkpoint },
        })
    };
    announce_outcome(context, system, Box::pin(step).await)
}

pub(crate) async fn convert(
    context: &UpgradeContext,
    system: u64,
    checkpoint: Position,
) -> anyhow::Result<()> {
    context.upgrade.update(|state| state.needs_revert = true);
    announce_outcome(context, system, Box::pin(convert_and_pack(context, system, checkpoint)).await)
}

async fn convert_and_pack(
    context: &UpgradeContext,
    system: u64,
    checkpoint: Position,
) -> anyhow::Result<AttemptStep> {
    let (server, shared) = (&context.server, &context.upgrade);
    let _directory = shared.directory.lock().await;
    let major = stored_attempt(context, system)?.major;
    ensure!(server.postmaster.current_state().is_gone(), "PostgreSQL still runs");
    let results = std::mem::take(&mut *shared.results.lock());
    let prepared = results.prepared.filter(|it| it.system_identifier == system);
    let prepared = prepared.context("the conversion was interrupted")?;
    if let Some(last_wal) = results.last_wal {
        timed("archive", last_wal.archive(&context.backups, checkpoint)).await?;
    }

    let (layout, old, settings) = (&server.layout, server.binaries()?, check::server_settings(context)?);
    let trust = check::code_trust(context)?;
    let new = shared.next.open(&old, &server.postmaster, layout, &trust).await?;
    let programs = Converter { layout, old: &old, new: &new, settings: &settings, trust };
    let conversion = timed("pg_upgrade", programs.convert(&prepared, checkpoint)).await?;
    timed("notes", continuity::write_notes(context, major, checkpoint)).await?;
    let converted = timed("pack", conversion.pack(layout)).await?;

    let (path, digest) = (layout.upgrade_archive(), converted.archive);
    context.channel.offer_archive(Some(ArchiveOffer { system_identifier: system, path, digest }));
    shared.read_marker(layout).await?;
    Ok(AttemptStep::Packed { checkpoint, end: converted.end })
}

/// Proves that this standby's files are those of the leader at its shutdown checkpoint.
pub(crate) async fn prove(context: &UpgradeContext, system: u64, checkpoint: Position) -> anyhow::Result<()> {
    let step = async {
        // Replay may sleep between two calls of the primary, with WAL that it has not read (P8).
        replay::wake(&context.server.layout, &context.config.cluster).await?;
        let proof = upgrade::prove(&context.server.layout, checkpoint).await?;
        context.upgrade.results.lock().proof = Some(proof);
        Ok(AttemptStep::Proven { checkpoint })
    };
    announce_outcome(context, system, Box::pin(step).await)
}

pub(crate) async fn link(context: &UpgradeContext, system: u64, from: &Upstream) -> anyhow::Result<()> {
    Box::pin(fetch_and_link(context, system, from))
        .await
        .inspect_err(|error| announce_failure(context, system, error))
}

async fn fetch_and_link(context: &UpgradeContext, system: u64, from: &Upstream) -> anyhow::Result<()> {
    let (layout, shared) = (&context.server.layout, &context.upgrade);
    let _directory = shared.directory.lock().await;
    let proof = shared.results.lock().proof.take().context("the linking was interrupted")?;
    // This member may have run a trial as an earlier leader.
    let _ended = shared.next.end_programs(&context.server.postmaster).await?;
    let archive = upgrade::prepare_download(layout).await?;
    let digest = timed("fetch", context.channel.fetch_archive(&from.member.name, system, &archive))
        .await
        .with_context(|| format!("cannot fetch the new catalog from {}", from.member.name))?;
    stored_attempt(context, system)?;
    timed("link", upgrade::link(layout, proof, system, &digest)).await?;
    shared.read_marker(layout).await.map(drop)
}

/// A restarted agent learns from the promise that it has to clean up, so the attempt must be stored there.
fn stored_attempt(member: &Member, system: u64) -> anyhow::Result<ha::Upgrade> {
    let attempt = member.promise.get().last_record.and_then(|record| record.upgrade);
    Ok(*attempt.filter(|attempt| attempt.system_identifier == system).context("the attempt is over")?)
}

fn announce_outcome(
    context: &UpgradeContext,
    system: u64,
    outcome: anyhow::Result<AttemptStep>,
) -> anyhow::Result<()> {
    let step = outcome.inspect_err(|error| announce_failure(context, system, error))?;
    context.upgrade.announce(system, step);
    Ok(())
}

fn announce_failure(context: &UpgradeContext, system: u64, error: &anyhow::Error) {
    if let Some(record) = context.protocol.last_known_record() {
        context.upgrade.update(|state| state.note_failure(&record, format!("{error:#}")));
    }
    context.upgrade.announce(system, AttemptStep::Failed);
}
