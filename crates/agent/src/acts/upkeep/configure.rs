//! Reconfigures the running server: parameters, certificates, and WAL limits based on the volume's size.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use api::settings::PostgresSettings;
use postgres::Session;
use postgres::failover::promote::in_recovery;
use postgres::settings::parameters::pending_restart;
use postgres::settings::reload::{FileErrors, ReloadError, reload_strictly};
use postgres::settings::session_libraries::find_login_failure;
use postgres::settings::{GateState, floors};

use super::access::survey_once_per_run;
use crate::acts::replication::logical_slots;
use crate::configuration::parameters::{ValidationExtent, parse_user_parameters, with_lines_of};
use crate::configuration::server_settings::ConfigInputs;
use crate::configuration::{hba_secret, launched};
use crate::member::Member;

const SQL_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the configuration for the current role and reloads it. If PostgreSQL refuses new parameters, the
/// previous ones are restored.
pub(crate) async fn update_configuration(member: &Member) -> anyhow::Result<()> {
    let wanted = member.settings()?.postgres.clone();
    let before = member.parameters.get().accepted;
    let binaries = member.server.binaries()?;
    member.server.segment_size().await?;
    let checked_secret = member.cluster_config.get().hba_secret;
    member.check_parameters(&wanted, &binaries, ValidationExtent::File).await?;
    survey_once_per_run(member).await;
    let session = member.server.session().await?;
    logical_slots::adopt_wanted_mode(member);
    let loaded = Box::pin(apply_or_fall_back(member, &session, &wanted, before.clone())).await?;
    let mut loaded = Box::pin(keep_logins_working(member, &session, &wanted, before, loaded)).await?;
    // The option files have the values that the check has written. A later edit of the Secret must cause
    // another reload.
    loaded.hba_secret = checked_secret;
    // `catching_up` marks a rewound copy until it is consistent. A server that accepts connections is
    // consistent, so the mark can be removed.
    member.promise.update(|promise| promise.catching_up = None).await?;
    // `pending_restart` needs a session that was opened after the reload.
    let session = Session::open(&member.server.layout, SQL_TIMEOUT).await?;
    let mut pending = pending_restart(&session).await?;
    launched::retain_changed(&member.server.layout, &mut pending).await;
    let version: String = session.value("read the version", "SHOW server_version", &[]).await?;
    let version = version.split_whitespace().next().map(str::to_owned);
    // A floor hides a lower value, with which PostgreSQL may not start after a promotion.
    let is_overridden = !member.server.facts.get().floors.is_empty();
    let is_open = member.server.facts.get().gate_state() == GateState::Open;
    if is_open {
        member.parameters.mark_lines_proven().await?;
    }
    let state = member.parameters.get();
    if !pending.is_empty() {
        tracing::info!(?pending, "parameters wait for a restart");
    } else if (is_open || state.are_lines_proven()) && (!is_overridden || state.proved.is_none()) {
        member.parameters.mark_proven().await?;
    }
    let (secret, options) =
        (loaded.user_settings.hba_secret.clone(), member.cluster_config.hba_options_directory());
    tokio::task::spawn_blocking(move || hba_secret::remove_other_options(secret.as_deref(), &options))
        .await??;
    member.parameters.update(|state| {
        state.pending_restart = pending;
        state.version = version;
        state.given = Some(loaded);
    });
    Ok(())
}

/// Loads the accepted values. If they have errors, refuses `wanted` and loads the first substitute without any.
async fn apply_or_fall_back(
    member: &Member,
    session: &Session,
    wanted: &PostgresSettings,
    before: Option<PostgresSettings>,
) -> anyhow::Result<ConfigInputs> {
    let error = match apply_configuration(member, session, wanted).await {
        Ok(loaded) => return Ok(loaded),
        Err(error) => error,
    };
    let Some(ReloadError::Problems(errors)) = error.downcast_ref() else { return Err(error) };
    let loaded = member.parameters.accepted_or(wanted);
    member.parameters.refuse(wanted, errors.into());
    // A start accepts values without trying them, so `before` can have the same mistake.
    let repaired = repairs(&loaded, member.parameters.get().proved.as_ref(), errors);
    for substitute in before.into_iter().chain(repaired) {
        if substitute == loaded {
            continue;
        }
        member.parameters.fall_back(substitute, wanted, errors.into()).await?;
        match apply_configuration(member, session, wanted).await {
            Err(next) if matches!(next.downcast_ref(), Some(ReloadError::Problems(_))) => {}
            other => return other,
        }
    }
    Err(error)
}

/// Returns `loaded` with the proved values in place of the wrong ones, and then with PostgreSQL's defaults.
/// The rest stays, because the proved libraries and buffers may not suit this pod.
fn repairs(
    loaded: &PostgresSettings,
    proved: Option<&PostgresSettings>,
    errors: &FileErrors,
) -> [PostgresSettings; 2] {
    let is_skipped = |name: &str| errors.skipped.iter().any(|it| it.eq_ignore_ascii_case(name));
    let mut with_defaults =
        with_lines_of(loaded, proved.filter(|_| errors.in_access_rules).unwrap_or(loaded));
    with_defaults.parameters.retain(|name, _| !is_skipped(name));
    let mut with_proved = with_defaults.clone();
    let proved_values = proved.into_iter().flat_map(|it| it.parameters.clone());
    with_proved.parameters.extend(proved_values.filter(|(name, _)| is_skipped(name)));
    [with_proved, with_defaults]
}

/// Goes back to earlier parameters if clients cannot log in with the loaded ones. Fails if none are better.
async fn keep_logins_working(
    member: &Member,
    session: &Session,
    wanted: &PostgresSettings,
    before: Option<PostgresSettings>,
    loaded: ConfigInputs,
) -> anyhow::Result<ConfigInputs> {
    let Some(why) = try_login(member, &loaded.user_settings).await? else { return Ok(loaded) };
    // A start accepts parameters without trying them, so `before` can have the same mistake.
    for earlier in [before, member.parameters.get().proved].into_iter().flatten() {
        if try_login(member, &earlier).await?.is_none() {
            let errors = FileErrors { messages: vec![why], ..FileErrors::default() };
            member.parameters.fall_back(earlier, &loaded.user_settings, (&errors).into()).await?;
            return apply_configuration(member, session, wanted).await;
        }
    }
    bail!("{why}; correct spec.postgres.parameters")
}

async fn try_login(member: &Member, settings: &PostgresSettings) -> anyhow::Result<Option<String>> {
    Ok(find_login_failure(&member.server.layout, &parse_user_parameters(settings)?).await?)
}

/// Returns the minimum values of parameters such as `max_connections`. A primary has no minimums. A standby
/// needs at least its primary's values, which are stored in the standby's control file (P19).
pub(crate) async fn parameter_floors(
    member: &Member,
    is_standby: bool,
) -> anyhow::Result<BTreeMap<String, u64>> {
    if !is_standby {
        return Ok(BTreeMap::new());
    }
    let binaries = member.server.binaries()?;
    let control = member.server.read_control_file(&binaries).await?;
    let facts = member.server.facts.get();
    let settings = member.configuration(facts.upstream.as_ref(), &facts.names, GateState::Closed)?;
    Ok(floors(&control, &settings.user.effective(), binaries.major()))
}

/// Loads the accepted values, or `wanted` if there are none. Returns the inputs that it has rendered.
async fn apply_configuration(
    member: &Member,
    session: &Session,
    wanted: &PostgresSettings,
) -> anyhow::Result<ConfigInputs> {
    let lowest = parameter_floors(member, in_recovery(session).await?).await?;
    member.server.facts.update(|facts| facts.floors = lowest);
    let facts = member.server.facts.get();
    let inputs = ConfigInputs::adopted(&member.input_sources()?, member.parameters.accepted_or(wanted));
    let settings =
        member.configuration_with(&inputs, facts.upstream.as_ref(), &facts.names, facts.gate_state())?;
    settings.write(&member.server.layout).await?;
    // Reload even if no configuration file has changed, because the certificates may have changed.
    reload_strictly(&member.server.layout, session, SQL_TIMEOUT).await?;
    Ok(inputs)
}
