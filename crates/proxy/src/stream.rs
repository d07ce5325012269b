//! Connections to clients, to PostgreSQL and to other proxies.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use rustls_pki_types::ServerName;
use session::startup::SSL_REQUEST;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Ends a connection whose other side is gone. Linux also applies it to one that is there and reads nothing,
/// so it is long. Role events tell of a dead primary much sooner.
const USER_TIMEOUT: Duration = Duration::from_secs(300);
/// How long the other side has to take the last bytes.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the other side then has to close its end.
const LINGER: Duration = Duration::from_secs(1);
/// A server that sends this many bytes more is writing a result, so it will notice a reset.
const MAX_UNWANTED: u64 = 64 * 1024;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A connection with or without TLS.
pub(crate) type Stream = Box<dyn Duplex>;

pub(crate) fn set_options(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL),
    )?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))
}

pub(crate) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
    set_options(&socket)?;
    Ok(socket)
}

/// Connects as libpq does with `sslmode=verify-full`.
pub(crate) async fn connect_with_tls(
    address: SocketAddr,
    name: ServerName<'static>,
    connector: &TlsConnector,
) -> io::Result<TlsStream<TcpStream>> {
    let mut socket = connect(address).await?;
    socket.write_all(&SSL_REQUEST).await?;
    if socket.read_u8().await? != b'S' {
        return Err(io::Error::other("the server does not accept TLS"));
    }
    connector.connect(name, socket).await
}

pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Reads a message's type and body, and no byte more. A body above `limit` is `InvalidData`.
pub(crate) async fn read_message(stream: &mut Stream, limit: usize) -> io::Result<(u8, Vec<u8>)> {
    let mut header = [0; 5];
    stream.read_exact(&mut header).await?;
    let [kind, length @ ..] = header;
    let length = (u32::from_be_bytes(length) as usize).checked_sub(4).filter(|length| *length <= limit);
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid message length");
    let mut body = vec![0; length.ok_or_else(invalid)?];
    stream.read_exact(&mut body).await?;
    Ok((kind, body))
}

/// Sends `last` and closes. Closing with unread input would send a reset, which can destroy `last`.
pub(crate) async fn close(mut stream: Stream, last: &[u8]) {
    shut_down(&mut stream, last).await;
}

/// Like [`close`], but also waits for a server that is busy with a statement.
pub(crate) async fn close_when_noticed(mut stream: Stream, last: &[u8]) {
    shut_down(&mut stream, last).await;
    // A write that is stuck has not told the server of the end.
    if timeout(LINGER, stream.shutdown()).await.is_ok() {
        let _ = tokio::io::copy(&mut stream.take(MAX_UNWANTED), &mut tokio::io::sink()).await;
    }
}

async fn shut_down(stream: &mut Stream, last: &[u8]) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let finish = async {
        let write = async { writer.write_all(last).await.and(writer.shutdown().await) };
        timeout(LAST_WRITE_TIMEOUT, write).await.is_ok_and(|written| written.is_ok())
    };
    // Reading goes on during the write, because the other side may read only after it has sent everything.
    let mut sink = tokio::io::sink();
    let discard = tokio::io::copy(&mut reader, &mut sink);
    tokio::pin!(finish, discard);
    tokio::select! {
        biased;
        is_written = &mut finish => if is_written {
            let _ = timeout(LINGER, discard).await;
        },
        _ = &mut discard => {
            finish.await;
        }
    }
}
