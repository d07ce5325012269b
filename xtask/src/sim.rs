//! Runs the protocol simulator: `cargo xtask sim --seeds 2000`, or `--seed N` to replay one run.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::{command, workspace};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Passed on to the simulator; `-- --help` lists them. If the first is `--exhaustive`, `--elector` or
    /// `--proxy`, it selects the model checker, the elector's simulator or the proxy's instead.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn build_all(profile: &str) -> Result<()> {
    let programs = ["sim", "model", "elector-sim", "proxy-sim"].map(|name| format!("--bin=matriarch-{name}"));
    let arguments: Vec<&str> =
        ["build", "--profile", profile].into_iter().chain(programs.iter().map(String::as_str)).collect();
    workspace::build(&arguments, "build the simulators").map(drop)
}

/// Replaces this process with a release build of the simulator, which long runs need.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let arguments: Vec<&str> = arguments.arguments.iter().map(String::as_str).collect();
    command::replace(&mut simulator("release", &arguments)?)
}

/// `arguments` are those of `cargo xtask sim`.
pub(crate) fn simulator(profile: &str, arguments: &[&str]) -> Result<Command> {
    let (name, rest) = match arguments {
        ["--exhaustive", rest @ ..] => ("matriarch-model", rest),
        ["--elector", rest @ ..] => ("matriarch-elector-sim", rest),
        ["--proxy", rest @ ..] => ("matriarch-proxy-sim", rest),
        _ => ("matriarch-sim", arguments),
    };
    let mut program = workspace::program(name, profile)?;
    program.args(rest);
    Ok(program)
}
