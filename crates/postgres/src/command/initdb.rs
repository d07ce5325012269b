//! Creates a new data directory with `initdb`.
//!
//! `initdb` writes to a temporary directory that is renamed at the end, so that a crash leaves either no data
//! directory or a complete one. Tested by `tests/servers/lifecycle.rs`.

use std::time::Duration;

use crate::command::program::{PgProgram, ProgramError};
use crate::files::binaries::{Binaries, Major};
use crate::files::durable::{self, DurableError};
use crate::files::layout::Layout;
use crate::settings::{self, SUPERUSER};

/// The collation provider. A provider whose own locale is `None` derives it from [`Initdb::locale`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum LocaleProvider {
    #[default]
    Libc,
    Icu(Option<String>),
    /// Available since PostgreSQL 17.
    Builtin(Option<String>),
}

impl LocaleProvider {
    fn options(&self) -> (&'static str, Option<(&'static str, &String)>) {
        match self {
            Self::Libc => ("libc", None),
            Self::Icu(locale) => ("icu", locale.as_ref().map(|locale| ("--icu-locale", locale))),
            Self::Builtin(locale) => ("builtin", locale.as_ref().map(|locale| ("--builtin-locale", locale))),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initdb {
    pub encoding: String,
    /// The locale of the C library, such as `C.UTF-8`.
    pub locale: String,
    pub provider: LocaleProvider,
    pub data_checksums: bool,
    /// The size of WAL segments in MiB; `None` for PostgreSQL's default of 16.
    pub wal_segment_mib: Option<u16>,
}

impl Default for Initdb {
    fn default() -> Self {
        Self {
            encoding: "UTF8".to_owned(),
            locale: "C.UTF-8".to_owned(),
            provider: LocaleProvider::Libc,
            data_checksums: true,
            wal_segment_mib: None,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InitdbError {
    #[error("there is a data directory already")]
    Exists,
    #[error("{0:?} is neither the name of an encoding nor of a locale")]
    Name(String),
    #[error("cannot make a new cluster")]
    Run(#[from] ProgramError),
    #[error("cannot put the new cluster in place")]
    Install(#[from] DurableError),
}

impl Initdb {
    /// Creates the data directory. The superuser has no password. Until the agent writes the configuration
    /// files, logins are possible only over the Unix socket.
    pub async fn run(
        &self,
        binaries: &Binaries,
        layout: &Layout,
        timeout: Duration,
    ) -> Result<(), InitdbError> {
        if crate::files::off_thread::exists(layout.data()).await {
            return Err(InitdbError::Exists);
        }
        let (_, provider_locale) = self.provider.options();
        for name in [&self.encoding, &self.locale].into_iter().chain(provider_locale.map(|(_, name)| name)) {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || b"_.@=;-".contains(&b);
            if name.is_empty() || !name.bytes().all(allowed) || name.starts_with('-') {
                return Err(InitdbError::Name(name.clone()));
            }
        }
        let fresh = layout.unfinished_data();
        crate::files::off_thread::remove_tree(fresh.clone()).await?;
        let program = PgProgram::new(binaries.program("initdb")).option("-D", &fresh).like_server();
        let program = self.arguments(binaries.major()).into_iter().fold(program, PgProgram::arg);
        program.run(timeout, |line| tracing::debug!(line, "initdb")).await?;
        let target = layout.data();
        durable::run_off_thread(&fresh.clone(), move || {
            settings::keep_initdb_choices(&fresh)?;
            durable::rename(&fresh, &target)
        })
        .await?;
        Ok(())
    }

    /// All arguments of `initdb` but the directory.
    pub(crate) fn arguments(&self, major: Major) -> Vec<String> {
        let (provider, provider_locale) = self.provider.options();
        let mut arguments = vec!["--username", SUPERUSER, "--auth-local=peer", "--auth-host=reject"];
        arguments.extend(["--encoding", self.encoding.as_str(), "--locale", self.locale.as_str()]);
        arguments.extend(["--locale-provider", provider, "--no-instructions"]);
        if let Some((option, locale)) = provider_locale {
            arguments.extend([option, locale.as_str()]);
        }
        if self.data_checksums {
            arguments.push("--data-checksums");
        } else if major >= Major(18) {
            arguments.push("--no-data-checksums");
        }
        if major >= Major(16) {
            // If the node has huge pages, PostgreSQL can map them even in a container that has requested
            // none. PostgreSQL would then be killed at its first write to such a page.
            arguments.extend(["--set", "huge_pages=off"]);
        }
        let segment_size = self.wal_segment_mib.map(|mib| format!("--wal-segsize={mib}"));
        arguments.into_iter().map(str::to_owned).chain(segment_size).collect()
    }
}
