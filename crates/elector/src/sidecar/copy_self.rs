//! Copies this program, so that an init container can put it into the container of an application.

use std::{ffi::OsString, fs, process::ExitCode};

/// The name of the subcommand. Usage: `__copy TARGET`.
pub(super) const COPY: &str = "__copy";

/// Returns `None` if `arguments` names no target.
pub(super) fn copy_self(arguments: &[OsString]) -> Option<ExitCode> {
    let target = arguments.first()?;
    Some(match fs::copy("/proc/self/exe", target) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot copy this program to {}: {error}", target.display());
            ExitCode::FAILURE
        }
    })
}
