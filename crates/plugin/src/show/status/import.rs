//! Writes the progress, the obstacles and the report of an import.

use api::{ImportPhase, ImportStatus, ImportSummary, PostgresCluster};
use console::style;

use crate::terminal::{bytes, cell, plain};
use crate::{members, moment};

const BAR_WIDTH: u64 = 30;

/// Leaves out an attempt that a later spec, or data from elsewhere, has overtaken.
pub(super) fn current(cluster: &PostgresCluster) -> Option<&ImportStatus> {
    cluster.import_status().filter(|it| {
        it.phase == ImportPhase::Done
            || (members::awaits_import(cluster) && (!it.has_failed() || it.is_about(cluster)))
    })
}

pub(super) fn lines(import: &ImportStatus) -> Vec<String> {
    let title = format!("\n{} {}", style("Import").bold(), plain(&headline(import)));
    let mut lines = Vec::from_iter(amounts(import).filter(|_| !import.has_failed()));
    lines.extend(list("Obstacles", &import.obstacles));
    lines.extend(import.report.iter().flat_map(report));
    std::iter::once(title).chain(lines.iter().map(|line| format!("  {}", plain(line)))).collect()
}

fn headline(import: &ImportStatus) -> String {
    let is_over = import.has_failed() || import.phase == ImportPhase::Done;
    let database = import.database.as_ref().filter(|_| !is_over).map(|name| format!(" in {name}"));
    let time = import.updated_at.as_ref().map(|at| format!(", as of {}", moment::write(at.0)));
    let (member, step) = (&import.member, import.phase.describe());
    format!("by {member}: {step}{}{}", database.unwrap_or_default(), time.unwrap_or_default())
}

fn amounts(import: &ImportStatus) -> Option<String> {
    let percent = import.percent()?;
    let [copied, total] = [import.bytes?, import.total_bytes?].map(|count| bytes(count.unsigned_abs()));
    let (tables, all_tables) = (cell(import.tables), cell(import.total_tables));
    let noun = if import.total_tables == Some(1) { "table" } else { "tables" };
    if import.phase == ImportPhase::Done {
        return Some(format!("{total} in {all_tables} {noun}"));
    }
    let bar: String =
        (0..BAR_WIDTH).map(|at| if at < percent * BAR_WIDTH / 100 { '█' } else { '░' }).collect();
    Some(format!("{bar} {percent} %   {copied} of {total}, {tables} of {all_tables} {noun}"))
}

fn report(report: &ImportSummary) -> Vec<String> {
    let ImportSummary {
        source,
        snapshot_at,
        // An obstacle or the condition `ImportSourceChanged` shows these two.
        changed_tables: _,
        changes_unknown: _,
        databases_left_out,
        postgres_renamed_to,
        lost_rights,
        roles_without_password,
        disabled_event_triggers,
        skipped_grants,
        notes,
    } = report;
    let host = source.as_ref().map_or("the source", |it| &it.host);
    [
        snapshot_at.iter().map(|at| format!("The copy shows {host} at {}", moment::write(at.0))).collect(),
        postgres_renamed_to.iter().map(|name| format!("The source's role postgres is now {name}")).collect(),
        list("Databases that were left out", databases_left_out),
        list("Roles that need a new password", roles_without_password),
        list("Roles that have lost rights", lost_rights),
        list("Event triggers that were disabled", disabled_event_triggers),
        list("Grants that were left out", skipped_grants),
        list("Other differences", notes),
    ]
    .concat()
}

fn list(title: &str, entries: &[String]) -> Vec<String> {
    let title = (!entries.is_empty()).then(|| format!("{title}:"));
    title.into_iter().chain(entries.iter().map(|entry| format!("  - {entry}"))).collect()
}
