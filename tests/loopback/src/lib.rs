//! Reserves loopback ports for the servers that tests start.
//!
//! Binding to port 0 would yield an ephemeral port. While the server is not listening, the kernel may give
//! that port to an outgoing connection, and the server then cannot start. So this crate returns ports below
//! the ephemeral range. Each port stays reserved until the test process exits, even while its server is
//! stopped.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Mutex;

/// Common services use lower ports, and Linux's ephemeral ports begin at 32768 (`ip_local_port_range`).
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A process reserves a port by binding an abstract Unix socket that is named after the port. Other test
/// processes then skip that port. Like ports, abstract socket names belong to a network namespace and are
/// released when the process exits.
static RESERVATIONS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());

/// Returns a free port of 127.0.0.1, reserved for this process until it exits.
///
/// # Errors
/// If no port is left, or the machine has no loopback interface.
pub fn port() -> io::Result<u16> {
    let mut reservations =
        RESERVATIONS.lock().map_err(|_| io::Error::other("a thread died while it took a port"))?;
    for port in PORTS {
        let name = SocketAddr::from_abstract_name(format!("matriarch/port/{port}"))?;
        let claim = match UnixDatagram::bind_addr(&name) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => continue,
            other => other?,
        };
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
            Ok(_) => {
                reservations.push(claim);
                return Ok(port);
            }
        }
    }
    Err(io::Error::other(format!("all ports of {PORTS:?} are taken")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn ports_are_unique_and_not_in_use() {
        let first = super::port().unwrap();
        let taken = std::net::TcpListener::bind(("127.0.0.1", first + 1));
        let more: BTreeSet<u16> = (0..50).map(|_| super::port().unwrap()).collect();
        assert_eq!(more.len(), 50);
        assert!(!more.contains(&first));
        assert!(taken.is_err() || !more.contains(&(first + 1)));
    }

    #[test]
    fn ports_are_below_the_ephemeral_range() {
        let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap();
        let lowest: u16 = range.split_whitespace().next().unwrap().parse().unwrap();
        assert!(lowest >= super::PORTS.end, "this machine gives connections ports from {lowest}");
    }
}
