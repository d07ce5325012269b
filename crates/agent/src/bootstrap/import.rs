//! Creates the first data directory of a cluster as a copy of a running server.
//!
//! One member has the turn. It makes all attempts within one act, so that its peers keep waiting in between.
//! `status.import` names that member and counts the failed copies, so neither is lost with a pod.

mod attempt;
pub(crate) mod credentials;
mod late_writes;
mod loading_server;
mod own_thread;
pub(crate) mod report;
mod retries;
mod turn;

use std::time::Duration;

use anyhow::anyhow;
use api::{Import, ImportPhase, ImportStatus, MemberSettings};
use ha::StopMode;
use jiff::Timestamp;
use postgres::files::binaries::Binaries;
use tokio::time::Instant;

use super::init_sql::wait_until_unwanted;
use super::{BootstrapContext, initialise, restore};
use crate::acts::stop;
use crate::member::Member;
use attempt::NamedObjects;
use retries::Retries;

/// Members may not watch the status and the Secrets, so they read them this often.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Creates the data directory, and leaves PostgreSQL stopped. Tries until the import is no longer wanted.
pub(super) async fn import(
    context: &BootstrapContext,
    wanted: &MemberSettings,
    import: &Import,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    let (status, mut terminating) = (&context.import, context.server.postmaster.terminating());
    let imported = tokio::select! {
        imported = Box::pin(import_in_turn(context, import, binaries)) => imported,
        why = wait_until_unwanted(context, |now| is_same_import(wanted, now)) => Err(anyhow!(why)),
        true = async { terminating.wait_for(|is| *is).await.is_ok() } => Err(anyhow!("the pod is being stopped")),
    };
    if imported.is_err() && status.send_if_modified(retries::withdraw_attempt) {
        // If this write fails, the attempt counts like one that crashed.
        let _ = turn::try_publish(context).await;
    }
    status.send_replace(ImportStatus::default());
    if imported.is_err() {
        discard_copy(context).await?;
    }
    imported
}

/// Other edits, such as of parameters or `init.sql`, apply without the loss of a copy that may have taken hours.
fn is_same_import(before: &MemberSettings, now: &MemberSettings) -> bool {
    before.import.as_ref().zip(now.import.as_ref()).is_some_and(|(before, now)| before.is_same_copy(now))
        && before.init.is_same_but_for_sql(&now.init)
        && restore::is_same_restore(before, now)
}

async fn import_in_turn(
    context: &BootstrapContext,
    import: &Import,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    loop {
        let mut status = turn::wait_for_turn(context).await;
        retries::count_crash(&mut status);
        context.import.send_replace(status);
        tokio::select! {
            imported = Box::pin(attempt_until_done(context, import, binaries)) => return imported,
            () = turn::report_until_lost(context) => tracing::warn!("another member has taken over the import"),
        }
        context.import.send_replace(ImportStatus::default());
        discard_copy(context).await?;
    }
}

async fn attempt_until_done(
    context: &BootstrapContext,
    import: &Import,
    binaries: &Binaries,
) -> anyhow::Result<()> {
    let status = &context.import;
    let (mut retries, mut known, mut expected_data) = (Retries::default(), None, None);
    loop {
        let settings = context.settings()?;
        let objects = NamedObjects::read(context, import, &settings.init).await;
        let is_edited =
            objects.as_ref().is_ok_and(|now| known.replace(now.clone()).is_some_and(|it| it != *now));
        let inputs = retries::digest_inputs(&settings)?;
        if is_edited || status.borrow().inputs.as_ref() != Some(&inputs) {
            retries = Retries::default();
            status.send_replace(ImportStatus { inputs: Some(inputs), ..ImportStatus::default() });
        }
        if !status.send_if_modified(|status| retries::begin_if_due(status, Timestamp::now())) {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        turn::publish(context).await;
        let began = Instant::now();
        let attempting =
            async { Box::pin(attempt::run_attempt(context, settings, import, &objects?, binaries)).await };
        let Err(error) = Box::pin(attempting).await else { break };
        tracing::warn!(error = format!("{error:#}"), "an attempt at the import has failed");
        if let Some(bytes) = report::obstacles_in(&error).and_then(import::survey::Obstacles::needed_bytes) {
            // A volume that grows by itself does so now, and a later check passes.
            drop(expected_data.take());
            expected_data = Some(context.server.volume.expect_data(bytes));
        }
        status.send_modify(|status| {
            status.obstacles = report::describe_failure(&error);
            retries.count_failure(status, began.elapsed(), Timestamp::now());
            if error.downcast_ref().is_some_and(import::ImportError::would_recur) {
                (status.phase, status.next_attempt) = (ImportPhase::GivenUp, None);
            }
        });
        discard_copy(context).await?;
    }
    status.send_modify(|status| status.phase = ImportPhase::Done);
    report::keep_with_data(context).await?;
    turn::publish(context).await;
    Ok(())
}

async fn discard_copy(member: &Member) -> anyhow::Result<()> {
    stop::stop_postgres(member, StopMode::Immediate).await?;
    member.act_progress.forget();
    initialise::remove_unrecorded_data(&member.server.layout).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::settings;

    #[test]
    fn only_an_edit_that_asks_for_other_data_ends_an_import() {
        let with = |more: &str| settings(&format!(r#", "import": {{"host": "old", "user": "shop"}}{more}"#));
        for (now, is_same) in [
            (with(r#", "postgres": {"parameters": {"work_mem": "8MB"}}"#), true),
            (with(r#", "init": {"sql": [{"configMap": {"name": "a", "key": "b"}}]}"#), true),
            (with(r#", "init": {"owner": "shop"}"#), false),
            (with(r#", "restore": {"repository": "main", "optional": true}"#), false),
            (settings(r#", "import": {"host": "other", "user": "shop"}"#), false),
            (settings(r#", "import": {"host": "old", "user": "shop", "acceptMissingWrites": true}"#), true),
            (settings(""), false),
        ] {
            assert_eq!(is_same_import(&with(""), &now), is_same, "{now:?}");
        }
    }
}
