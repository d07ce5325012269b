//! Runs the programs of the new version, which are in another container.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Converter, UpgradeError, excerpts};
use crate::command::container::ContainerLimits;
use crate::command::environment::server_environment;
use crate::command::stall::{Sample, run_unless_stalled};
use crate::files::volume::bytes_below;
use crate::settings::SUPERUSER;
use crate::settings::own_sessions::SessionSettings;
use crate::{Binaries, Layout, Major};

/// How long a program may stay silent. One query of `pg_dump` can take minutes in a huge catalog.
const PATIENCE: Duration = Duration::from_secs(300);
/// Only names a socket, but `pg_upgrade --check` wants it to differ from the port of the running server.
const PRIVATE_PORT: u16 = 50432;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invocation {
    /// A name in the directory of the new programs.
    pub program: String,
    pub args: Vec<String>,
    /// Variables in addition to those of a server.
    pub environment: Vec<(String, String)>,
    pub directory: PathBuf,
    /// The file for standard output and error. It can contain passwords.
    pub output: PathBuf,
    /// If false, the forwarded `pg_ctl` must refuse to start or stop a server.
    pub may_start_old_server: bool,
}

impl Invocation {
    pub fn command(&self, new: &Binaries) -> io::Result<Command> {
        let program = new.program(&self.program);
        let output = File::create(&self.output)?;
        let mut command = Command::new(&program);
        command.args(&self.args).current_dir(&self.directory);
        command.env_clear().envs(server_environment(std::env::vars_os(), &program));
        command.envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        Ok(command)
    }

    /// Adds arguments that are separated by spaces.
    pub(super) fn flags(mut self, flags: &str) -> Self {
        self.args.extend(flags.split_whitespace().map(str::to_owned));
        self
    }

    pub(super) fn option(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.args.extend([name.to_owned(), value.to_string()]);
        self
    }

    pub(super) fn path(self, name: &str, path: &Path) -> Self {
        self.option(name, path.display())
    }

    pub(super) fn connected_to(self, server: &Layout) -> Self {
        self.path("--host", server.socket_directory())
            .option("--port", server.port())
            .option("--username", SUPERUSER)
            .flags("--no-password")
    }

    /// A bare name with `=` in it would be taken for a connection string.
    pub(super) fn database(self, name: &str) -> Self {
        self.option("--dbname", format!("dbname='{}'", name.replace('\\', "\\\\").replace('\'', "\\'")))
    }
}

pub trait NewPrograms: Sync {
    fn major(&self) -> Major;

    /// Those of the container in which the programs run.
    fn limits(&self) -> ContainerLimits;

    /// The directory in which `pg_upgrade` finds the programs of the old version.
    fn forwarders(&self) -> PathBuf;

    /// Returns whether the program has succeeded, however long it takes. Several can run at once.
    fn run(&self, invocation: Invocation) -> impl Future<Output = io::Result<bool>> + Send;

    /// Kills all programs and the servers that they have started, and waits until they are gone.
    fn end_all(&self) -> impl Future<Output = io::Result<()>> + Send;
}

/// The socket of the servers that no client and no peer may reach.
pub(super) fn private_socket(layout: &Layout) -> Layout {
    layout.clone().with_socket(layout.socket_directory().join("upgrade"), PRIVATE_PORT)
}

/// Where `pg_upgrade` leaves its logs, dumps and lists.
pub(super) fn reports_directory(layout: &Layout) -> PathBuf {
    layout.upgrade_data().join("pg_upgrade_output.d")
}

/// What a private server overrides of the rendered settings. A background worker or a login trigger could write
/// into files that both directories share.
pub(super) fn private_options(major: Major) -> String {
    let since_17 =
        if major >= Major(17) { " -c event_triggers=off -c synchronized_standby_slots=" } else { "" };
    format!(
        "-c synchronous_standby_names= -c archive_command= -c shared_buffers=32MB -c huge_pages=off \
         -c max_worker_processes=0{since_17}"
    )
}

impl<P: NewPrograms> Converter<'_, P> {
    pub(super) fn program(&self, name: &str) -> Invocation {
        let settings = SessionSettings::of_superuser(Some(self.old.major()))
            // The dumps contain passwords.
            .with("track_activities", "off")
            // A security label can be restored only while its provider is loaded.
            .without("session_preload_libraries")
            // The new server runs with `off`, which is faster.
            .without("synchronous_commit");
        Invocation {
            program: name.to_owned(),
            args: Vec::new(),
            environment: vec![("PGOPTIONS".to_owned(), settings.options())],
            directory: self.layout.upgrade_work(),
            output: self.layout.upgrade_work().join(format!("{name}.log")),
            may_start_old_server: false,
        }
    }

    /// `old_server` has the socket of the old server.
    pub(super) fn pg_upgrade(&self, old_server: &Layout) -> Invocation {
        self.program("pg_upgrade")
            .flags("--link --no-sync --retain")
            .option("--username", SUPERUSER)
            .path("--socketdir", private_socket(self.layout).socket_directory())
            .path("--old-bindir", &self.new.forwarders())
            .path("--old-datadir", &self.layout.data())
            .option("--old-port", old_server.port())
            .option("--old-options", private_options(self.old.major()))
            .path("--new-datadir", &self.layout.upgrade_data())
            .option("--new-port", PRIVATE_PORT)
            .option("--new-options", private_options(self.new.major()))
    }

    /// A server of the new version on the private socket, much as `pg_upgrade` starts it.
    pub(super) fn private_server(&self) -> Invocation {
        let private = private_socket(self.layout);
        self.program("postgres")
            .path("-D", &self.layout.upgrade_data())
            .path("-k", private.socket_directory())
            .option("-p", private.port())
            .flags("-b -c listen_addresses= -c fsync=off -c full_page_writes=off -c synchronous_commit=off")
            .flags(&private_options(self.new.major()))
    }

    /// Runs a program for as long as its logs grow.
    pub(super) async fn run_program(&self, invocation: Invocation) -> Result<(), UpgradeError> {
        let (program, output) = (invocation.program.clone(), invocation.output.clone());
        let reports = reports_directory(self.layout);
        let logged = || {
            let printed = fs::metadata(&output).map_or(0, |file| file.len());
            Sample { position: Some(printed + bytes_below(&reports).unwrap_or(0)), patience: PATIENCE }
        };
        let succeeded = run_unless_stalled(Box::pin(self.new.run(invocation)), logged)
            .await
            .map_err(|stalled| UpgradeError::Stalled(program.clone(), stalled))?
            .map_err(UpgradeError::Programs)?;
        if succeeded {
            return Ok(());
        }
        let excerpt = match program.as_str() {
            "pg_upgrade" => excerpts::of_pg_upgrade(&output, &reports),
            _ => excerpts::of_tool(&output),
        };
        Err(UpgradeError::Failed { program, excerpt })
    }

    pub(super) async fn end_programs(&self) -> Result<(), UpgradeError> {
        Box::pin(self.new.end_all()).await.map_err(UpgradeError::Programs)
    }
}
