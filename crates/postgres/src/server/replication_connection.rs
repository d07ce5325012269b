//! A replication connection to the member's own server, for three tasks that no SQL function can do.
//!
//! 1. Learn which timeline a standby *replays*, with `IDENTIFY_SYSTEM` (§4 step 3d). SQL functions show only
//!    the timeline of the last checkpoint or of the walreceiver.
//! 2. Clear the `xmin` of a slot, which only a walsender can do.
//! 3. Make a logical slot a failover slot.
//!
//! `tokio-postgres` has no replication mode, so this module speaks the wire protocol itself. Tested by
//! `tests/servers/seal.rs` and `tests/servers/slots.rs`.

use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use fallible_iterator::FallibleIterator;
use ha::{Incarnation, Lsn, Timeline};
use postgres_protocol::message::backend::{Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::files::layout::Layout;
use crate::server::quoting::quote_identifier;
use crate::server::session::APPLICATION_NAME;
use crate::settings::SUPERUSER;
use crate::settings::own_sessions::SessionSettings;

/// The tag of the message `CopyBothResponse`, with which a stream begins.
const COPY_BOTH: u8 = b'W';

/// The answer to `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SystemIdentity {
    /// Identifies the database cluster. All its clones have the same value.
    pub system_identifier: u64,
    /// The timeline that the server writes or replays.
    pub timeline: Timeline,
    /// On a primary, the flush position. On a standby, how far the WAL of `timeline` has been received or
    /// replayed, whichever is further.
    pub flushed: Lsn,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicationConnectionError {
    #[error("the replication connection failed")]
    Connection(#[from] io::Error),
    #[error("no answer on a replication connection within {0:?}")]
    Timeout(Duration),
    #[error("the server refused a replication command: {0}")]
    Refused(String),
    #[error("unexpected answer to IDENTIFY_SYSTEM: {0:?}")]
    Answer(Vec<String>),
}

/// A replication connection to the local server. It is opened on first use and then kept, because each new
/// connection makes the server fork.
#[derive(Debug)]
pub struct ReplicationConnection {
    layout: Layout,
    connection: Option<WalsenderSocket>,
}

impl ReplicationConnection {
    pub fn new(layout: &Layout) -> Self {
        Self { layout: layout.clone(), connection: None }
    }

    /// Sends `IDENTIFY_SYSTEM`. Connects again if the connection has ended since the last command.
    pub async fn identify_system(
        &mut self,
        timeout: Duration,
    ) -> Result<SystemIdentity, ReplicationConnectionError> {
        // Take the connection out of `self`, so that it closes if this future is dropped. Otherwise a late
        // answer could be mistaken for the answer to the next command.
        let kept = self.connection.take();
        let asked = async {
            if let Some(mut connection) = kept
                && let Ok(row) = connection.identify_system().await
            {
                return Ok((connection, row));
            }
            let mut connection = WalsenderSocket::open(&self.layout).await?;
            let row = connection.identify_system().await?;
            Ok::<_, ReplicationConnectionError>((connection, row))
        };
        let (connection, row) = tokio::time::timeout(timeout, asked)
            .await
            .map_err(|_| ReplicationConnectionError::Timeout(timeout))??;
        let identity = parse_identity(row)?;
        self.connection = Some(connection);
        Ok(identity)
    }

    /// The next command opens a new connection.
    pub fn close(&mut self) {
        self.connection = None;
    }
}

/// Clears the `xmin` in the replication slot of `member`. Fails while the slot is in use.
///
/// A slot with an `xmin` holds back VACUUM, even after the server that has the slot has become a standby.
/// PostgreSQL clears the `xmin` when a standby with `hot_standby_feedback = off` streams from the slot. So
/// this function poses as such a standby. The function confirms no WAL, so the slot keeps its WAL.
pub async fn release_xmin(
    layout: &Layout,
    member: Incarnation,
    timeout: Duration,
) -> Result<(), ReplicationConnectionError> {
    let released = async {
        let mut connection = WalsenderSocket::open(layout).await?;
        let own = parse_identity(connection.identify_system().await?)?;
        connection.release_xmin(&ha::types::application_name(member), own.flushed).await
    };
    tokio::time::timeout(timeout, released).await.map_err(|_| ReplicationConnectionError::Timeout(timeout))?
}

/// Makes a logical slot a failover slot. Waits while the slot is in use.
pub(crate) async fn set_failover(
    layout: &Layout,
    slot: &str,
    timeout: Duration,
) -> Result<(), ReplicationConnectionError> {
    let slot = quote_identifier(slot).map_err(io::Error::other)?;
    let altered = async {
        let mut connection = WalsenderSocket::open(layout).await?;
        let mut out = BytesMut::new();
        frontend::query(&format!("ALTER_REPLICATION_SLOT {slot} (FAILOVER true)"), &mut out)?;
        connection.send(&mut out).await?;
        connection.until_ready().await.map(drop)
    };
    tokio::time::timeout(timeout, altered).await.map_err(|_| ReplicationConnectionError::Timeout(timeout))?
}

fn parse_identity(row: Vec<String>) -> Result<SystemIdentity, ReplicationConnectionError> {
    let identity = || {
        Some(SystemIdentity {
            system_identifier: row.first()?.parse().ok()?,
            timeline: Timeline(row.get(1)?.parse().ok()?),
            flushed: row.get(2)?.parse().ok()?,
        })
    };
    identity().ok_or(ReplicationConnectionError::Answer(row))
}

#[derive(Debug)]
struct WalsenderSocket {
    stream: UnixStream,
    buffer: BytesMut,
}

impl WalsenderSocket {
    async fn open(layout: &Layout) -> Result<Self, ReplicationConnectionError> {
        let stream = UnixStream::connect(layout.socket()).await?;
        let mut connection = Self { stream, buffer: BytesMut::with_capacity(1024) };
        let options = SessionSettings::for_replication().options();
        let parameters = [
            ("user", SUPERUSER),
            ("database", "replication"),
            ("replication", "true"),
            ("application_name", APPLICATION_NAME),
            ("options", options.as_str()),
        ];
        let mut out = BytesMut::new();
        frontend::startup_message(parameters, &mut out)?;
        connection.send(&mut out).await?;
        connection.until_ready().await?;
        Ok(connection)
    }

    async fn identify_system(&mut self) -> Result<Vec<String>, ReplicationConnectionError> {
        let mut out = BytesMut::new();
        frontend::query("IDENTIFY_SYSTEM", &mut out)?;
        self.send(&mut out).await?;
        self.until_ready().await
    }

    async fn release_xmin(&mut self, slot: &str, from: Lsn) -> Result<(), ReplicationConnectionError> {
        let mut out = BytesMut::new();
        let start = format!("START_REPLICATION SLOT \"{slot}\" PHYSICAL {from}");
        frontend::query(&start, &mut out)?;
        // A hot standby feedback message is the tag `h` and 24 bytes: a timestamp, then `xmin` and
        // `catalog_xmin`, each with its XID epoch. Zero means that there is no `xmin`.
        let mut feedback = BytesMut::from(&b"h"[..]);
        feedback.extend_from_slice(&[0; 24]);
        frontend::CopyData::new(feedback)?.write(&mut out);
        frontend::copy_done(&mut out);
        self.send(&mut out).await?;
        self.until_ready().await.map(drop)
    }

    async fn send(&mut self, out: &mut BytesMut) -> Result<(), ReplicationConnectionError> {
        Ok(self.stream.write_all(&out.split()).await?)
    }

    /// Returns the next complete message. Skips `CopyBothResponse`, which `postgres_protocol` cannot parse.
    fn next_message(&mut self) -> io::Result<Option<Message>> {
        if let Some(header) = Header::parse(&self.buffer)?.filter(|header| header.tag() == COPY_BOTH) {
            let length = usize::try_from(header.len()).unwrap_or_default() + 1;
            if self.buffer.len() < length {
                return Ok(None);
            }
            self.buffer.advance(length);
        }
        Message::parse(&mut self.buffer)
    }

    /// Reads up to `ReadyForQuery` and returns the last row as text.
    async fn until_ready(&mut self) -> Result<Vec<String>, ReplicationConnectionError> {
        let mut last = Vec::new();
        loop {
            while let Some(message) = self.next_message()? {
                match message {
                    Message::ReadyForQuery(_) => return Ok(last),
                    Message::DataRow(row) => {
                        last = columns_as_text(&row)?;
                    }
                    Message::ErrorResponse(body) => {
                        return Err(ReplicationConnectionError::Refused(error_text(&body)));
                    }
                    Message::AuthenticationOk
                    | Message::ParameterStatus(_)
                    | Message::BackendKeyData(_)
                    | Message::RowDescription(_)
                    | Message::CommandComplete(_)
                    | Message::CopyData(_)
                    | Message::CopyDone
                    | Message::NoticeResponse(_) => {}
                    _ => {
                        return Err(ReplicationConnectionError::Refused(
                            "it asks for another authentication".to_owned(),
                        ));
                    }
                }
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(ReplicationConnectionError::Connection(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }
}

fn columns_as_text(row: &postgres_protocol::message::backend::DataRowBody) -> io::Result<Vec<String>> {
    let mut ranges = row.ranges();
    let mut out = Vec::new();
    while let Some(range) = ranges.next()? {
        let bytes = range.and_then(|r| row.buffer().get(r)).unwrap_or_default();
        out.push(String::from_utf8_lossy(bytes).into_owned());
    }
    Ok(out)
}

fn error_text(body: &postgres_protocol::message::backend::ErrorResponseBody) -> String {
    let mut fields = body.fields();
    let mut text = Vec::new();
    while let Ok(Some(field)) = fields.next() {
        // C: SQLSTATE, M: message.
        if matches!(field.type_(), b'C' | b'M') {
            text.push(String::from_utf8_lossy(field.value_bytes()).into_owned());
        }
    }
    text.join(" ")
}
