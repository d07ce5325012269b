//! Reports every step whose effect outlives this process, for tests that simulate crashes.
//!
//! The agent can crash after any step, so `tests/agent` kills it after each one. To see the steps, the test
//! program registers a [`Watcher`] in its `main`. Production has no watcher, so a call of [`report`] costs
//! only one atomic load.

use std::sync::OnceLock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    /// A file or directory was changed durably.
    File,
    /// A program of PostgreSQL has started, printed a line or ended.
    Program,
    /// An SQL statement was run. Read-only statements are reported, too.
    Statement,
    /// A process of the server got a signal.
    Signal,
    /// The supervisor got a request.
    Supervisor,
    /// The API server got a write.
    Api,
}

/// A callback that runs on the thread that took the step, before that thread continues.
pub type Watcher = fn(StepKind, &str);

static WATCHER: OnceLock<Watcher> = OnceLock::new();

/// Registers the watcher for the rest of the process's life. Later calls have no effect.
pub fn set_watcher(watcher: Watcher) {
    let _ = WATCHER.set(watcher);
}

/// Reports a step that was just taken. Calls `what` only if there is a watcher.
pub fn report(kind: StepKind, what: impl FnOnce() -> String) {
    if let Some(watcher) = WATCHER.get() {
        watcher(kind, &what());
    }
}
