//! Delays or refuses the requests that pods send to the API server.
//!
//! The pods' connections are redirected to a relay in the control plane's network. The relay terminates TLS
//! with the API server's certificate, and forwards each request with the pod's own token. Nodes and
//! administrators still reach the API server directly.
//!
//! A connection carries only one request, so that the relay does not have to find the end of a response.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum as _;
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use super::addresses::V4;
use super::layout::{API_PORT, CONTROL_ADDRESS, RigLayout, control_netns};
use super::process::{Service, recorded};
use super::relay;
use crate::command::wait_until;
use crate::{checkout, command};

const NAME: &str = "api-faults";
const PORT: u16 = 6444;
const TABLE: &str = "matriarch_answers";
/// How long the relay may take to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// With [`ApiFault::Failing`], one in this many requests fails.
const FAILURE_RATIO: u64 = 3;
const MAX_HEAD_BYTES: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ApiFault {
    /// Each response is delayed by two seconds. The request itself takes effect at once.
    Slow,
    /// The same with three seconds.
    Slower,
    /// One in three requests is refused with 409, 429 or 500.
    Failing,
}

/// Starts the relay and redirects all pods to it. The redirection breaks each open connection as soon as the
/// pod sends a packet on it.
pub(crate) fn inject(layout: &RigLayout, fault: ApiFault) -> Result<()> {
    clear(layout)?;
    let own = checkout::own_program()?.to_string_lossy().into_owned();
    let fault = fault.to_possible_value().context("a fault without a name")?;
    let command = [own.as_str(), "rig", "answer", fault.get_name()].map(str::to_owned).to_vec();
    Service { name: NAME, netns: Some(&control_netns()), command }.ensure(layout)?;
    wait_until(TIMEOUT, POLL_INTERVAL, "the relay does not listen", || {
        Ok(inside(&["ss", "-Hltn", &format!("sport = :{PORT}")])?.contains("LISTEN"))
    })?;
    // Flush connection tracking, or open connections would bypass the relay. Ignore the error that
    // `conntrack` reports when there is nothing to flush.
    let _ = inside(&["conntrack", "-D", "-p", "tcp", "--dport", &API_PORT.to_string()]);
    nft(&format!(
        "add table ip {TABLE}; add chain ip {TABLE} in {{ type nat hook prerouting priority -100; }}; \
         add rule ip {TABLE} in ip saddr {} tcp dport {API_PORT} redirect to :{PORT}",
        V4.pods
    ))
}

pub(crate) fn clear(layout: &RigLayout) -> Result<()> {
    let Some(relay) = recorded(layout, NAME) else { return Ok(()) };
    // End the relay while its packets are still translated, or pods would not learn that their watches are closed.
    relay.signal(Signal::KILL);
    wait_until(TIMEOUT, POLL_INTERVAL, "the relay does not die", || Ok(!relay.alive()))?;
    // nft fails to delete a table that does not exist, so add the table first.
    nft(&format!("add table ip {TABLE}; delete table ip {TABLE}"))?;
    crate::cache::remove(&layout.path(&format!("process/{NAME}.json")))
}

pub(crate) fn none_active(layout: &RigLayout) -> bool {
    recorded(layout, NAME).is_none()
}

fn nft(rules: &str) -> Result<()> {
    inside(&["nft", rules]).map(drop)
}

/// Runs a command in the network of the control plane.
fn inside(arguments: &[&str]) -> Result<String> {
    let mut enter =
        command::command("nsenter", [format!("--net=/run/netns/{}", control_netns()), "--".to_owned()]);
    command::output(enter.args(arguments))
}

/// Runs the relay until it is killed.
pub(crate) fn run(layout: &RigLayout, fault: ApiFault) -> Result<std::convert::Infallible> {
    let tls = RelayTls::read(layout)?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("listening")?;
    relay::serve(&listener, move |near| answer(tls.accept(near)?, || tls.connect(), fault))
}

/// The TLS settings toward pods (`near`) and toward the API server (`far`).
struct RelayTls {
    near: Arc<ServerConfig>,
    far: Arc<ClientConfig>,
}

impl RelayTls {
    fn read(layout: &RigLayout) -> Result<Self> {
        let certificates = |file: &str| -> Result<Vec<CertificateDer<'static>>> {
            let read = CertificateDer::pem_file_iter(layout.pki(file)).and_then(Iterator::collect);
            read.with_context(|| format!("reading {file}"))
        };
        let key = PrivateKeyDer::from_pem_file(layout.pki("apiserver.key")).context("reading the key")?;
        #[expect(
            deprecated,
            reason = "ring lacks post-quantum key exchange; deny.toml says why we keep to it"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut near = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(certificates("apiserver.crt")?, key)?;
        near.alpn_protocols = vec![b"http/1.1".to_vec()];
        let mut roots = RootCertStore::empty();
        for authority in certificates("ca.crt")? {
            roots.add(authority)?;
        }
        let far = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { near: Arc::new(near), far: Arc::new(far) })
    }

    fn accept(&self, near: TcpStream) -> Result<StreamOwned<ServerConnection, TcpStream>> {
        near.set_nodelay(true)?;
        Ok(StreamOwned::new(ServerConnection::new(Arc::clone(&self.near))?, near))
    }

    fn connect(&self) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let far = TcpStream::connect((CONTROL_ADDRESS, API_PORT)).context("reaching the API server")?;
        far.set_nodelay(true)?;
        let name = ServerName::try_from(CONTROL_ADDRESS)?;
        Ok(StreamOwned::new(ClientConnection::new(Arc::clone(&self.far), name)?, far))
    }
}

fn answer<F: Read + Write>(
    mut near: impl Read + Write,
    far: impl FnOnce() -> Result<F>,
    fault: ApiFault,
) -> Result<()> {
    let Some((head, body)) = read_request(&mut near)? else { return Ok(()) };
    let chance = RandomState::new().build_hasher().finish();
    if fault == ApiFault::Failing && chance.is_multiple_of(FAILURE_RATIO) {
        return near.write_all(refusal(&head, chance / FAILURE_RATIO).as_bytes()).context("refusing");
    }
    let mut far = far()?;
    far.write_all(with_connection_close(&head).as_bytes())?;
    far.write_all(&body)?;
    far.flush()?;
    match fault {
        ApiFault::Slow => thread::sleep(Duration::from_secs(2)),
        ApiFault::Slower => thread::sleep(Duration::from_secs(3)),
        ApiFault::Failing => {}
    }
    match io::copy(&mut far, &mut near) {
        // The API server may close the connection without a TLS `close_notify` after a complete response.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error).context("passing an answer on"),
        _ => Ok(()),
    }
}

/// Returns the head and the body of a request, or `None` if the client sends nothing.
fn read_request(near: &mut impl Read) -> Result<Option<(String, Vec<u8>)>> {
    let mut read = Vec::new();
    let end = loop {
        if let Some(at) = read.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        ensure!(read.len() < MAX_HEAD_BYTES, "a request with too long a head");
        let mut some = [0; 4096];
        match near.read(&mut some).context("reading a request")? {
            0 if read.is_empty() => return Ok(None),
            0 => bail!("a request that ends within its head"),
            count => read.extend(some.iter().take(count)),
        }
    };
    let mut body = read.split_off(end);
    let head = String::from_utf8(read).context("a head that is no text")?;
    ensure!(header(&head, "transfer-encoding").is_none(), "a request of unknown length");
    let length: usize = header(&head, "content-length").map_or(Ok(0), str::parse)?;
    let missing = u64::try_from(length.saturating_sub(body.len()))?;
    near.take(missing).read_to_end(&mut body).context("reading a request's body")?;
    ensure!(body.len() == length, "a request with {} of {length} bytes", body.len());
    Ok(Some((head, body)))
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

fn with_connection_close(head: &str) -> String {
    let kept = |line: &&str| !line.is_empty() && !line.to_ascii_lowercase().starts_with("connection:");
    let lines: Vec<&str> = head.lines().filter(kept).chain(["Connection: close", "", ""]).collect();
    lines.join("\r\n")
}

fn refusal(head: &str, chance: u64) -> String {
    let (code, reason) = match chance % 3 {
        0 if !head.starts_with("GET ") => (409, "Conflict"),
        1 => (429, "TooManyRequests"),
        _ => (500, "InternalError"),
    };
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": code, "reason": reason,
        "message": "refused at random",
    })
    .to_string();
    let again = if code == 429 { "Retry-After: 1\r\n" } else { "" };
    format!(
        "HTTP/1.1 {code} {reason}\r\nContent-Type: application/json\r\n{again}Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    )
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    #[derive(Debug, Default)]
    struct Pipe {
        incoming: Cursor<Vec<u8>>,
        written: Vec<u8>,
    }

    impl Pipe {
        fn of(text: &str) -> Self {
            Self { incoming: Cursor::new(text.as_bytes().to_vec()), written: Vec::new() }
        }
    }

    impl Read for Pipe {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            self.incoming.read(into)
        }
    }

    impl Write for Pipe {
        fn write(&mut self, from: &[u8]) -> io::Result<usize> {
            self.written.write(from)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const REQUEST: &str =
        "PATCH /apis HTTP/1.1\r\nHost: h\r\nConnection: keep-alive\r\ncontent-length: 4\r\n\r\nbody";

    #[test]
    fn a_request_is_passed_on_whole_or_refused() {
        let (mut passed, mut refused) = (0, 0);
        while passed == 0 || refused == 0 {
            let (mut near, mut far) = (Pipe::of(REQUEST), Pipe::of("HTTP/1.1 200 OK\r\n\r\nanswer"));
            answer(&mut near, || Ok(&mut far), ApiFault::Failing).unwrap();
            let (asked, answered) =
                (String::from_utf8(far.written).unwrap(), String::from_utf8(near.written).unwrap());
            if asked.is_empty() {
                refused += 1;
                assert!(["409", "429", "500"].iter().any(|code| answered.contains(code)), "{answered}");
            } else {
                passed += 1;
                let expected =
                    "PATCH /apis HTTP/1.1\r\nHost: h\r\ncontent-length: 4\r\nConnection: close\r\n\r\nbody";
                assert_eq!(asked, expected);
                assert_eq!(answered, "HTTP/1.1 200 OK\r\n\r\nanswer");
            }
        }
    }

    #[test]
    fn a_truncated_request_is_an_error() {
        let of = |text: &str| read_request(&mut Pipe::of(text));
        assert!(of("").unwrap().is_none());
        assert!(of("GET / HTTP/1.1\r\n").is_err());
        assert!(of("PUT / HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf").is_err());
    }

    #[test]
    fn a_get_never_gets_a_conflict() {
        assert!(refusal("GET / HTTP/1.1", 0).starts_with("HTTP/1.1 500 "));
        assert!(refusal("PUT / HTTP/1.1", 0).starts_with("HTTP/1.1 409 "));
    }
}
