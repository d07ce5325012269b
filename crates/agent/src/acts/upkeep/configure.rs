//! Reconfigures the running server: parameters, certificates, and WAL limits based on the volume's size.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use api::settings::PostgresSettings;
use postgres::Session;
use postgres::failover::promote::in_recovery;
use postgres::settings::parameters::pending_restart;
use postgres::settings::reload::{FileErrors, ReloadError, reload};
use postgres::settings::session_libraries::find_login_failure;
use postgres::settings::{GateState, floors};

use crate::acts::context::Context;
use crate::acts::replication::logical_slots;
use crate::configuration::cluster_config::ClusterConfig;
use crate::configuration::hba_secret;
use crate::configuration::parameters::{LoadedConfiguration, ValidationExtent, parse_user_parameters};

const SQL_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the configuration for the current role and reloads it. If PostgreSQL refuses new parameters, the
/// previous ones are restored.
pub(crate) async fn update_configuration(context: &Context) -> anyhow::Result<()> {
    let known = context.cluster_config.get();
    let wanted = context.settings()?.postgres.clone();
    let before = context.parameters.get().accepted;
    let binaries = context.server.binaries()?;
    context.server.segment_size().await?;
    let retention = context.server.retention();
    let timeouts = context.replication_timeouts();
    let is_fed = context.is_fed();
    let site_archive_timeout = context.site_archive_timeout();
    let accepted = context.check_parameters(&wanted, &binaries, ValidationExtent::File).await?;
    let session = context.server.session().await?;
    let logical_mode = logical_slots::adopt_wanted_mode(context);
    match apply_configuration(context, &session).await {
        Err(error) if accepted => {
            let Some(ReloadError::Problems(problems)) = error.downcast_ref() else { return Err(error) };
            context.parameters.refuse(&wanted, problems.into());
            context.parameters.update(|state| state.accepted.clone_from(&before));
            if let Some(before) = &before {
                context.parameters.accept(before).await?;
                context.parameters.refuse(&wanted, problems.into());
            }
            apply_configuration(context, &session).await?;
        }
        other => other?,
    }
    Box::pin(keep_logins_working(context, &session, &wanted, before)).await?;
    // `catching_up` marks a rewound copy until it is consistent. A server that accepts connections is
    // consistent, so the mark can be removed.
    context.promise.update(|promise| promise.catching_up = None).await?;
    // `pending_restart` needs a session that was opened after the reload.
    let session = Session::open(&context.server.layout, SQL_TIMEOUT).await?;
    let pending = pending_restart(&session).await?;
    let version: String = session.value("read the version", "SHOW server_version", &[]).await?;
    let version = version.split_whitespace().next().map(str::to_owned);
    // A floor hides a lower value, with which PostgreSQL may not start after a promotion.
    let is_overridden = !context.server.facts.get().floors.is_empty();
    if !pending.is_empty() {
        tracing::info!(?pending, "parameters wait for a restart");
    } else if !is_overridden || context.parameters.get().proved.is_none() {
        context.parameters.mark_proven().await?;
    }
    let run = context.server.facts.get().run;
    let user_settings = context.parameters.accepted_or(&wanted);
    let (secret, options) =
        (user_settings.hba_secret.clone(), context.cluster_config.hba_options_directory());
    tokio::task::spawn_blocking(move || hba_secret::remove_other_options(secret.as_deref(), &options))
        .await??;
    context.parameters.update(|state| {
        state.pending_restart = pending;
        state.version = version;
        let ClusterConfig { tls_generation, hba_secret, .. } = known;
        state.given = Some(LoadedConfiguration {
            run,
            user_settings,
            tls_generation,
            hba_secret,
            retention,
            logical_mode,
            timeouts,
            is_fed,
            site_archive_timeout,
        });
    });
    Ok(())
}

/// Goes back to earlier parameters if clients cannot log in with the loaded ones. Fails if none are better.
async fn keep_logins_working(
    context: &Context,
    session: &Session,
    wanted: &PostgresSettings,
    before: Option<PostgresSettings>,
) -> anyhow::Result<()> {
    let loaded = context.parameters.accepted_or(wanted);
    let Some(why) = try_login(context, &loaded).await? else { return Ok(()) };
    // A start accepts parameters without trying them, so `before` can have the same mistake.
    for earlier in [before, context.parameters.get().proved].into_iter().flatten() {
        if try_login(context, &earlier).await?.is_none() {
            let errors = FileErrors { messages: vec![why], in_access_rules: false };
            context.parameters.accept(&earlier).await?;
            context.parameters.refuse(&loaded, (&errors).into());
            context.parameters.update(|state| state.accepted = Some(earlier));
            return apply_configuration(context, session).await;
        }
    }
    bail!("{why}; correct spec.postgres.parameters")
}

async fn try_login(context: &Context, settings: &PostgresSettings) -> anyhow::Result<Option<String>> {
    Ok(find_login_failure(&context.server.layout, &parse_user_parameters(settings)?).await?)
}

/// Returns the minimum values of parameters such as `max_connections`. A primary has no minimums. A standby
/// needs at least its primary's values, which are stored in the standby's control file (P19).
pub(crate) async fn parameter_floors(
    context: &Context,
    is_standby: bool,
) -> anyhow::Result<BTreeMap<String, u64>> {
    if !is_standby {
        return Ok(BTreeMap::new());
    }
    let binaries = context.server.binaries()?;
    let control = context.server.read_control_file(&binaries).await?;
    let facts = context.server.facts.get();
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, GateState::Closed)?;
    Ok(floors(&control, &settings.user.effective(), binaries.major()))
}

async fn apply_configuration(context: &Context, session: &Session) -> anyhow::Result<()> {
    let lowest = parameter_floors(context, in_recovery(session).await?).await?;
    context.server.facts.update(|facts| facts.floors = lowest);
    let facts = context.server.facts.get();
    let settings = context.configuration(facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
    settings.write(&context.server.layout).await?;
    // Reload even if no configuration file has changed, because the certificates may have changed.
    reload(&context.server.layout, session, SQL_TIMEOUT).await?;
    Ok(())
}
