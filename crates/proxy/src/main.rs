//! The entry point of `matriarch-proxy`.

use std::process::ExitCode;

fn main() -> ExitCode {
    proxy::main(std::env::args_os())
}
