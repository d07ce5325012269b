//! Structured logs on standard error.
//!
//! The filter comes from `MATRIARCH_LOG`, then `RUST_LOG` (syntax of [`tracing_subscriber::EnvFilter`]), then the
//! caller's default. If it cannot be parsed, the process prints that and uses the default, because a typo in an
//! environment variable must not stop a database.

use std::io::IsTerminal;
use tracing_subscriber::{EnvFilter, util::SubscriberInitExt};

/// The environment variables with the filter. The first one that is set applies.
pub const FILTER_VARIABLES: [&str; 2] = ["MATRIARCH_LOG", "RUST_LOG"];

/// The filter if no variable is set. It limits libraries to warnings and errors.
pub const DEFAULT_FILTER: &str = "info,kube=warn,hyper=warn,rustls=warn,tower=warn";

/// A subscriber was already installed in this process.
#[derive(Debug)]
pub struct AlreadyInstalled;

impl std::fmt::Display for AlreadyInstalled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a log subscriber is already installed")
    }
}

impl std::error::Error for AlreadyInstalled {}

/// Installs the process's log subscriber. Call it once, first thing in `main`.
pub fn init() -> Result<(), AlreadyInstalled> {
    init_with(DEFAULT_FILTER, !std::io::stderr().is_terminal())
}

/// Like [`init`], but with the caller's default filter and format.
pub fn init_with(default_filter: &str, json: bool) -> Result<(), AlreadyInstalled> {
    let builder =
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter(default_filter));
    let installed = if json {
        builder.json().flatten_event(true).with_current_span(true).with_span_list(false).finish().try_init()
    } else {
        builder.compact().finish().try_init()
    };
    installed.map_err(|_| AlreadyInstalled)
}

fn filter(default_filter: &str) -> EnvFilter {
    for variable in FILTER_VARIABLES {
        let Ok(text) = std::env::var(variable) else { continue };
        if text.trim().is_empty() {
            continue;
        }
        match EnvFilter::try_new(&text) {
            Ok(filter) => return filter,
            Err(error) => {
                let error = crate::report(&error);
                eprintln!("{variable}={text:?} is not a log filter ({error}); using {default_filter:?}");
            }
        }
    }
    EnvFilter::new(default_filter)
}
