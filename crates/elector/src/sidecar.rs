//! The sidecar: leader election for applications that ask over HTTP who leads, or run only on the leader.
//!
//! [`options`] defines the command line and [`http`] the HTTP interface. [`pod_label`], [`service_pointer`],
//! [`hooks`] and [`guarded_command`] act on behalf of the application while the pod leads. Each of them holds
//! a [`crate::Lead`] until it has finished, which delays the release of the Lease.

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
    // One thread is enough, because the sidecar mostly waits, and it saves memory.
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

/// Runs the internal mode that the first argument names. Returns `None` if it names none.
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
