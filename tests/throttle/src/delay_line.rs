//! Delays IPv4 packets that the programs of a network namespace send, as `netem` would, which some kernels lack.
//!
//! The packets take a detour through a TUN device and this program, and are then forwarded. So TCP's handshake
//! and slow start take as long as on a real line.

use std::process::Command;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// Which packets are delayed.
#[derive(Debug, Clone, Copy)]
pub enum Packets<'a> {
    /// All that leave the namespace.
    Outgoing,
    /// Those for this TCP port in a network of loopback addresses, such as `127.1.2.0/28`.
    ToLoopback { network: &'a str, port: u16 },
}

pub struct DelayLine(tappers::Tun);

impl DelayLine {
    /// Changes the routes of this process's network namespace. The packets wait until [`Self::run`] is called.
    pub fn open(packets: Packets<'_>) -> Result<Self> {
        let device = tappers::Tun::new().context("creating a TUN device")?;
        let name = device.name()?.name().to_string_lossy().into_owned();
        for (setting, value) in [
            ("ip_forward".to_owned(), "1"),
            ("conf/all/rp_filter".to_owned(), "0"),
            (format!("conf/{name}/rp_filter"), "0"),
            (format!("conf/{name}/accept_local"), "1"),
            (format!("conf/{name}/route_localnet"), "1"),
        ] {
            std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), value).context(setting)?;
        }
        let routing = match packets {
            Packets::Outgoing => {
                vec![
                    format!("route add default dev {name} table 100"),
                    "rule add iif lo table 100".to_owned(),
                ]
            }
            // The table of local addresses has the first rule, which must move behind ours.
            Packets::ToLoopback { network, port } => vec![
                format!("route add default dev {name} src 127.0.0.1 table 100"),
                "rule add pref 20 table local".to_owned(),
                "rule del pref 0".to_owned(),
                format!("rule add pref 10 iif lo to {network} ipproto tcp dport {port} table 100"),
            ],
        };
        for line in std::iter::once(format!("link set {name} up txqueuelen 10000")).chain(routing) {
            ensure!(Command::new("ip").args(line.split(' ')).status()?.success(), "ip {line}");
        }
        Ok(Self(device))
    }

    /// Passes each packet on after `delay`. Asks `is_needed` after each second without one, and returns if it is not.
    pub fn run(self, delay: Duration, is_needed: impl Fn() -> bool) -> Result<()> {
        let (device, (queue, queued)) = (Arc::new(self.0), mpsc::channel());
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
                Err(mpsc::RecvTimeoutError::Timeout) if is_needed() => {}
                Err(_) => return Ok(()),
            }
        }
    }
}
