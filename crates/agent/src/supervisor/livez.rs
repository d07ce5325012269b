//! Answers the kubelet's liveness probe. An answer shows only that the supervisor's loop runs. It says
//! nothing about PostgreSQL or the agent (K7).
//!
//! This server runs inside the supervisor's loop, so it must never block. Any pod can connect, so the server
//! limits the number of connections, the size of a request and the time to send it. At the connection limit,
//! it closes the oldest connection, so that idle connections never delay a probe.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use ha::Instant;
use rustix::event::{PollFd, PollFlags};

use crate::clock;

const MAX_CONNECTIONS: usize = 64;
/// Limits the work of one loop iteration, so that a flood of connections cannot starve the supervisor.
const MAX_ACCEPTS_PER_ITERATION: usize = 16;
const MAX_REQUEST: usize = 1024;
/// Longer than the kubelet's probe timeout of one second.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Livez {
    address: SocketAddr,
    listener: Option<TcpListener>,
    bind_at: Instant,
    /// Ordered from oldest to newest.
    connections: Vec<ProbeConnection>,
}

#[derive(Debug)]
struct ProbeConnection {
    stream: TcpStream,
    since: Instant,
    request: Vec<u8>,
}

impl Livez {
    pub(super) fn new(address: SocketAddr) -> Self {
        Self { address, listener: None, bind_at: Instant(0), connections: Vec::new() }
    }

    pub(super) fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) {
        fds.extend(self.listener.iter().map(|listener| PollFd::new(listener, PollFlags::IN)));
        fds.extend(self.connections.iter().map(|connection| PollFd::new(&connection.stream, PollFlags::IN)));
    }

    /// Accepts connections and answers requests without blocking. Fails only if the port cannot be bound. A
    /// later call then tries to bind it again.
    pub(super) fn serve_ready(&mut self) -> std::io::Result<()> {
        let now = clock::now();
        if self.listener.is_none() && now >= self.bind_at {
            self.bind_at = now.after(BIND_RETRY_INTERVAL);
            self.listener = Some(listener::bind_std(self.address)?);
        }
        // Serve the open connections first, because accepting a new one may evict the oldest.
        self.connections.retain_mut(|connection| connection.read_and_answer(now));
        let Some(listener) = &self.listener else { return Ok(()) };
        for _ in 0..MAX_ACCEPTS_PER_ITERATION {
            // An error usually means that no connection is waiting. The next call tries again in any case.
            let Ok((stream, _)) = listener.accept() else { break };
            if stream.set_nonblocking(true).is_err() {
                continue;
            }
            let mut connection = ProbeConnection { stream, since: now, request: Vec::new() };
            if connection.read_and_answer(now) {
                if self.connections.len() >= MAX_CONNECTIONS {
                    self.connections.remove(0);
                }
                self.connections.push(connection);
            }
        }
        Ok(())
    }
}

impl ProbeConnection {
    /// Returns true if the request is still incomplete and the connection must stay open.
    fn read_and_answer(&mut self, now: Instant) -> bool {
        let mut chunk = [0; 256];
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return false,
                Ok(length) => self.request.extend_from_slice(chunk.get(..length).unwrap_or_default()),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return now.since(self.since) < REQUEST_TIMEOUT;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => return false,
            }
            if self.request.len() > MAX_REQUEST || self.request.windows(4).any(|end| end == b"\r\n\r\n") {
                // The response fits into any socket buffer, so one non-blocking write is enough.
                let _ = self.stream.write(response_to(&self.request));
                let _ = self.stream.shutdown(std::net::Shutdown::Write);
                return false;
            }
        }
    }
}

fn response_to(request: &[u8]) -> &'static [u8] {
    let request_line = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    if request_line.starts_with(b"GET /livez ") || request_line.starts_with(b"HEAD /livez ") {
        b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 6\r\nConnection: close\r\n\r\nalive\n"
    } else {
        b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    }
}
