//! Probes whether the postmaster accepts new connections, without a password, a session or a query.
//!
//! A query on an open session cannot show that, because a backend keeps working while the postmaster is
//! stopped or hangs. The probe sends an `SSLRequest` (see "Message Flow: SSL Session Encryption" in
//! PostgreSQL's manual). The server answers with one byte before any authentication. It does so even if it
//! has no free connection slot, or is starting, recovering or shutting down. The tests with a real server are
//! in `tests/servers/lifecycle.rs`.

use std::io::{self, ErrorKind};
use std::time::Duration;

use process_tree::ProcessStat;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::files::layout::Layout;

/// An `SSLRequest`: its length 8 and its code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// The postmaster answered. An error message such as "could not fork" also counts as an answer.
    Answered,
    /// No process listens, or the connection was closed without an answer. The server is starting or
    /// stopping.
    Refused,
    /// No answer within the timeout, although the socket exists. Possible causes are a hung postmaster and
    /// too many waiting connections.
    Silent,
    /// The probe itself failed.
    Unknown { why: String },
}

pub async fn probe_connection(layout: &Layout, timeout: Duration) -> ProbeResult {
    let probe = async { send_ssl_request(layout).await?.read_u8().await };
    match tokio::time::timeout(timeout, probe).await {
        Ok(Ok(_)) => ProbeResult::Answered,
        Ok(Err(error)) => match error.kind() {
            ErrorKind::NotFound
            | ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::BrokenPipe
            | ErrorKind::UnexpectedEof => ProbeResult::Refused,
            // The socket's queue of waiting connections is full.
            ErrorKind::WouldBlock => ProbeResult::Silent,
            _ => ProbeResult::Unknown { why: error.to_string() },
        },
        Err(_) => ProbeResult::Silent,
    }
}

/// Waits until the postmaster has handled every signal that it received before this call. The postmaster
/// handles signals before it accepts a connection, so an answer to a new connection is proof enough. Returns
/// false if no answer arrives within `timeout`.
pub async fn has_processed_signals(layout: &Layout, timeout: Duration) -> bool {
    probe_connection(layout, timeout).await == ProbeResult::Answered
}

/// Like [`has_processed_signals`], but also waits until the postmaster has started every requested process.
/// For example, the startup process asks the postmaster to start a walreceiver. The postmaster may answer one
/// more probe before it does so, so this function sends two. Returns false unless both are answered in time.
///
/// Both connections can be opened at once, because the postmaster accepts them one at a time anyway. When
/// this function returns true, the two backends that answered have exited.
pub async fn has_processed_requests(layout: &Layout, timeout: Duration) -> bool {
    let both = async {
        let mut probes = [send_ssl_request(layout).await?, send_ssl_request(layout).await?];
        for probe in &mut probes {
            probe.read_u8().await?;
            probe.read_to_end(&mut Vec::new()).await?;
        }
        io::Result::Ok(())
    };
    matches!(tokio::time::timeout(timeout, both).await, Ok(Ok(())))
}

/// Sends an `SSLRequest` and closes the sending side. The backend then answers and exits, without logging an
/// incomplete startup packet.
async fn send_ssl_request(layout: &Layout) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(layout.socket()).await?;
    stream.write_all(&SSL_REQUEST).await?;
    stream.shutdown().await?;
    Ok(stream)
}

/// Whether a signal such as SIGSTOP has stopped a process. A process that a debugger holds does not count.
///
/// # Errors
/// If the process has ended or cannot be inspected.
pub fn is_process_stopped(pid: u32) -> io::Result<bool> {
    Ok(ProcessStat::read(pid.cast_signed())?.stopped)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::process::Pid;
    use tokio::net::UnixListener;

    use super::*;

    const SOON: Duration = Duration::from_millis(200);

    fn layout(directory: &Path) -> Layout {
        Layout::new(directory).with_socket(directory, 5432)
    }

    #[tokio::test]
    async fn any_reply_counts_as_an_answer() {
        let directory = tempfile::tempdir().unwrap();
        let layout = layout(directory.path());
        let listener = UnixListener::bind(layout.socket()).unwrap();
        let served = tokio::spawn(async move {
            let mut asked = Vec::new();
            for answer in [b"N".as_slice(), b"EFATAL could not fork"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request = [0; 8];
                stream.read_exact(&mut request).await.unwrap();
                asked.push(request);
                stream.write_all(answer).await.unwrap();
            }
            asked
        });
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Answered);
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Answered);
        let request = ((8_u64 << 32) + 80_877_103).to_be_bytes();
        assert_eq!(served.await.unwrap(), [request, request]);
    }

    #[tokio::test]
    async fn a_missing_listener_or_a_closed_connection_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let layout = layout(directory.path());
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Refused, "no socket");
        let listener = UnixListener::bind(layout.socket()).unwrap();
        let served = tokio::spawn(async move {
            drop(listener.accept().await.unwrap());
            listener
        });
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Refused, "closed");
        drop(served.await.unwrap());
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Refused, "stale socket");
    }

    #[tokio::test]
    async fn a_listener_that_sends_nothing_is_silent() {
        let directory = tempfile::tempdir().unwrap();
        let layout = layout(directory.path());
        let listener = UnixListener::bind(layout.socket()).unwrap();
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Silent, "not accepted");
        let served = tokio::spawn(async move {
            let mut taken = Vec::new();
            loop {
                taken.push(listener.accept().await.unwrap());
            }
        });
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Silent, "accepted");
        served.abort();
    }

    #[tokio::test]
    async fn a_full_backlog_is_silent_and_a_local_error_is_unknown() {
        let directory = tempfile::tempdir().unwrap();
        let layout = layout(directory.path());
        let socket = tokio::net::UnixSocket::new_stream().unwrap();
        socket.bind(layout.socket()).unwrap();
        let _listener = socket.listen(0).unwrap();
        let _waiting = std::os::unix::net::UnixStream::connect(layout.socket()).unwrap();
        assert_eq!(probe_connection(&layout, SOON).await, ProbeResult::Silent);
        let too_long =
            Layout::new(directory.path()).with_socket(directory.path().join("x".repeat(200)), 5432);
        assert!(matches!(probe_connection(&too_long, SOON).await, ProbeResult::Unknown { .. }));
    }

    #[test]
    fn a_stopped_process_is_seen_stopped() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        assert!(!is_process_stopped(child.id()).unwrap());
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
        let until = std::time::Instant::now() + Duration::from_secs(5);
        let wait_for = |stopped: bool| {
            while is_process_stopped(child.id()).unwrap() != stopped {
                assert!(std::time::Instant::now() < until);
                std::thread::sleep(Duration::from_millis(2));
            }
        };
        wait_for(true);
        rustix::process::kill_process(pid, rustix::process::Signal::CONT).unwrap();
        wait_for(false);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_process_stopped(child.id()).is_err(), "ended is not stopped");
    }
}
