//! Delays every IPv4 packet that a pod sends, as `netem` would, which some kernels lack.
//!
//! The packets take a detour through a TUN device and this program, and are then forwarded. So TCP's handshake
//! and slow start take as long as on a real line.

use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Runs within the pod's network namespace, until the pod has lost its interface.
pub(crate) fn run(delay: Duration) -> Result<()> {
    let is_connected =
        || std::fs::read_to_string("/proc/self/net/dev").is_ok_and(|all| all.contains("eth0:"));
    let device = Arc::new(tappers::Tun::new().context("creating a TUN device")?);
    let name = device.name()?.name().to_string_lossy().into_owned();
    for (setting, value) in [
        ("ip_forward".to_owned(), "1"),
        ("conf/all/rp_filter".to_owned(), "0"),
        (format!("conf/{name}/rp_filter"), "0"),
        (format!("conf/{name}/accept_local"), "1"),
    ] {
        std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value).context(setting)?;
    }
    for line in [
        format!("link set {name} up txqueuelen 10000"),
        format!("route add default dev {name} table 100"),
        "rule add iif lo table 100".to_owned(),
    ] {
        ensure!(Command::new("ip").args(line.split(' ')).status()?.success(), "ip {line}");
    }
    let (queue, queued) = mpsc::channel();
    let reader = Arc::clone(&device);
    thread::spawn(move || {
        let mut packet = [0; 2048];
        while let Ok(length) = reader.recv(&mut packet)
            && queue.send((Instant::now() + delay, packet[..length].to_vec())).is_ok()
        {}
    });
    loop {
        match queued.recv_timeout(Duration::from_secs(1)) {
            Ok((due, packet)) => {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                device.send(&packet).context("passing a packet on")?;
            }
            Err(mpsc::RecvTimeoutError::Timeout) if is_connected() => {}
            Err(_) => return Ok(()),
        }
    }
}
