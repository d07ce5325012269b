//! The entry point of `matriarch-agent`; everything is in the library.

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    if let Some(code) = agent::supervisor::next_container::run_if_forwarder() {
        return code;
    }
    match agent::cli::AgentCli::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Write directly to standard error, because logging may not be set up.
            let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("error: {error:#}\n"));
            ExitCode::FAILURE
        }
    }
}
