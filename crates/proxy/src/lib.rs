//! The program `matriarch-proxy`: the sockets, TLS, logins and subscriptions around [`session::Session`].
//!
//! One thread serves everything, so tasks share `Proxy` without locks. A connection goes through `client`
//! (negotiation and login), then `server` (the proxy's own login), and stays in `relay`. `agents` knows which
//! server each session must follow.

use std::ffi::OsString;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser as _;
use tokio::runtime::{Builder, LocalOptions};

mod access;
mod agents;
mod buffers;
mod cancel;
mod certificates;
mod client;
mod disposable_tables;
mod drain;
#[cfg(test)]
mod fixtures;
mod flags;
mod http;
mod limits;
mod metrics;
mod places;
mod pools;
mod process;
mod reasons;
mod relay;
mod server;
mod sessions;
mod sidecar;
mod stream;

pub use flags::Flags;

/// Runs the proxy until it has terminated. The first of `arguments` is the program's name.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let flags = Flags::parse_from(arguments);
    if telemetry::init().is_err() {
        eprintln!("a log subscriber is already installed");
    }
    // Unlike a `LocalSet`, this runtime wakes a task without a system call.
    let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let ended = runtime.context("start the runtime").and_then(|runtime| {
        let ended = runtime.block_on(process::run(flags));
        // Do not wait for a name lookup that hangs.
        runtime.shutdown_background();
        ended
    });
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = telemetry::report(error.as_ref()), "the proxy ended with an error");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    /// The image build searches the programs only for the first of the two.
    #[test]
    fn switchable_rules_have_one_mark() {
        assert_eq!(ha::rules::MARK, session::rules::MARK);
    }
}
