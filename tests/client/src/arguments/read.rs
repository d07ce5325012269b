//! The subcommand `read`. It writes nothing to the database, and only logs which server answers each query.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::sync::watch;

use super::connect::ConnectOptions;
use super::duration;
use super::run_options::{RunOptions, exit_on_error};
use crate::attempt::{ConnectionMode, Workload};
use crate::control::Control;
use crate::reader::PeriodicReader;

/// Queries the database periodically, and logs which server answers.
#[derive(Args)]
pub(crate) struct ReadArguments {
    #[command(flatten)]
    connect: ConnectOptions,
    #[command(flatten)]
    options: RunOptions,
    /// The interval between queries.
    #[arg(long, default_value = "100ms", value_parser = duration)]
    every: Duration,
}

impl ReadArguments {
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        let connector = Arc::new(self.connect.connector()?);
        let listener = self.options.listener()?;
        let (stop, stopped) = watch::channel(false);
        let host = &connector.target.host;
        let journal = self.options.journal("read", ConnectionMode::Read, host, "", (Workload::Rows, 0))?;
        let reader =
            PeriodicReader { connector: connector.clone(), journal: journal.clone(), every: self.every };
        tokio::spawn(exit_on_error(reader.run(stopped)));
        let control = Control { journals: vec![journal], observers: vec![], connector, stop };
        self.options.serve(control, listener).await
    }
}
