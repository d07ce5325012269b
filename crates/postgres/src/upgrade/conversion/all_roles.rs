//! Carries over the settings of `ALTER ROLE ALL SET`, which `pg_dumpall`, and thus `pg_upgrade`, leaves out.

use std::fmt::Write as _;
use std::fs;

use crate::catalog::databases::literals;
use crate::files::durable::{self, DurableError};
use crate::server::quoting::quote_parameter;
use crate::server::session::{SqlError, column};
use crate::settings::SUPERUSER;
use crate::upgrade::directories::exclusively;
use crate::upgrade::new_directory::TIMEOUT;
use crate::upgrade::programs::private_socket;
use crate::upgrade::trial::wait_for_start;
use crate::upgrade::{Converter, NewPrograms, UpgradeError, excerpts};
use crate::{Layout, Session};

/// In the work directory. It is empty if there are no such settings, and can contain applications' keys.
const SCRIPT: &str = "all_roles.sql";

/// Reads the settings from the old server, whose socket `server` has.
pub(in crate::upgrade) async fn save_settings(server: &Layout) -> Result<(), UpgradeError> {
    const WHAT: &str = "read the settings of all roles";
    const QUERY: &str = "
        SELECT split_part(setting, '=', 1), substr(setting, strpos(setting, '=') + 1)
        FROM pg_db_role_setting, unnest(setconfig) AS setting WHERE setrole = 0 AND setdatabase = 0";
    let mut script = String::new();
    for row in Session::open(server, TIMEOUT).await?.rows(WHAT, QUERY, &[]).await? {
        let (name, value): (String, String) = (column(WHAT, &row, 0)?, column(WHAT, &row, 1)?);
        let (Ok(parameter), Ok(value)) = (quote_parameter(&name), literals(&name, &value)) else {
            return Err(SqlError::Answer { what: WHAT, value: name }.into());
        };
        let _ = writeln!(script, "ALTER ROLE ALL SET {parameter} = {value};");
    }
    exclusively(server, move |layout| {
        // A crash ends the attempt, so the script needs no flush.
        durable::replace_if_changed(&layout.upgrade_work().join(SCRIPT), script.as_bytes(), 0o600)?;
        Ok(())
    })
    .await
}

impl<P: NewPrograms> Converter<'_, P> {
    /// Needs the private server of the new version.
    pub(in crate::upgrade) async fn restore_settings(&self) -> Result<(), UpgradeError> {
        let restore = self
            .program("psql")
            .connected_to(&private_socket(self.layout))
            .option("--dbname", format!("dbname={SUPERUSER} client_encoding=UTF8"))
            .flags("--no-psqlrc --set=ON_ERROR_STOP=on --set=VERBOSITY=terse")
            .option("--file", SCRIPT);
        self.run_program(restore).await
    }

    /// Starts the converted server once more if there are settings, so that standbys and the first client get them.
    pub(super) async fn add_settings_to_converted(&self) -> Result<(), UpgradeError> {
        let size = |layout: &Layout| {
            let path = layout.upgrade_work().join(SCRIPT);
            Ok(fs::metadata(&path).map_err(DurableError::at("read", &path))?.len())
        };
        if exclusively(self.layout, size).await? == 0 {
            return Ok(());
        }
        let postgres = self.private_server();
        let log = postgres.output.clone();
        let server = async {
            if Box::pin(self.new.run(postgres)).await.map_err(UpgradeError::Programs)? {
                return Ok(());
            }
            Err(UpgradeError::Failed { program: "postgres".to_owned(), excerpt: excerpts::of_server(&log) })
        };
        let restore = async {
            wait_for_start(&private_socket(self.layout)).await?;
            self.restore_settings().await?;
            let stop = self.program("pg_ctl").path("-D", &self.layout.upgrade_data());
            self.run_program(stop.flags("-W -m fast stop")).await
        };
        tokio::try_join!(Box::pin(server), Box::pin(restore)).map(drop)
    }
}
