//! The entry point of `matriarch-operator`.

use std::process::ExitCode;

fn main() -> ExitCode {
    operator::program::main()
}
