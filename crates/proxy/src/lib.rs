//! The program `matriarch-proxy`: the sockets, TLS, logins and subscriptions around [`session`].

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser as _;

mod flags;

pub use flags::Flags;

/// Runs the proxy until it has terminated. The first of `arguments` is the program's name.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let flags = Flags::parse_from(arguments);
    eprintln!("this build of the proxy cannot serve cluster {} yet", flags.cluster_uid);
    ExitCode::FAILURE
}
