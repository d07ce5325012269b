//! The messages between the two containers, each one line of JSON. Both run the same binary.

use std::io::{self, BufRead as _, Write as _};
use std::os::unix::net::UnixStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

/// The major version of the image of `next`, or why it has none. The container's limits follow it.
pub(super) type ImageVersion = Result<u16, String>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum FromKeeper {
    /// The keeper holds the lock. Only now may the agent send its [`postgres::upgrade::Invocation`]; a request
    /// that waited in the socket could otherwise begin after the agent has found the lock free.
    Ready,
    /// No process of the program is left.
    Ended {
        succeeded: bool,
    },
    Failed {
        why: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ForwardedCall {
    pub(super) program: String,
    pub(super) args: Vec<String>,
}

/// The standard output of a forwarded call, or why it failed.
pub(super) type ForwardedOutput = Result<String, String>;

pub(super) fn send_blocking(mut to: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    to.write_all(&encode(message)?)
}

/// Receives the only message that the other side sends.
pub(super) fn receive_blocking<T: DeserializeOwned>(from: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    io::BufReader::new(from).read_line(&mut line)?;
    decode(&line)
}

/// The agent's end of a connection.
pub(super) struct MessageStream(BufReader<tokio::net::UnixStream>);

impl MessageStream {
    pub(super) fn new(stream: tokio::net::UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    pub(super) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.write_all(&encode(message)?).await
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        decode(&line)
    }
}

fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

fn decode<T: DeserializeOwned>(line: &str) -> io::Result<T> {
    if !line.ends_with('\n') {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection has ended"));
    }
    Ok(serde_json::from_str(line)?)
}
