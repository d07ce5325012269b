//! Delays every IPv4 packet that a pod sends.

use std::time::Duration;

use anyhow::Result;
use throttle::delay_line::{DelayLine, Packets};

/// Runs within the pod's network namespace, until the pod has lost its interface.
pub(crate) fn run(delay: Duration) -> Result<()> {
    let is_connected =
        || std::fs::read_to_string("/proc/self/net/dev").is_ok_and(|all| all.contains("eth0:"));
    DelayLine::open(Packets::Outgoing)?.run(delay, is_connected)
}
