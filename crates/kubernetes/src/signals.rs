//! Waits for the signal with which the kubelet, or a user at a terminal, stops a program.

use tokio::signal::unix::{SignalKind, signal};

/// Returns the signal's name.
pub fn wait_for_stop() -> impl Future<Output = &'static str> {
    // Register the handlers now, not when the future is first polled, so that an early signal is not lost.
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        let (Ok(mut terminate), Ok(mut interrupt)) = signals else { return std::future::pending().await };
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    }
}
