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
use crate::member::Member;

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
    member: &Member,
    binaries: &Binaries,
    attempt: &InitAttempt,
    data: NewData<'_>,
) -> anyhow::Result<()> {
    let tried = async {
        start_with_spec(member, binaries).await?;
        provision_and_stop(member, attempt, data).await
    }
    .await;
    if tried.is_err() {
        member.server.postmaster.kill_all().await?;
        member.server.facts.reset();
    }
    tried
}

/// The server may still run after an error.
pub(super) async fn start_with_spec(member: &Member, binaries: &Binaries) -> anyhow::Result<()> {
    let wanted = member.settings()?.postgres.clone();
    let accepted = member.check_parameters(&wanted, binaries, ValidationExtent::Libraries).await?;
    ensure!(accepted, refusal_message(member));
    member.server.facts.reset();
    member.server.facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(member, None, &Names::Alone, GateState::Closed).await?;
    start::launch_postmaster(member, binaries).await?;
    start::wait_until_up(member).await?;
    if let Some(errors) = &find_hba_errors(member).await? {
        member.parameters.refuse(&wanted, errors.into());
        bail!(refusal_message(member));
    }
    Ok(())
}

pub(super) async fn provision_and_stop(
    member: &Member,
    attempt: &InitAttempt,
    data: NewData<'_>,
) -> anyhow::Result<()> {
    match data {
        NewData::Empty(_) => {}
        NewData::Imported(_) => provision::adopt_imported_application(member).await?,
        NewData::Restored => {
            // Check again, because the spec may have changed while the restored data was verified.
            restore::ensure_fits(&*member.server.session().await?, &*member.settings()?).await?;
            provision::shut_out_original_logins(member).await?;
        }
    }
    provision::provision(member).await?;
    match data {
        NewData::Empty(files) => {
            init_sql::run_files(member, attempt, files, |now| attempt.is_for(now)).await?;
        }
        NewData::Imported(files) => {
            init_sql::run_files(member, attempt, files, |now| now.init == attempt.settings.init).await?;
        }
        NewData::Restored => checks::run_checks(member, attempt).await?,
    }
    stop::stop_postgres(member, StopMode::Fast).await
}

/// Returns the errors in the user's `pg_hba.conf` lines. The server can only check the file on disk, so this
/// briefly writes the file for an open gate. It does not reload, because a reload would admit clients.
async fn find_hba_errors(member: &Member) -> anyhow::Result<Option<FileErrors>> {
    let session = member.server.session().await?;
    member.configuration(None, &Names::Alone, GateState::Open)?.write_hba(&member.server.layout).await?;
    let problems = find_errors(&session).await;
    member.configuration(None, &Names::Alone, GateState::Closed)?.write_hba(&member.server.layout).await?;
    Ok(problems?)
}

fn refusal_message(member: &Member) -> String {
    let refused = member.parameters.get().refused.map(|(_, refusal)| refusal.to_string());
    format!("PostgreSQL refuses spec.postgres: {}", refused.unwrap_or_default())
}
