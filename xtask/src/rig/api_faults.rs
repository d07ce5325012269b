//! Makes the API server answer pods late or with errors. A relay in the network of the control plane receives their
//! connections. It ends TLS with the certificate of the API server, and passes requests on with the tokens that
//! identify the pods. Nodes and administrators still reach the API server itself.
//!
//! Each connection has one request, so that the relay need not find the end of an answer.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use super::addresses::V4;
use super::layout::{API_PORT, CONTROL_ADDRESS, Layout, control_netns};
use super::process::{Service, recorded};
use crate::{checkout, command};

/// The name of the relay among the programs of the rig.
const NAME: &str = "api-faults";
/// Where it listens.
const PORT: u16 = 6444;
/// The nftables table that redirects pods to the relay.
const TABLE: &str = "matriarch_answers";
/// How long the relay may take to start, and to end.
const DEATH: Duration = Duration::from_secs(5);
/// The delay of [`ApiFault::Slow`].
const LATE: Duration = Duration::from_secs(2);
/// With [`ApiFault::Failing`] one request of this many fails.
const FAILS: u64 = 3;
/// The longest head of a request that is read.
const LONGEST_HEAD: usize = 1 << 16;

/// What is wrong with the answers that pods get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ApiFault {
    /// Each answer comes two seconds late; the request itself takes effect at once.
    Slow,
    /// One request of three is refused with 409, 429 or 500.
    Failing,
}

/// Redirects all pods to the relay. Their open connections end with the next packet that they send.
pub(crate) fn inject(layout: &Layout, fault: ApiFault) -> Result<()> {
    clear(layout)?;
    let own = checkout::own_program()?.to_string_lossy().into_owned();
    let fault = if fault == ApiFault::Slow { "slow" } else { "failing" };
    let command = [own.as_str(), "rig", "answer", fault].map(str::to_owned).to_vec();
    Service { name: NAME, netns: Some(&control_netns()), command }.ensure(layout)?;
    let started = Instant::now();
    while !inside(&["ss", "-Hltn", &format!("sport = :{PORT}")])?.contains("LISTEN") {
        ensure!(started.elapsed() < DEATH, "the relay does not listen");
        thread::sleep(Duration::from_millis(10));
    }
    // Connections that the kernel knows would keep their old route. The command fails when there are none, which is
    // fine.
    let _ = inside(&["conntrack", "-D", "-p", "tcp", "--dport", &API_PORT.to_string()]);
    nft(&format!(
        "add table ip {TABLE}; add chain ip {TABLE} in {{ type nat hook prerouting priority -100; }}; \
         add rule ip {TABLE} in ip saddr {} tcp dport {API_PORT} redirect to :{PORT}",
        V4.pods
    ))
}

/// Ends the fault: pods reach the API server itself again.
pub(crate) fn clear(layout: &Layout) -> Result<()> {
    let Some(relay) = recorded(layout, NAME) else { return Ok(()) };
    // Deleting a table that does not exist is an error, so it is added first.
    nft(&format!("add table ip {TABLE}; delete table ip {TABLE}"))?;
    relay.signal(Signal::KILL);
    let started = Instant::now();
    while relay.alive() {
        ensure!(started.elapsed() < DEATH, "the relay does not die");
        thread::sleep(Duration::from_millis(10));
    }
    crate::cache::remove(&layout.path(&format!("process/{NAME}.json")))
}

/// Whether no fault is active.
pub(crate) fn none_active(layout: &Layout) -> bool {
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
pub(crate) fn run(layout: &Layout, fault: ApiFault) -> Result<std::convert::Infallible> {
    let tls = Arc::new(Tls::read(layout)?);
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).context("listening")?;
    loop {
        match listener.accept() {
            Ok((near, _)) => {
                let tls = Arc::clone(&tls);
                thread::spawn(move || {
                    let answered = tls.accept(near).and_then(|near| answer(near, || tls.connect(), fault));
                    if let Err(error) = answered {
                        eprintln!("{error:#}");
                    }
                });
            }
            Err(error) => {
                eprintln!("accepting: {error}");
                thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

/// TLS settings for pods and for the API server.
struct Tls {
    near: Arc<ServerConfig>,
    far: Arc<ClientConfig>,
}

impl Tls {
    fn read(layout: &Layout) -> Result<Self> {
        let certificates = |file: &str| -> Result<Vec<CertificateDer<'static>>> {
            let read = CertificateDer::pem_file_iter(layout.pki(file)).and_then(Iterator::collect);
            read.with_context(|| format!("reading {file}"))
        };
        let key = PrivateKeyDer::from_pem_file(layout.pki("apiserver.key")).context("reading the key")?;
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

/// Reads one request, and answers it or passes it on.
fn answer<F: Read + Write>(
    mut near: impl Read + Write,
    far: impl FnOnce() -> Result<F>,
    fault: ApiFault,
) -> Result<()> {
    let Some((head, body)) = request(&mut near)? else { return Ok(()) };
    let chance = RandomState::new().build_hasher().finish();
    if fault == ApiFault::Failing && chance.is_multiple_of(FAILS) {
        return near.write_all(refusal(&head, chance / FAILS).as_bytes()).context("refusing");
    }
    let mut far = far()?;
    far.write_all(closing(&head).as_bytes())?;
    far.write_all(&body)?;
    far.flush()?;
    if fault == ApiFault::Slow {
        thread::sleep(LATE);
    }
    match io::copy(&mut far, &mut near) {
        // Some clients close the connection without ending TLS first; their request was complete.
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(error).context("passing an answer on"),
        _ => Ok(()),
    }
}

/// Head and body; none when the client sends nothing.
fn request(near: &mut impl Read) -> Result<Option<(String, Vec<u8>)>> {
    let mut read = Vec::new();
    let end = loop {
        if let Some(at) = read.windows(4).position(|window| window == b"\r\n\r\n") {
            break at + 4;
        }
        ensure!(read.len() < LONGEST_HEAD, "a request with too long a head");
        let mut some = [0; 4096];
        match near.read(&mut some).context("reading a request")? {
            0 if read.is_empty() => return Ok(None),
            0 => bail!("a request that ends within its head"),
            count => read.extend(some.iter().take(count)),
        }
    };
    let mut body = read.split_off(end);
    let head = String::from_utf8(read).context("a head that is no text")?;
    ensure!(value(&head, "transfer-encoding").is_none(), "a request of unknown length");
    let length: usize = value(&head, "content-length").map_or(Ok(0), str::parse)?;
    let missing = u64::try_from(length.saturating_sub(body.len()))?;
    near.take(missing).read_to_end(&mut body).context("reading a request's body")?;
    ensure!(body.len() == length, "a request with {} of {length} bytes", body.len());
    Ok(Some((head, body)))
}

fn value<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The head with a request to close the connection after the answer.
fn closing(head: &str) -> String {
    let kept = |line: &&str| !line.is_empty() && !line.to_ascii_lowercase().starts_with("connection:");
    let lines: Vec<&str> = head.lines().filter(kept).chain(["Connection: close", "", ""]).collect();
    lines.join("\r\n")
}

/// One of three errors as the API server writes them. Only a request that changes something can get a conflict.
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

    /// What was written, and what there is to read.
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

    impl Read for &mut Pipe {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            self.incoming.read(into)
        }
    }

    impl Write for &mut Pipe {
        fn write(&mut self, from: &[u8]) -> io::Result<usize> {
            self.written.write(from)
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const ASKED: &str =
        "PATCH /apis HTTP/1.1\r\nHost: h\r\nConnection: keep-alive\r\ncontent-length: 4\r\n\r\nbody";

    #[test]
    fn a_request_is_passed_on_whole_or_refused() {
        let (mut passed, mut refused) = (0, 0);
        while passed == 0 || refused == 0 {
            let (mut near, mut far) = (Pipe::of(ASKED), Pipe::of("HTTP/1.1 200 OK\r\n\r\nanswer"));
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
    fn half_a_request_is_none() {
        let of = |text: &str| request(&mut &mut Pipe::of(text));
        assert!(of("").unwrap().is_none());
        assert!(of("GET / HTTP/1.1\r\n").is_err());
        assert!(of("PUT / HTTP/1.1\r\nContent-Length: 9\r\n\r\nhalf").is_err());
    }

    #[test]
    fn who_only_reads_has_no_conflict() {
        assert!(refusal("GET / HTTP/1.1", 0).starts_with("HTTP/1.1 500 "));
        assert!(refusal("PUT / HTTP/1.1", 0).starts_with("HTTP/1.1 409 "));
    }
}
