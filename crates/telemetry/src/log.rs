//! Structured logs on standard error.
//!
//! The log filter comes from `MATRIARCH_LOG`, or else from `RUST_LOG`, or else is the default. Filters use
//! the syntax of [`tracing_subscriber::EnvFilter`]. An invalid filter is skipped with a warning, because a
//! typo in an environment variable must not stop a database. No filter can enable the lines of libraries that
//! may hold secrets.

use std::io::IsTerminal;
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

const FILTER_VARIABLES: [&str; 2] = ["MATRIARCH_LOG", "RUST_LOG"];

const DEFAULT_FILTER: &str = "info,kube=warn,hyper=warn,rustls=warn,tower=warn";

const OWN_CRATES: [&str; 13] = [
    "agent",
    "api",
    "backup",
    "elector",
    "import",
    "kubernetes",
    "listener",
    "operator",
    "pki",
    "postgres",
    "proxy",
    "telemetry",
    "wire",
];

/// This module of kube warns with the whole body of an answer that it cannot parse.
const LOGS_ANSWERS: &str = "kube_client::client";

/// Installs the process's log subscriber. Call it once, first thing in `main`.
pub fn init() -> Result<(), TryInitError> {
    let builder = tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter());
    if std::io::stderr().is_terminal() {
        builder.compact().finish().with(filter_fn(is_free_of_secrets)).try_init()
    } else {
        builder
            .json()
            .flatten_event(true)
            .with_current_span(true)
            .with_span_list(false)
            .finish()
            .with(filter_fn(is_free_of_secrets))
            .try_init()
    }
}

/// At `debug` and `trace`, libraries log what they send and receive, such as a statement that sets a password.
fn is_free_of_secrets(line: &Metadata<'_>) -> bool {
    let target = line.target();
    let is_own = || target.split("::").next().is_some_and(|name| OWN_CRATES.contains(&name));
    target != LOGS_ANSWERS && (*line.level() <= Level::INFO || is_own())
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
