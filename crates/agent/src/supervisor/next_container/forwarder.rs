//! Stands in for the programs of the old major version, which the image of `next` lacks.
//!
//! `pg_upgrade` gets a directory of symbolic links to this binary. Called by such a name, it passes its arguments
//! to the agent and prints the answer.

use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::messages::{ForwardedCall, ForwardedOutput, receive_blocking, send_blocking};

pub(super) const FORWARDED_PROGRAMS: [&str; 4] = ["postgres", "pg_ctl", "pg_controldata", "pg_resetwal"];
/// The environment variable with the socket on which the agent listens.
pub(super) const SOCKET_VARIABLE: &str = "MATRIARCH_OLD_PROGRAMS";

pub(super) fn install(directory: &Path) -> io::Result<()> {
    std::fs::create_dir(directory)?;
    let binary = std::env::current_exe()?;
    FORWARDED_PROGRAMS.iter().try_for_each(|name| std::os::unix::fs::symlink(&binary, directory.join(name)))
}

/// Returns `None` unless this process was started by the name of an old program.
pub fn run_if_forwarder() -> Option<ExitCode> {
    let path = PathBuf::from(std::env::args_os().next()?);
    let program = FORWARDED_PROGRAMS.into_iter().find(|name| path.ends_with(name))?;
    let call = ForwardedCall { program: program.to_owned(), args: std::env::args().skip(1).collect() };
    if let Err(error) = forward(&call) {
        let _ = writeln!(io::stderr(), "{program} of the old version: {error}");
        return Some(ExitCode::FAILURE);
    }
    Some(ExitCode::SUCCESS)
}

fn forward(call: &ForwardedCall) -> io::Result<()> {
    let socket = std::env::var_os(SOCKET_VARIABLE)
        .ok_or_else(|| io::Error::other("only a program that the agent has started can call it"))?;
    let agent = UnixStream::connect(socket)?;
    send_blocking(&agent, call)?;
    let output: ForwardedOutput = receive_blocking(&agent)?;
    io::stdout().write_all(output.map_err(io::Error::other)?.as_bytes())
}
