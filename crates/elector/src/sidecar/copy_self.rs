//! Copies this program, so that an init container can put it into the container of an application.

use std::{ffi::OsString, fs, process::ExitCode};

/// The first argument that makes this program copy itself: `__copy TARGET`.
pub(super) const COPY: &str = "__copy";

/// Copies this program to the path in the first of `arguments`. Returns `None` if `arguments` is empty.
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
