//! Starts PostgreSQL for the first time on a new data directory, before the record names this member.
//!
//! This start reveals every part of the spec that PostgreSQL refuses: parameters, libraries, access rules,
//! excessive memory settings, role and database names, and the user's SQL. The user can still correct any of
//! these, because the record marks the cluster as uninitialised. This start must never admit a client or
//! leave a process running.

use anyhow::{bail, ensure};
use ha::{Names, StopMode};
use postgres::files::binaries::Binaries;
use postgres::settings::GateState;
use postgres::settings::reload::{FileErrors, find_errors};

use super::{checks, init_sql, provision, restore};
use crate::acts::{start, stop};
use crate::bootstrap::init_attempt::{InitAttempt, InitSql};
use crate::configuration::parameters::ValidationExtent;
use crate::member::context::Context;

/// What the new data directory holds.
#[derive(Clone, Copy)]
pub(super) enum NewData<'a> {
    /// Nothing yet, and this SQL is to run in it.
    Empty(&'a [InitSql]),
    Restored,
    /// The copy of another server, and this SQL is to run in it.
    Imported(&'a [InitSql]),
}

pub(super) async fn first_start(
    context: &Context,
    binaries: &Binaries,
    attempt: &InitAttempt,
    data: NewData<'_>,
) -> anyhow::Result<()> {
    let tried = async {
        start_with_spec(context, binaries).await?;
        provision_and_stop(context, attempt, data).await
    }
    .await;
    if tried.is_err() {
        context.server.postmaster.kill_all().await?;
        context.server.facts.reset();
    }
    tried
}

/// The server may still run after an error.
pub(super) async fn start_with_spec(context: &Context, binaries: &Binaries) -> anyhow::Result<()> {
    let wanted = context.settings()?.postgres.clone();
    let accepted = context.check_parameters(&wanted, binaries, ValidationExtent::Libraries).await?;
    ensure!(accepted, refusal_message(context));
    context.server.facts.reset();
    context.server.facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(context, None, &Names::Alone, GateState::Closed).await?;
    start::launch_postmaster(context, binaries).await?;
    start::wait_until_up(context).await?;
    if let Some(errors) = &find_hba_errors(context).await? {
        context.parameters.refuse(&wanted, errors.into());
        bail!(refusal_message(context));
    }
    Ok(())
}

pub(super) async fn provision_and_stop(
    context: &Context,
    attempt: &InitAttempt,
    data: NewData<'_>,
) -> anyhow::Result<()> {
    match data {
        NewData::Empty(_) => {}
        NewData::Imported(_) => provision::adopt_imported_application(context).await?,
        NewData::Restored => {
            // Check again, because the spec may have changed while the restored data was verified.
            restore::ensure_fits(&*context.server.session().await?, &*context.settings()?).await?;
            provision::shut_out_original_logins(context).await?;
        }
    }
    provision::provision(context).await?;
    match data {
        NewData::Empty(files) => {
            init_sql::run_files(context, attempt, files, |now| attempt.is_for(now)).await?;
        }
        NewData::Imported(files) => {
            init_sql::run_files(context, attempt, files, |now| now.init == attempt.settings.init).await?;
        }
        NewData::Restored => checks::run_checks(context, attempt).await?,
    }
    stop::stop_postgres(context, StopMode::Fast).await
}

/// Returns the errors in the user's `pg_hba.conf` lines. The server can only check the file on disk, so this
/// briefly writes the file for an open gate. It does not reload, because a reload would admit clients.
async fn find_hba_errors(context: &Context) -> anyhow::Result<Option<FileErrors>> {
    let session = context.server.session().await?;
    context.configuration(None, &Names::Alone, GateState::Open)?.write_hba(&context.server.layout).await?;
    let problems = find_errors(&session).await;
    context.configuration(None, &Names::Alone, GateState::Closed)?.write_hba(&context.server.layout).await?;
    Ok(problems?)
}

fn refusal_message(context: &Context) -> String {
    let refused = context.parameters.get().refused.map(|(_, refusal)| refusal.to_string());
    format!("PostgreSQL refuses spec.postgres: {}", refused.unwrap_or_default())
}
