//! Structured logs on standard error.
//!
//! The filter comes from `MATRIARCH_LOG`, then `RUST_LOG` (syntax of [`tracing_subscriber::EnvFilter`]), then
//! the default. If a filter cannot be parsed, the process prints a warning and tries the next one, because a
//! typo in an environment variable must not stop a database.

use std::io::IsTerminal;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

/// The environment variables with the filter. The first valid one applies.
const FILTER_VARIABLES: [&str; 2] = ["MATRIARCH_LOG", "RUST_LOG"];

/// The filter if no variable is set. It limits libraries to warnings and errors.
const DEFAULT_FILTER: &str = "info,kube=warn,hyper=warn,rustls=warn,tower=warn";

/// Installs the process's log subscriber. Call it once, first thing in `main`.
pub fn init() -> Result<(), TryInitError> {
    let builder = tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter());
    if std::io::stderr().is_terminal() {
        builder.compact().finish().try_init()
    } else {
        builder.json().flatten_event(true).with_current_span(true).with_span_list(false).finish().try_init()
    }
}

fn filter() -> EnvFilter {
    for variable in FILTER_VARIABLES {
        let Ok(text) = std::env::var(variable) else { continue };
        if text.trim().is_empty() {
            continue;
        }
        match EnvFilter::try_new(&text) {
            Ok(filter) => return filter,
            Err(error) => {
                let error = crate::report(&error);
                eprintln!("{variable}={text:?} is not a log filter ({error}), so it is ignored");
            }
        }
    }
    EnvFilter::new(DEFAULT_FILTER)
}
