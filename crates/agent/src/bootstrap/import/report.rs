//! Fills `status.import` with the progress, the obstacles and the result of an import.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::Context as _;
use api::{ImportPhase, ImportStatus, ImportSummary, ShortList};
use import::survey::Obstacles;
use import::{
    ImportAmounts, ImportError, ImportFailure, ImportProgress, ImportReport, ImportStep, SourceChanges,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use postgres::Layout;
use postgres::files::off_thread;

use super::{retries, turn};
use crate::bootstrap::BootstrapContext;
use crate::configuration::cluster_config::write_private;
use crate::member::Member;
use crate::routes::{StatusField, apply_status};

pub(super) fn note_progress(context: &BootstrapContext, progress: ImportProgress) {
    let ImportProgress { step, database, amounts } = progress;
    let (phase, what) = match step {
        ImportStep::Check => (ImportPhase::Checking, "checking the source of the import"),
        ImportStep::Roles => (ImportPhase::Roles, "importing roles"),
        ImportStep::Schema => (ImportPhase::Schema, "importing the schema"),
        ImportStep::Rows => (ImportPhase::Rows, "importing rows"),
        ImportStep::Indexes => (ImportPhase::Indexes, "building the imported indexes"),
        ImportStep::Analysis => (ImportPhase::Analysing, "analysing the imported tables"),
        ImportStep::Finish => (ImportPhase::Finishing, "finishing the import"),
    };
    let rows = amounts.filter(|_| step == ImportStep::Rows);
    context.act_progress.note(what, rows.map_or(0, |it| it.bytes), rows.map(|it| it.total_bytes));
    let database = database.map(|name| text::printable(&name));
    context.import.send_modify(|status| {
        if status.phase != phase {
            tracing::info!(?phase, database, "the import has reached a phase");
        }
        if retries::is_copying(phase) {
            status.obstacles = ShortList::default();
        }
        (status.phase, status.database) = (phase, database);
        if let Some(amounts) = amounts {
            set_amounts(status, amounts);
        }
    });
}

fn set_amounts(status: &mut ImportStatus, amounts: ImportAmounts) {
    status.bytes = amounts.bytes.try_into().ok();
    status.total_bytes = amounts.total_bytes.try_into().ok();
    status.tables = amounts.tables.try_into().ok();
    status.total_tables = amounts.total_tables.try_into().ok();
}

pub(super) fn obstacles_in(error: &anyhow::Error) -> Option<&Obstacles> {
    match &error.downcast_ref::<ImportError>()?.cause {
        ImportFailure::Obstacles(obstacles) => Some(obstacles),
        _ => None,
    }
}

pub(super) fn describe_failure<const BYTES: usize>(error: &anyhow::Error) -> ShortList<BYTES> {
    match obstacles_in(error) {
        Some(obstacles) => obstacles.0.iter().map(ToString::to_string).collect(),
        None => [format!("{error:#}")].into_iter().collect(),
    }
}

/// The member's problem, for as long as the status has obstacles.
pub(crate) fn problem(status: &ImportStatus) -> Option<String> {
    (!status.obstacles.is_empty()).then(|| status.obstacles.join("; "))
}

pub(super) fn add_summary(status: &mut ImportStatus, source: api::ImportSource, report: ImportReport) {
    let (changed, unknown) = match report.source_changes {
        SourceChanges::Unchanged => (Vec::new(), None),
        SourceChanges::Changed(tables) => (tables, None),
        SourceChanges::Unknown(why) => (Vec::new(), Some(why)),
    };
    let catalog = report.catalog;
    set_amounts(status, report.amounts);
    status.database = None;
    status.report = Some(ImportSummary {
        source: Some(source),
        snapshot_at: Some(Time(report.snapshot_at)),
        changed_tables: changed.iter().collect(),
        changes_unknown: unknown.iter().collect(),
        databases_left_out: report.left_out.iter().collect(),
        postgres_renamed_to: catalog.postgres_renamed_to,
        lost_rights: catalog
            .lost_rights
            .iter()
            .map(|(role, lost)| format!("{role}: {}", lost.join(", ")))
            .collect(),
        roles_without_password: catalog.without_password.iter().collect(),
        disabled_event_triggers: catalog.disabled_event_triggers.iter().collect(),
        skipped_grants: report.skipped_grants.iter().collect(),
        notes: catalog.notes.iter().collect(),
    });
}

/// It is in the data directory, so that it is discarded with the copy that it describes.
fn kept_file(layout: &Layout) -> PathBuf {
    layout.data().join("matriarch-import.json")
}

pub(super) async fn keep_with_data(context: &BootstrapContext) -> anyhow::Result<()> {
    write_private(kept_file(&context.server.layout), serde_json::to_vec(&turn::own_status(context))?).await?;
    Ok(())
}

/// Writes the final report again, before imported data first starts as the cluster's. If this member was away
/// between its copy and its write of the record, the status is that of another member's attempt.
pub(crate) async fn publish_kept(member: &Member) -> anyhow::Result<()> {
    let file = kept_file(&member.server.layout);
    let import: ImportStatus = match tokio::fs::read(&file).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => serde_json::from_slice(&read?)?,
    };
    let written =
        apply_status(&member.calls, &member.settings()?.cluster, StatusField::Import(&import)).await;
    written.context("the report of the import could not be written to the status")?;
    off_thread::remove(file).await?;
    Ok(())
}
