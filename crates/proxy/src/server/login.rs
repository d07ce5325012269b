//! One attempt to log in to PostgreSQL.

use std::io;
use std::rc::Rc;

use rustls_pki_types::ServerName;
use session::Login;
use session::message::{self, Fields};
use session::startup::CancelKey;
use session::tags::{backend, frontend};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::lines::Lines;
use super::scram::{Exchange, Keys, OK, SASL, SASL_CONTINUE, SASL_FINAL};
use super::{Connection, Credentials, LoggedIn, LoginError};
use crate::agents::Target;
use crate::certificates::end_point;
use crate::stream::{self, Stream};

/// Limits each message of a login, and all its notices together.
const MAX_BYTES: usize = 64 * 1024;
/// The OID of `pg_postmaster_start_time()`. Built-in functions keep theirs in all versions.
const START_TIME_FUNCTION: u32 = 2560;
/// The OID of `current_setting(text)`.
const SETTING_FUNCTION: u32 = 2077;
/// The OID of `pg_relation_filepath(regclass)`. No function returns the database's OID, but such a path has it.
const FILE_PATH_FUNCTION: u32 = 3034;
/// The OID of `pg_class`, which each database has in its own directory.
const PG_CLASS: &[u8] = b"1259";
const QUERY_CANCELED: &[u8] = b"57014";
const INSUFFICIENT_PRIVILEGE: &[u8] = b"42501";
/// PostgreSQL counts microseconds from the year 2000.
const MICROSECONDS_1970_TO_2000: i64 = 946_684_800_000_000;
/// A tiny `statement_timeout` of the client's can cancel the call.
const CALL_ATTEMPTS: usize = 10;

pub(super) async fn log_in(
    target: &Target,
    credentials: &Credentials,
    connector: &TlsConnector,
    lines: &Lines,
) -> Result<LoggedIn, LoginError> {
    let opened = Instant::now();
    let name = ServerName::try_from(target.host.clone()).map_err(io::Error::other)?;
    let stream = stream::connect_with_tls(target.server, name.clone(), connector).await?;
    let end_point = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).and_then(end_point);
    let mut server = Server { stream: Box::new(stream), parameters: Vec::new(), notices: Vec::new() };
    stream::send(&mut server.stream, &credentials.startup.for_server()).await?;
    server.authenticate(&credentials.keys, end_point.as_ref().map(AsRef::as_ref)).await?;
    let key = CancelKey::new(&server.expect(backend::BACKEND_KEY_DATA).await?).ok_or(LoginError::Protocol)?;
    server.expect(backend::READY_FOR_QUERY).await?;
    let expected: &[u8] = if target.is_standby { b"on" } else { b"off" };
    let has_role =
        server.parameters.iter().any(|(name, value)| name == b"in_hot_standby" && value == expected);
    if !has_role {
        return Err(LoginError::OtherRun);
    }
    let calls = [
        function_call(START_TIME_FUNCTION, None),
        function_call(SETTING_FUNCTION, Some(b"synchronous_commit")),
        function_call(FILE_PATH_FUNCTION, Some(PG_CLASS)),
    ];
    let [started, synchronous_commit, path] = server.call_all(&calls).await?;
    let started = i64::from_be_bytes(started?.try_into().map_err(|_| LoginError::Protocol)?);
    if started.saturating_add(MICROSECONDS_1970_TO_2000) != target.run.started {
        return Err(LoginError::OtherRun);
    }
    let lowers_durability = !session::sql::is_durable(&synchronous_commit?);
    let database_oid = path.ok().and_then(|path| database_oid_in(&path));
    let pid = Rc::new(Fields(key.bytes()).u32().ok_or(LoginError::Protocol)?.cast_signed());
    let Server { stream, parameters, notices } = server;
    let connection = Connection {
        stream,
        run: target.run,
        permit: None,
        is_pinned: Rc::default(),
        opened,
        pid,
        key,
        address: target.server,
        name,
        _holdings: credentials
            .limits()
            .map(|limit| lines.count_connection(target.run, limit, &credentials.startup.user)),
    };
    Ok(LoggedIn {
        connection,
        login: Login { database_oid, lowers_durability, ..Login::new(target.id, parameters) },
        notices,
    })
}

/// The path ends with the database's directory and a file, in any tablespace.
fn database_oid_in(path: &[u8]) -> Option<u32> {
    std::str::from_utf8(path).ok()?.rsplit('/').nth(1)?.parse().ok()
}

/// Asks for a binary result. A `FunctionCall` leaves no statement behind, and depends on no setting.
fn function_call(function: u32, argument: Option<&[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    message::write(&mut out, frontend::FUNCTION_CALL, |call| {
        call.extend(function.to_be_bytes());
        // No argument formats, and the number of arguments.
        call.extend([0, 0, 0, u8::from(argument.is_some())]);
        if let Some(argument) = argument {
            call.extend(
                u32::try_from(argument.len()).unwrap_or(u32::MAX).to_be_bytes().iter().chain(argument),
            );
        }
        call.extend([0, 1]);
    });
    out
}

/// The error says that the role may not call the function.
type CallResult = Result<Vec<u8>, LoginError>;

struct Server {
    stream: Stream,
    parameters: session::Parameters,
    notices: Vec<u8>,
}

impl Server {
    async fn authenticate(&mut self, keys: &Keys, end_point: Option<&[u8]>) -> Result<(), LoginError> {
        let mechanisms = match self.read_authentication().await? {
            (OK, _) => return Ok(()),
            (SASL, mechanisms) => mechanisms,
            _ => return Err(LoginError::Method),
        };
        let exchange = Exchange::begin(&mechanisms, end_point)?;
        self.send(frontend::SASL_RESPONSE, &exchange.initial_response()).await?;
        let (SASL_CONTINUE, first) = self.read_authentication().await? else {
            return Err(LoginError::Unproved);
        };
        let (response, signature) = exchange.answer(&first, keys)?;
        self.send(frontend::SASL_RESPONSE, response.as_bytes()).await?;
        let (SASL_FINAL, last) = self.read_authentication().await? else { return Err(LoginError::Unproved) };
        signature.verify(&last, keys)?;
        let (OK, _) = self.read_authentication().await? else { return Err(LoginError::Protocol) };
        Ok(())
    }

    /// Takes one round trip, because sessions wait for this after a change of primary.
    async fn call_all<const N: usize>(
        &mut self,
        calls: &[Vec<u8>; N],
    ) -> Result<[CallResult; N], LoginError> {
        let mut results: [Option<CallResult>; N] = std::array::from_fn(|_| None);
        for _ in 0..CALL_ATTEMPTS {
            let unanswered = calls.iter().zip(&results).filter(|(_, result)| result.is_none());
            let messages: Vec<u8> = unanswered.flat_map(|(call, _)| call).copied().collect();
            stream::send(&mut self.stream, &messages).await?;
            for result in results.iter_mut().filter(|result| result.is_none()) {
                *result = self.read_call_result().await?;
            }
            if results.iter().all(Option::is_some) {
                return Ok(results.map(|result| result.unwrap_or(Err(LoginError::Protocol))));
            }
        }
        Err(io::Error::from(io::ErrorKind::TimedOut).into())
    }

    /// `None` if the call was cancelled.
    async fn read_call_result(&mut self) -> Result<Option<CallResult>, LoginError> {
        let mut result = None;
        loop {
            match self.read().await {
                Ok((backend::FUNCTION_RESULT, body)) => {
                    result = body.get(4..).map(|value| Ok(value.to_vec()));
                }
                Ok((backend::READY_FOR_QUERY, _)) => return Ok(result),
                Ok(_) => return Err(LoginError::Protocol),
                Err(error) if error.sqlstate() == Some(QUERY_CANCELED) => {}
                Err(error) if error.sqlstate() == Some(INSUFFICIENT_PRIVILEGE) => result = Some(Err(error)),
                Err(error) => return Err(error),
            }
        }
    }

    async fn send(&mut self, tag: u8, body: &[u8]) -> io::Result<()> {
        let mut out = Vec::new();
        message::write(&mut out, tag, |out| out.extend_from_slice(body));
        stream::send(&mut self.stream, &out).await
    }

    async fn read_authentication(&mut self) -> Result<(u32, Vec<u8>), LoginError> {
        let body = self.expect(backend::AUTHENTICATION).await?;
        let (code, data) = body.split_first_chunk().ok_or(LoginError::Protocol)?;
        Ok((u32::from_be_bytes(*code), data.to_vec()))
    }

    async fn expect(&mut self, tag: u8) -> Result<Vec<u8>, LoginError> {
        let (found, body) = self.read().await?;
        if found == tag { Ok(body) } else { Err(LoginError::Protocol) }
    }

    /// Keeps the messages that a server may send at any time, and returns the next other one.
    async fn read(&mut self) -> Result<(u8, Vec<u8>), LoginError> {
        loop {
            match stream::read_message(&mut self.stream, MAX_BYTES).await? {
                (backend::ERROR, body) => return Err(LoginError::Refused(body)),
                (tag @ (backend::NOTICE | backend::NOTIFICATION), body) => {
                    if tag == backend::NOTICE && self.notices.len() < MAX_BYTES {
                        message::write(&mut self.notices, tag, |out| out.extend(body));
                    }
                }
                (backend::PARAMETER_STATUS, body) => {
                    let mut fields = Fields(&body);
                    let (name, value) = fields.string().zip(fields.string()).ok_or(LoginError::Protocol)?;
                    self.parameters.retain(|(known, _)| known != name);
                    self.parameters.push((name.to_vec(), value.to_vec()));
                }
                message => return Ok(message),
            }
        }
    }
}
