//! The first start of a new data directory, before the record names it.
//!
//! This start reveals every part of the spec that PostgreSQL refuses: parameters, libraries, access rules, too much
//! memory, role and database names, the user's SQL. The record still says that there is no data, so the user can
//! correct all of it. Must never let a client in, nor leave a process running.

use anyhow::{bail, ensure};
use ha::{Names, StopMode};
use postgres::binaries::Binaries;
use postgres::reload::find_errors;
use postgres::settings::GateState;

use super::{checks, init_sql, provision, start, stop};
use crate::driver::context::Context;
use crate::driver::init_attempt::Attempt;
use crate::driver::parameters::ValidationExtent;

/// Starts PostgreSQL with a closed gate, creates roles and the database, runs the user's SQL and checks, then stops it.
pub(super) async fn first_start(
    context: &Context,
    binaries: &Binaries,
    attempt: &Attempt,
) -> anyhow::Result<()> {
    let tried = try_out(context, binaries, attempt).await;
    if tried.is_err() {
        context.postmaster.kill_all().await?;
        context.server_facts.reset();
    }
    tried
}

async fn try_out(context: &Context, binaries: &Binaries, attempt: &Attempt) -> anyhow::Result<()> {
    let wanted = context.settings()?.postgres.clone();
    let (cluster_config, layout) = (&context.cluster_config, &context.layout);
    let taken = context
        .parameters
        .check_and_accept(&wanted, cluster_config, binaries, layout, ValidationExtent::Libraries)
        .await?;
    ensure!(taken, refusal(context));
    context.server_facts.reset();
    context.server_facts.update(|facts| facts.names = Names::Alone);
    start::write_configuration(context, None, &Names::Alone, GateState::Closed).await?;
    start::launch_postmaster(context, binaries).await?;
    start::wait_until_up(context).await?;
    let refused = refused_access(context).await?;
    if !refused.is_empty() {
        context.parameters.refuse(&wanted, refused);
        bail!(refusal(context));
    }
    provision::provision(context).await?;
    init_sql::run_files(context, attempt).await?;
    checks::run_checks(context, attempt).await?;
    stop::stop_postgres(context, StopMode::Fast).await
}

/// Returns the errors in the user's `pg_hba.conf` lines. The server checks the file without loading it, because those
/// lines would let clients in.
async fn refused_access(context: &Context) -> anyhow::Result<Vec<String>> {
    let session = context.session().await?;
    context.configuration(None, &Names::Alone, GateState::Open)?.write_hba(&context.layout).await?;
    let problems = find_errors(&session).await;
    context.configuration(None, &Names::Alone, GateState::Closed)?.write_hba(&context.layout).await?;
    Ok(problems?)
}

/// The refusal in PostgreSQL's words.
fn refusal(context: &Context) -> String {
    let refused = context.parameters.get().refused.map(|(_, problems)| problems.join("; "));
    format!("PostgreSQL refuses spec.postgres: {}", refused.unwrap_or_default())
}
