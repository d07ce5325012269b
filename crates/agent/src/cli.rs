//! The subcommands of `matriarch-agent`.

pub mod archive_command;
mod diverged_wal;
pub mod install;
mod record_export;
pub mod restore_command;
pub mod run;
pub mod time_zones;

use anyhow::Context;
use clap::{Parser, Subcommand};
use kubernetes::client::Origin;

use crate::configuration::agent_config::{AgentConfig, Directories, SupervisorConfig};
use crate::supervisor::{self, next_container};

/// The agent in every PostgreSQL pod: takes part in the election and controls PostgreSQL.
#[derive(Debug, Parser)]
#[command(name = "matriarch-agent", version)]
pub struct AgentCli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub mode: AgentMode,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum AgentMode {
    /// Copies the agent into the pod (init container).
    Install(install::Install),
    /// Copies the image's time zones, and adds their old names (init container).
    #[command(name = api::names::TIME_ZONES_COMMAND)]
    TimeZones(time_zones::TimeZones),
    /// PID 1 of the database's container: runs the agent and PostgreSQL.
    Supervise(SupervisorConfig),
    /// Runs the agent itself. Only the supervisor starts this command.
    Run(Box<AgentConfig>),
    /// PID 1 of the container `next`: runs the programs of the new major version during an upgrade.
    #[command(name = api::names::NEXT_COMMAND)]
    Next(next_container::NextConfig),
    /// Runs one of these programs.
    #[command(name = next_container::KEEPER_COMMAND, hide = true)]
    NextProgram(next_container::KeeperConfig),
    /// PostgreSQL's `archive_command`.
    #[command(hide = true)]
    Archive(archive_command::ArchiveCommand),
    /// PostgreSQL's `restore_command`.
    #[command(hide = true)]
    Fetch(restore_command::RestoreCommand),
    /// Prints this member's copy of the record as a Lease manifest, which can replace a deleted Lease.
    Record(Box<AgentConfig>),
    /// Prints what the diverged WAL on the volume holds, as JSON.
    #[command(name = api::diverged_wal::SHOW_COMMAND)]
    DivergedWal(Box<AgentConfig>),
    /// Deletes a directory of diverged WAL for good.
    #[command(name = api::diverged_wal::DISCARD_COMMAND)]
    DiscardDivergedWal {
        /// The directory's `id`, as `diverged-wal` prints it.
        id: String,
        #[command(flatten)]
        places: Directories,
    },
}

impl AgentCli {
    pub fn run(self) -> anyhow::Result<()> {
        match self.mode {
            AgentMode::Install(install) => {
                telemetry::init()?;
                install::install(&install)
            }
            AgentMode::TimeZones(zones) => {
                telemetry::init()?;
                time_zones::complete(&zones)
            }
            // The supervisor must never block, so it does not use `telemetry`, whose log writes can block.
            AgentMode::Supervise(config) => supervisor::run(config).context("cannot supervise"),
            AgentMode::Run(config) => {
                telemetry::init()?;
                run::run(*config, Origin::InCluster)
            }
            AgentMode::Next(config) => {
                telemetry::init()?;
                next_container::serve_agent(&config)
            }
            AgentMode::NextProgram(config) => Ok(next_container::keep_program(&config)?),
            AgentMode::Archive(command) => archive_command::archive(&command),
            AgentMode::Fetch(command) => std::process::exit(restore_command::fetch(&command)),
            AgentMode::Record(config) => record_export::print_lease(&config),
            AgentMode::DivergedWal(config) => diverged_wal::print_contents(&config),
            AgentMode::DiscardDivergedWal { id, places } => diverged_wal::discard(&places.volume, &id),
        }
    }
}
