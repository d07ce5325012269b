//! The entry point of `matriarch-model`.

mod cli;

use std::process::ExitCode;

use anyhow::Result;

fn main() -> Result<ExitCode> {
    cli::main()
}
