//! Creates and configures the empty data directory of the new version.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use ha::Names;

use super::directories::exclusively;
use super::programs::private_socket;
use super::{Converter, NewPrograms, UpgradeError};
use crate::Session;
use crate::command::controldata::{self, ControlData};
use crate::command::initdb::{Initdb, LocaleProvider};
use crate::files::durable::{self, DurableError};
use crate::files::layout::private_directory;
use crate::server::session::{SqlError, column};
use crate::settings::{self, GateState, Protocol, ServerSettingsError};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

impl<P: NewPrograms> Converter<'_, P> {
    /// Runs `initdb` as the data needs it. The spec may say otherwise, for example after a restore.
    pub(super) async fn create_directory(&self, old: &ControlData) -> Result<(), UpgradeError> {
        const WHAT: &str = "read the encoding and locale";
        // `to_jsonb` reads the column that PostgreSQL 17 has renamed.
        const QUERY: &str = "
            SELECT pg_encoding_to_char(encoding)::text, datcollate, datctype, datlocprovider::text,
                coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale')
            FROM pg_database d WHERE datname = 'template0'";
        let row = Session::open(self.layout, TIMEOUT).await?.row(WHAT, QUERY, &[]).await?;
        let provider = match column::<String>(WHAT, &row, 3)?.as_str() {
            "c" => LocaleProvider::Libc,
            "i" => LocaleProvider::Icu(column(WHAT, &row, 4)?),
            "b" => LocaleProvider::Builtin(column(WHAT, &row, 4)?),
            other => return Err(SqlError::Answer { what: WHAT, value: other.to_owned() }.into()),
        };
        let like_data = Initdb {
            encoding: column(WHAT, &row, 0)?,
            locale: column(WHAT, &row, 1)?,
            provider,
            data_checksums: old.checksums,
            wal_segment_mib: u16::try_from(old.segment.bytes() >> 20).ok(),
        };
        let mut initdb = self
            .program("initdb")
            .path("-D", &self.layout.upgrade_data())
            .option("--lc-ctype", column::<String>(WHAT, &row, 2)?)
            .flags("--no-sync");
        initdb.args.extend(like_data.arguments(self.new.major()));
        self.run_program(initdb).await
    }

    /// Renders the settings for the new version, and clears the private socket's directory: its lock file may
    /// name a process of the other container.
    pub(super) async fn configure_directory(&self) -> Result<(), UpgradeError> {
        let files = self.render_settings()?;
        exclusively(self.layout, move |layout| {
            for (name, content) in files {
                durable::replace_if_changed(&layout.upgrade_data().join(name), content.as_bytes(), 0o600)?;
            }
            let private = private_socket(layout);
            durable::remove_tree(private.socket_directory())?;
            Ok(private_directory(private.socket_directory())?)
        })
        .await
    }

    fn render_settings(&self) -> Result<[(&'static str, String); 4], ServerSettingsError> {
        let protocol = Protocol {
            major: self.new.major(),
            names: Names::Placeholder,
            upstream: None,
            slot_failover: None,
            floors: BTreeMap::new(),
            ..self.settings.protocol.clone()
        };
        let mut automatic = protocol.render()?;
        for (parameter, file) in [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")] {
            settings::line(
                &mut automatic,
                parameter,
                &self.layout.upgrade_data().join(file).to_string_lossy(),
            )?;
        }
        // Only an open gate has the user's lines, which the new version must accept.
        let hba = self.settings.hba.with_gate(GateState::Open);
        Ok([
            ("postgresql.conf", self.settings.user.render(protocol.major)?),
            ("postgresql.auto.conf", automatic),
            ("pg_ident.conf", hba.render_ident()),
            ("pg_hba.conf", hba.render()),
        ])
    }

    pub(super) async fn read_old_control(&self) -> Result<ControlData, UpgradeError> {
        Ok(controldata::read(self.old, &self.layout.data(), TIMEOUT).await?)
    }

    pub(super) async fn read_new_control(&self) -> Result<ControlData, UpgradeError> {
        let program = self.program("pg_controldata").path("-D", &self.layout.upgrade_data());
        let output = program.output.clone();
        self.run_program(program).await?;
        let printed = fs::read(&output).map_err(DurableError::at("read", &output))?;
        Ok(controldata::parse(&String::from_utf8_lossy(&printed))?)
    }
}
