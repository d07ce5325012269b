//! Renders PostgreSQL's configuration files.
//!
//! Users' parameters go to `postgresql.conf`. The parameters that the failover protocol relies on go to
//! `postgresql.auto.conf`, and users cannot set them. PostgreSQL reads that file last, so its values take
//! precedence (§2). No value can inject an extra line into a file. More tests: `tests/servers/settings.rs`.

pub(crate) mod commit_guard;
pub mod conninfo;
mod hba;
mod initdb_choices;
pub mod own_sessions;
pub mod parameters;
mod protocol;
mod refused;
pub mod reload;
pub mod session_libraries;
mod standby_names;
mod user;
pub mod version_differences;
mod wal_retention;

use std::fmt::Write;
use std::path::{Path, PathBuf};

use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;

pub(crate) use hba::DatabaseAccess;
pub use initdb_choices::{CHOICES as INITDB_CHOICES, replace as replace_initdb_choices};
pub(crate) use initdb_choices::{copy as copy_initdb_choices, keep as keep_initdb_choices};

pub use hba::{
    GateState, Hba, HbaLine, HbaLineError, MEMBER_GROUP, MEMBER_MAP, MONITOR_ROLE, OS_USER, Reference,
    SUPERUSER, TEAM_GROUP, TeamAccess,
};
pub use protocol::{ArchiveMode, Protocol, ServerTls, SlotFailover, TimeoutsFor, WalLevel, floors};
pub use refused::{ParameterRefusal, refused};
pub use standby_names::{NOBODY, UnknownNames, render_names};
pub use user::{UserParameters, UserParametersError};
pub use wal_retention::WalRetention;

/// A key or value that is not allowed in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingError {
    #[error("{0:?} is not the name of a parameter: only a-z, 0-9, _ and . may occur")]
    Key(String),
    #[error("the value of {0} contains a line break or another control character")]
    Value(String),
}

/// Appends a line `key = 'value'`.
pub fn line(out: &mut String, key: &str, value: &str) -> Result<(), SettingError> {
    check_key(key)?;
    if value.chars().any(char::is_control) {
        return Err(SettingError::Value(key.to_owned()));
    }
    let value = value.replace('\\', "\\\\").replace('\'', "''");
    // Writing to a String cannot fail.
    let _ = writeln!(out, "{key} = '{value}'");
    Ok(())
}

pub(crate) fn check_key(key: &str) -> Result<(), SettingError> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'.';
    if key.is_empty() || key.len() > 128 || !key.bytes().all(allowed) {
        return Err(SettingError::Key(key.to_owned()));
    }
    Ok(())
}

#[derive(Debug, thiserror::Error)]
pub enum ServerSettingsError {
    #[error("cannot render the settings")]
    Render(#[from] SettingError),
    #[error("cannot render the standby names")]
    Names(#[from] UnknownNames),
    #[error("cannot write the settings")]
    Write(#[from] DurableError),
}

/// Everything that a server reads when it starts or reloads.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerSettings {
    pub user: UserParameters,
    pub protocol: Protocol,
    pub hba: Hba,
}

impl ServerSettings {
    /// Writes the files whose content differs, and returns whether any did. Call this before every reload.
    /// Also call it before every start, because a rewind or a clone may have copied another member's files.
    pub async fn write(&self, layout: &Layout) -> Result<bool, ServerSettingsError> {
        let data = layout.data();
        let choices = durable::run_off_thread(&data.clone(), move || initdb_choices::lines(&data)).await?;
        let mut files = vec![
            // The user's lines override initdb's choices, because the last line for a parameter counts.
            ("postgresql.conf".into(), choices + &self.user.render(self.protocol.major)?),
            ("postgresql.auto.conf".into(), self.protocol.render()?),
            ("pg_ident.conf".into(), self.hba.render_ident()),
            ("pg_hba.conf".into(), self.hba.render()),
        ];
        if let Some(guard) = &self.protocol.commit_guard {
            files.push((commit_guard::main_file(layout), commit_guard::render(guard, layout, &self.user)?));
        }
        write_files(layout, files, durable::write_if_changed).await
    }

    /// Writes only `postgresql.auto.conf`, for a running server. Returns whether the file differed, either
    /// because a value is new or because a user ran `ALTER SYSTEM` (P15). The file needs no flush, because
    /// [`ServerSettings::write`] renders it again before every start.
    pub async fn write_protocol(&self, layout: &Layout) -> Result<bool, ServerSettingsError> {
        let files = vec![("postgresql.auto.conf".into(), self.protocol.render()?)];
        write_files(layout, files, durable::replace_if_changed).await
    }

    /// Writes only `pg_hba.conf` and `pg_ident.conf`, without flushing (see [`Self::write_protocol`]).
    pub async fn write_hba(&self, layout: &Layout) -> Result<bool, ServerSettingsError> {
        let files = vec![
            ("pg_ident.conf".into(), self.hba.render_ident()),
            ("pg_hba.conf".into(), self.hba.render()),
        ];
        write_files(layout, files, durable::replace_if_changed).await
    }
}

/// Relative paths are in the data directory.
async fn write_files(
    layout: &Layout,
    files: Vec<(PathBuf, String)>,
    write: fn(&Path, &[u8], u32) -> Result<bool, DurableError>,
) -> Result<bool, ServerSettingsError> {
    let data = layout.data();
    let changed = durable::run_file_work_in_order(&data.clone(), move || {
        let mut changed = false;
        for (name, content) in files {
            changed |= write(&data.join(name), content.as_bytes(), 0o600)?;
        }
        Ok(changed)
    })
    .await?;
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_value_cannot_smuggle_a_line() {
        let mut out = String::new();
        line(&mut out, "a.b_1", r"it's \ fine").unwrap();
        assert_eq!(out, "a.b_1 = 'it''s \\\\ fine'\n");
        assert_eq!(line(&mut out, "a", "x\ny"), Err(SettingError::Value("a".into())));
        for key in ["", "A", "a b", "a\n", "a'", "include 'x'"] {
            assert!(matches!(line(&mut out, key, "x"), Err(SettingError::Key(_))), "{key:?}");
        }
    }

    proptest! {
        #[test]
        fn every_rendered_value_is_one_quoted_line(value in ".*") {
            let mut out = String::new();
            if line(&mut out, "k", &value).is_ok() {
                prop_assert_eq!(out.lines().count(), 1);
                let inner = out.strip_prefix("k = '").and_then(|t| t.strip_suffix("'\n")).unwrap();
                prop_assert!(!inner.replace("''", "").contains('\''));
            }
        }
    }
}
