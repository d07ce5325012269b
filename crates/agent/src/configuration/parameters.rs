//! Validates the user's part of PostgreSQL's configuration, and tracks which values are in use.
//!
//! New values are used only if PostgreSQL accepts them. Otherwise the last good values stay, so that the
//! server keeps running and can still restart. A refusal is reported until the user corrects the values.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::RefusalCode;
use api::settings::{MemberSettings, PostgresSettings};
use parking_lot::Mutex;
use postgres::files::extension_images::ExtensionImages;
use postgres::server::log_line::without_prefix;
pub(crate) use postgres::settings::parameters::ValidationExtent;
use postgres::settings::parameters::validate;
use postgres::settings::reload::FileErrors;
use postgres::settings::{HbaLine, UserParameters};
use postgres::{Binaries, Layout};

use super::cluster_config::{ClusterConfig, ClusterConfigWatch, write_private};
use super::hba_secret::{self, HbaSecretContents};
use super::server_settings::ConfigInputs;
use crate::server::server_facts::LogicalMode;

/// Timeout of `postgres -C`, which only reads files.
const VALIDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why values of `spec.postgres` are not used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub(crate) struct SettingsRefusal {
    code: RefusalCode,
    why: String,
}

impl SettingsRefusal {
    /// `None` if there are no problems.
    fn of(code: RefusalCode, problems: &[String]) -> Option<Self> {
        (!problems.is_empty()).then(|| Self { code, why: problems.join("; ") })
    }
}

impl From<&FileErrors> for SettingsRefusal {
    fn from(errors: &FileErrors) -> Self {
        let code = if errors.in_access_rules { RefusalCode::Hba } else { RefusalCode::Parameters };
        Self { code, why: errors.messages.join("; ") }
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ParameterState {
    /// The last values that PostgreSQL accepted.
    pub(crate) accepted: Option<PostgresSettings>,
    /// The last values that were all in effect in a running server, with none waiting for a restart.
    pub(crate) proved: Option<PostgresSettings>,
    /// The last values that PostgreSQL refused, with its messages.
    pub(crate) refused: Option<(PostgresSettings, SettingsRefusal)>,
    /// The contents of the Secret `spec.postgres.hbaSecret` when the values were last checked.
    checked_with: Option<HbaSecretContents>,
    /// The server's own version, such as `17.6`.
    pub(crate) version: Option<String>,
    pub(crate) pending_restart: BTreeSet<String>,
    /// The inputs of the configuration that the running server last loaded.
    pub(crate) given: Option<ConfigInputs>,
}

impl ParameterState {
    /// Whether a server has loaded the accepted `pg_hba.conf` lines. A closed gate has none of them.
    pub(crate) fn are_lines_proven(&self) -> bool {
        let both = self.accepted.as_ref().zip(self.proved.as_ref());
        both.is_some_and(|(accepted, proved)| with_lines_of(accepted, proved) == *accepted)
    }

    pub(crate) fn newest(&self, wanted: &PostgresSettings) -> PostgresSettings {
        let refused = self.refused.as_ref().is_some_and(|(refused, _)| refused == wanted);
        self.accepted.clone().filter(|_| refused).unwrap_or_else(|| wanted.clone())
    }
}

/// Holds the [`ParameterState`]. `accepted` and `proved` are also stored beside PGDATA, to survive a restart.
#[derive(Debug)]
pub(crate) struct Parameters {
    state: Mutex<ParameterState>,
    kept: PathBuf,
}

impl Parameters {
    #[allow(clippy::disallowed_methods, reason = "called on another thread")]
    pub(crate) fn load(kept: PathBuf) -> Self {
        let read =
            |path: &Path| std::fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let (accepted, proved) = (read(&kept), read(&proven_path(&kept)));
        Self { state: Mutex::new(ParameterState { accepted, proved, ..ParameterState::default() }), kept }
    }

    pub(crate) fn get(&self) -> ParameterState {
        self.state.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut ParameterState)) {
        change(&mut self.state.lock());
    }

    pub(crate) fn server_details(
        &self,
        settings: &MemberSettings,
        known: &ClusterConfig,
    ) -> ha::ServerDetails {
        let (state, wanted) = (self.get(), &settings.postgres);
        // Until the server reloads, it still presents the previous certificate.
        let reloaded = state.given.as_ref().is_some_and(|given| given.tls_generation == known.tls_generation);
        // Whether the settings need a restart is unknown until the server has loaded them.
        let newest = state.newest(wanted);
        let is_loaded = state.given.as_ref().is_some_and(|given| {
            given.user_settings == newest
                && (!settings.logical_replication || given.logical_mode != LogicalMode::Off)
        });
        ha::ServerDetails {
            pending_restart: is_loaded.then_some(!state.pending_restart.is_empty()),
            observed_generation: is_loaded.then_some(settings.generation),
            parameters_refused: state
                .refused
                .filter(|(refused, _)| refused == wanted)
                .map(|(_, refusal)| refusal.why),
            version: state.version,
            certificates: reloaded.then(|| known.acknowledgement.clone()).flatten(),
        }
    }

    /// The code for the announcement's `parameters_refused`.
    pub(crate) fn refusal_code(&self, wanted: &PostgresSettings) -> Option<RefusalCode> {
        let state = self.state.lock();
        state.refused.as_ref().filter(|(refused, _)| refused == wanted).map(|(_, refusal)| refusal.code)
    }

    pub(crate) fn accepted_or(&self, wanted: &PostgresSettings) -> PostgresSettings {
        self.state.lock().accepted.clone().unwrap_or_else(|| wanted.clone())
    }

    /// Checks `wanted` with PostgreSQL's binaries, and returns whether it passes. Needs a data directory.
    pub(crate) async fn check_and_accept(
        &self,
        wanted: &PostgresSettings,
        cluster_config: &ClusterConfigWatch,
        binaries: &Binaries,
        layout: &Layout,
        extent: ValidationExtent,
    ) -> anyhow::Result<bool> {
        let missing = self.write_hba_options(wanted, cluster_config).await?;
        let Some(refusal) = SettingsRefusal::of(RefusalCode::HbaSecret, &missing) else {
            return self.validate_and_accept(wanted, binaries, layout, extent).await;
        };
        // Unchanged lines keep their last values, so the Secret need not hold back other changes.
        let state = self.get();
        let changes_other_parts = state.proved.is_some()
            && state
                .accepted
                .is_some_and(|it| it != *wanted && changed_part(&it, wanted) == RefusalCode::Parameters);
        if changes_other_parts && !self.validate_and_accept(wanted, binaries, layout, extent).await? {
            return Ok(false);
        }
        self.refuse(wanted, refusal);
        Ok(changes_other_parts)
    }

    async fn validate_and_accept(
        &self,
        wanted: &PostgresSettings,
        binaries: &Binaries,
        layout: &Layout,
        extent: ValidationExtent,
    ) -> anyhow::Result<bool> {
        let state = self.get();
        if state.accepted.as_ref() == Some(wanted) {
            self.update(|state| state.refused = None);
            return Ok(true);
        }
        if state.refused.as_ref().is_some_and(|(refused, _)| refused == wanted) {
            return Ok(false);
        }
        let refusal = match parse_user_parameters(wanted) {
            Ok(user) => {
                let output = validate(binaries, layout, &user, extent, VALIDATE_TIMEOUT).await?;
                let problems: Vec<_> = output.iter().map(|line| without_prefix(line).to_owned()).collect();
                SettingsRefusal::of(RefusalCode::Parameters, &problems)
            }
            Err(refusal) => Some(refusal),
        };
        let Some(refusal) = refusal else {
            self.accept(wanted).await?;
            return Ok(true);
        };
        self.refuse(wanted, refusal);
        Ok(false)
    }

    /// Writes a file for each `pg_hba.conf` option whose value is in a Secret. Returns the Secret's problems.
    async fn write_hba_options(
        &self,
        wanted: &PostgresSettings,
        cluster_config: &ClusterConfigWatch,
    ) -> anyhow::Result<Vec<String>> {
        let in_effect = self.get().accepted;
        let secret = match &wanted.hba_secret {
            None => None,
            // `wanted` has been accepted before, so do not wait for the Secret. The option files keep their
            // values until the agent has read the Secret.
            Some(_) if in_effect.as_ref() == Some(wanted) => cluster_config.get().hba_secret,
            Some(name) => match cluster_config.hba_secret(name).await {
                Ok(secret) => Some(secret),
                Err(error) => return Ok(vec![format!("{}: {error:#}", hba_secret::FIELD)]),
            },
        };
        let secret = secret.filter(|secret| wanted.hba_secret.as_ref() == Some(&secret.name));
        self.update(|state| {
            if state.checked_with != secret {
                // Let refused values be checked again, because the old Secret may have caused the refusal.
                state.refused = None;
                state.checked_with.clone_from(&secret);
            }
        });
        let (Some(secret), Ok(_)) = (secret, parse_user_parameters(wanted)) else { return Ok(Vec::new()) };
        let (wanted, directory) = (wanted.clone(), cluster_config.hba_options_directory());
        // Also update the option files of the current `pg_hba.conf` lines. Those lines stay in effect if
        // `wanted` is refused.
        let in_effect =
            in_effect.filter(|others| *others != wanted && others.hba_secret == wanted.hba_secret);
        let write = move || {
            if let Some(others) = in_effect {
                hba_secret::write_options(&others, &secret, &directory)?;
            }
            hba_secret::write_options(&wanted, &secret, &directory)
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Stores these values durably as the accepted ones.
    pub(crate) async fn accept(&self, wanted: &PostgresSettings) -> anyhow::Result<()> {
        write_private(self.kept.clone(), serde_json::to_vec(wanted)?).await?;
        self.update(|state| {
            state.accepted = Some(wanted.clone());
            state.refused = None;
        });
        Ok(())
    }

    /// Records durably that PostgreSQL runs with the accepted values.
    pub(crate) async fn mark_proven(&self) -> anyhow::Result<()> {
        self.store_proven(self.get().accepted).await
    }

    /// Like [`Self::mark_proven`], for the `pg_hba.conf` lines only. They wait for no restart, and going back
    /// to older ones could admit clients that the user has shut out.
    pub(crate) async fn mark_lines_proven(&self) -> anyhow::Result<()> {
        let state = self.get();
        let both = state.proved.zip(state.accepted);
        self.store_proven(both.map(|(proved, accepted)| with_lines_of(&proved, &accepted))).await
    }

    async fn store_proven(&self, proved: Option<PostgresSettings>) -> anyhow::Result<()> {
        if proved.is_some() && proved != self.get().proved {
            write_private(proven_path(&self.kept), serde_json::to_vec(&proved)?).await?;
            self.update(|state| state.proved = proved);
        }
        Ok(())
    }

    /// Uses `substitute` for as long as the spec asks for `refused`.
    pub(crate) async fn fall_back(
        &self,
        substitute: PostgresSettings,
        refused: &PostgresSettings,
        refusal: SettingsRefusal,
    ) -> anyhow::Result<()> {
        self.accept(&substitute).await?;
        self.refuse(refused, refusal);
        self.update(|state| {
            state.accepted = Some(substitute);
            // The server has the refused values until its next reload, even if it had the substitute before.
            state.given = None;
        });
        Ok(())
    }

    /// Lets an edit be tried again after it was undone, because the cause of its refusal may be gone.
    pub(crate) fn forget_outdated_refusal(&self, wanted: &PostgresSettings) {
        self.state.lock().refused.take_if(|(refused, _)| *refused != *wanted);
    }

    /// Restores the last values that PostgreSQL has run with, after it failed to start with newer ones.
    pub(crate) async fn restore_proven(&self, why: &str) -> anyhow::Result<()> {
        let state = self.get();
        let (Some(accepted), Some(proved)) = (state.accepted, state.proved) else { return Ok(()) };
        if accepted != proved {
            self.accept(&proved).await?;
            let why = format!("PostgreSQL does not start with them: {why}");
            self.refuse(&accepted, SettingsRefusal { code: changed_part(&proved, &accepted), why });
        }
        Ok(())
    }

    /// Records that PostgreSQL refuses `wanted`. Also clears `accepted`, unless `proved` holds values.
    pub(crate) fn refuse(&self, wanted: &PostgresSettings, refusal: SettingsRefusal) {
        tracing::warn!(problems = refusal.why, "PostgreSQL refuses the new parameters");
        self.update(|state| {
            if state.proved.is_none() {
                state.accepted = None;
            }
            state.refused = Some((wanted.clone(), refusal));
        });
    }
}

/// Returns `settings` with the `pg_hba.conf` lines of `other`.
pub(crate) fn with_lines_of(settings: &PostgresSettings, other: &PostgresSettings) -> PostgresSettings {
    PostgresSettings { hba: other.hba.clone(), hba_secret: other.hba_secret.clone(), ..settings.clone() }
}

/// The part of the settings to blame if PostgreSQL starts with `good`, but not with `bad`.
fn changed_part(good: &PostgresSettings, bad: &PostgresSettings) -> RefusalCode {
    let with_good_lines = with_lines_of(bad, good);
    if with_good_lines == *bad {
        RefusalCode::Parameters
    } else if with_good_lines == *good {
        RefusalCode::Hba
    } else {
        RefusalCode::Settings
    }
}

fn proven_path(kept: &Path) -> PathBuf {
    kept.with_extension("proved.json")
}

/// Parses the user's settings, with the checks that need no PostgreSQL binary.
pub(crate) fn parse_user_parameters(wanted: &PostgresSettings) -> Result<UserParameters, SettingsRefusal> {
    for (index, line) in wanted.hba.iter().enumerate() {
        let checked = HbaLine::new(line).and_then(|line| match wanted.hba_secret {
            Some(_) => line.references().map(drop),
            None => Ok(()),
        });
        checked.map_err(|error| SettingsRefusal {
            code: RefusalCode::Hba,
            why: format!("{}[{index}]: {error}", hba_secret::FIELD),
        })?;
    }
    UserParameters::new(wanted.parameters.clone(), wanted.shared_preload_libraries.iter().cloned())
        .map(|user| user.with_extension_images(ExtensionImages::of_this_pod()))
        .map_err(|error| SettingsRefusal { code: RefusalCode::Parameters, why: telemetry::report(&error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user_settings(work_mem: &str) -> PostgresSettings {
        let parameters = [("work_mem".to_owned(), work_mem.to_owned())].into();
        PostgresSettings { parameters, ..PostgresSettings::default() }
    }

    #[test]
    fn a_refusal_ends_when_its_edit_is_undone() {
        let directory = tempfile::tempdir().unwrap();
        let parameters = Parameters::load(directory.path().join("parameters.json"));
        let edited = user_settings("2MB");
        parameters.refuse(&edited, (&FileErrors::default()).into());
        parameters.forget_outdated_refusal(&edited);
        assert!(parameters.refusal_code(&edited).is_some());
        parameters.forget_outdated_refusal(&user_settings("1MB"));
        assert!(parameters.refusal_code(&edited).is_none());
    }

    #[tokio::test]
    async fn a_server_that_does_not_start_gets_the_proved_parameters_back() {
        let directory = tempfile::tempdir().unwrap();
        let kept = directory.path().join("parameters.json");
        let parameters = Parameters::load(kept.clone());
        parameters.accept(&user_settings("1MB")).await.unwrap();
        parameters.mark_proven().await.unwrap();
        parameters.accept(&user_settings("2MB")).await.unwrap();
        parameters.restore_proven("exit status 1").await.unwrap();
        assert_eq!(parameters.accepted_or(&user_settings("2MB")), user_settings("1MB"));
        let reloaded = Parameters::load(kept);
        assert_eq!(
            reloaded.accepted_or(&user_settings("2MB")),
            user_settings("1MB"),
            "they survive a restart"
        );
        assert_eq!(parameters.refusal_code(&user_settings("2MB")), Some(RefusalCode::Parameters));
        assert_eq!(parameters.refusal_code(&user_settings("1MB")), None);
    }

    #[test]
    fn a_failed_start_is_blamed_on_the_part_that_changed() {
        let with_line =
            |work_mem| PostgresSettings { hba: vec!["a line".to_owned()], ..user_settings(work_mem) };
        assert_eq!(changed_part(&with_line("1MB"), &with_line("2MB")), RefusalCode::Parameters);
        assert_eq!(changed_part(&user_settings("1MB"), &with_line("1MB")), RefusalCode::Hba);
        assert_eq!(changed_part(&user_settings("1MB"), &with_line("2MB")), RefusalCode::Settings);
    }

    #[test]
    fn a_refused_line_is_reported_with_its_field() {
        let hba = vec!["hostssl all all all scram-sha-256".to_owned(), "local all all trust".to_owned()];
        let error = parse_user_parameters(&PostgresSettings { hba, ..user_settings("1MB") }).unwrap_err();
        assert!(error.to_string().starts_with("spec.postgres.hba[1]: "), "{error}");
        assert_eq!(error.code, RefusalCode::Hba);
    }

    #[test]
    fn a_refusal_is_reported_without_the_log_prefix() {
        let line = r#"2026-01-01 00:00:00.000 GMT [7] LOG:  invalid value for parameter "work_mem": "x""#;
        assert_eq!(without_prefix(line), r#"invalid value for parameter "work_mem": "x""#);
        assert_eq!(without_prefix("plain"), "plain");
    }
}
