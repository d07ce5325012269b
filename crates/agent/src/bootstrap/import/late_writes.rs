//! Keeps a complete copy closed if its source was written to during the import (decision 145).

use anyhow::ensure;
use api::{ImportSource, MemberSettings, ShortList};
use import::{ImportReport, SourceChanges};

use super::report;
use crate::bootstrap::BootstrapContext;
use crate::bootstrap::init_sql::wait_until_unwanted;

/// Returns once the spec accepts the writes, and fails if a restart asks for another copy. The copy is kept
/// meanwhile, because the source's counters can raise a false alarm.
pub(super) async fn wait_until_accepted(
    context: &BootstrapContext,
    began_with: &MemberSettings,
    source: ImportSource,
    copied: &ImportReport,
) -> anyhow::Result<()> {
    let SourceChanges::Changed(tables) = &copied.source_changes else { return Ok(()) };
    if accepts(&*context.settings()?) {
        return Ok(());
    }
    // A long text loses its end, so the tables come last.
    let obstacle = format!(
        "the source was written to during the import, so the copy may lack those writes: stop the source's \
         clients, and import again with `kubectl matriarch restart {} -n {}`. For a rehearsal, or if the writes \
         do not matter, add `acceptMissingWrites: true` to bootstrap.import instead. The tables are {}",
        began_with.cluster.name,
        began_with.cluster.namespace,
        tables.join(", ")
    );
    tracing::warn!(obstacle, "the imported copy stays closed");
    context.act_progress.forget();
    context.import.send_modify(|status| {
        report::add_summary(status, source, copied.clone());
        status.obstacles = [obstacle].into_iter().collect();
    });
    let why =
        wait_until_unwanted(context, |now| !accepts(now) && now.restarted_at == began_with.restarted_at)
            .await;
    context.import.send_modify(|status| (status.report, status.obstacles) = (None, ShortList::default()));
    ensure!(accepts(&*context.settings()?), why);
    Ok(())
}

fn accepts(settings: &MemberSettings) -> bool {
    settings.import.as_ref().is_some_and(|import| import.accept_missing_writes)
}
