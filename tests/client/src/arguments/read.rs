//! Reading only.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use tokio::sync::watch;

use super::connect::Connect;
use super::duration;
use super::run_options::{RunOptions, or_die};
use crate::attempt::{Mode, Workload};
use crate::control::Control;
use crate::reader::Reader;

/// Reads only.
#[derive(Args)]
pub(crate) struct Read {
    #[command(flatten)]
    connect: Connect,
    #[command(flatten)]
    options: RunOptions,
    /// The pace.
    #[arg(long, default_value = "100ms", value_parser = duration)]
    every: Duration,
}

impl Read {
    /// Reads until it is told to stop.
    pub(super) async fn run(self) -> anyhow::Result<ExitCode> {
        let connector = Arc::new(self.connect.connector()?);
        let listener = self.options.listener()?;
        let (stop, stopped) = watch::channel(false);
        let journal =
            self.options.journal("read", Mode::Read, &connector.target.host, "", (Workload::Rows, 0))?;
        let reader = Reader { connector: connector.clone(), journal: journal.clone(), every: self.every };
        tokio::spawn(or_die(reader.run(stopped)));
        self.options
            .serve(Control { journals: vec![journal], observers: vec![], connector, stop }, listener)
            .await
    }
}
