//! The program `matriarch-operator`: parses the command line, starts the operator and reports how it ended.
//!
//! This code is in the library so that the real binary and the one in `tests/operator` can share it without
//! compiling the operator twice.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser as _;

use crate::{
    config::{OperatorCli, OperatorCommand},
    process::run_operator,
};

pub fn main() -> ExitCode {
    let OperatorCli { command } = OperatorCli::parse();
    if telemetry::init().is_err() {
        eprintln!("a log subscriber is already installed");
    }
    let ended =
        tokio::runtime::Runtime::new().context("start the runtime").and_then(|runtime| match command {
            OperatorCommand::Run(args) => runtime.block_on(run_operator(args)),
        });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = telemetry::report(error.as_ref()), "the operator ended with an error");
            ExitCode::FAILURE
        }
    }
}
