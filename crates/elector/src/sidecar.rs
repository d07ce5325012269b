//! The leader election sidecar. It tells an application over HTTP who leads, or runs the application only
//! while the pod leads.
//!
//! [`options`] defines the command line and [`http`] the HTTP interface. [`pod_label`], [`service_pointer`],
//! [`hooks`] and [`guarded_command`] act on behalf of the application while the pod leads. Each of these four
//! holds a [`crate::Lead`] while it works, so that the Lease is not released in the meantime.

pub mod api_clients;
mod copy_self;
pub mod election_status;
pub mod guarded_command;
pub mod hooks;
pub mod http;
pub mod metrics;
pub mod options;
pub mod pod_label;
pub mod run;
pub mod service_pointer;
pub mod watchdog;

use std::process::ExitCode;

/// Runs the program until it ends.
pub fn main() -> ExitCode {
    if let Some(code) = run_other_mode() {
        return code;
    }
    let options = options::Options::read();
    if telemetry::init().is_err() {
        eprintln!("a log subscriber is already installed");
    }
    // The sidecar mostly waits, so one thread is enough. A single thread also saves memory.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run::run_sidecar(options)) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {}", telemetry::report(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

/// Runs the internal helper mode that the first argument selects. Returns `None` if it selects none.
fn run_other_mode() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let mode = arguments.next()?;
    let rest: Vec<_> = arguments.collect();
    match mode.to_str()? {
        watchdog::WATCHDOG => watchdog::run_watchdog(&rest),
        watchdog::EXEC => watchdog::execute_command(&rest),
        copy_self::COPY => copy_self::copy_self(&rest),
        _ => None,
    }
}
