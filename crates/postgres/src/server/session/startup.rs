//! Sends a session's startup message. That of `tokio-postgres` always asks for UTF-8, which some databases
//! cannot deliver. It also cannot name a database in another encoding, or ask for a walsender.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

const PROTOCOL_3_0: [u8; 4] = [0, 3, 0, 0];

/// A socket that sends its own startup message in place of the first write, which is the driver's whole message.
pub(super) struct StartupSocket {
    stream: UnixStream,
    unsent: Vec<u8>,
}

impl StartupSocket {
    pub(super) async fn connect(socket: &Path, parameters: &[(&str, &[u8])]) -> io::Result<Self> {
        let mut body = PROTOCOL_3_0.to_vec();
        for text in parameters.iter().flat_map(|(name, value)| [name.as_bytes(), value]) {
            if text.contains(&0) {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, "a NUL byte in a name"));
            }
            body.extend_from_slice(text);
            body.push(0);
        }
        body.push(0);
        let length = u32::try_from(size_of::<u32>() + body.len()).map_err(io::Error::other)?;
        let unsent = length.to_be_bytes().into_iter().chain(body).collect();
        Ok(Self { stream: UnixStream::connect(socket).await?, unsent })
    }
}

impl AsyncRead for StartupSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for StartupSocket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, unsent } = self.get_mut();
        if unsent.is_empty() {
            return Pin::new(stream).poll_write(context, bytes);
        }
        while !unsent.is_empty() {
            let sent = std::task::ready!(Pin::new(&mut *stream).poll_write(context, unsent))?;
            unsent.drain(..sent);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
