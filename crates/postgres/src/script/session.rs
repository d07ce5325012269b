//! Runs a script as the superuser in one database.
//!
//! The driver of the agent's other sessions can log statements and notices, so this session exchanges the few messages
//! of the protocol itself. The script runs with the settings of its database, except those that would end a long
//! statement or show statements to others. Tested by `tests/servers/script.rs`.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{ErrorResponseBody, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::{Contents, Script, Statement};
use crate::layout::Layout;
use crate::session::APPLICATION_NAME;
use crate::settings::SUPERUSER;
use crate::stall::{Sample, Stalled, run_unless_stalled};
use crate::steps::{self, StepKind};

/// Keeps statements and their errors out of the server's log (even those that libraries such as `auto_explain` write),
/// out of `pg_stat_statements`, and out of the postmaster's message about a crashed process.
const OPTIONS: &str = "-c statement_timeout=0 -c lock_timeout=0 -c default_transaction_read_only=off \
     -c standard_conforming_strings=on -c synchronous_commit=local -c log_min_messages=fatal -c log_statement=none \
     -c track_activities=off -c pg_stat_statements.track=none";

/// Why a script failed.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("no session: the server refused it: {0}")]
    Refused(String),
    #[error("no session within {0:?}")]
    Timeout(Duration),
    #[error("cannot connect to PostgreSQL")]
    Connection(#[source] io::Error),
    #[error(
        "line {line}: the connection broke, perhaps since this statement needs more memory than there is"
    )]
    Broken { line: usize, source: io::Error },
    #[error("line {line}: {message}")]
    Statement { line: usize, message: String },
    #[error("line {line}: the transaction is still open after the last statement: add COMMIT")]
    OpenTransaction { line: usize },
    #[error("line {line}: {stalled}")]
    Stalled { line: usize, stalled: Stalled },
}

/// The server's answer to a statement.
enum Answer {
    Done { in_transaction: bool },
    Refused(Refusal),
}

/// An error message of the server.
struct Refusal {
    message: String,
    /// The position in the statement, in characters from 1.
    position: Option<usize>,
}

/// A session for one script.
#[derive(Debug)]
pub struct ScriptSession {
    stream: UnixStream,
    buffer: BytesMut,
    process: i32,
}

impl ScriptSession {
    /// Connects to the member's own server.
    pub async fn open(layout: &Layout, database: &str, bound: Duration) -> Result<Self, RunError> {
        tokio::time::timeout(bound, Self::connect(layout, database))
            .await
            .map_err(|_| RunError::Timeout(bound))?
    }

    async fn connect(layout: &Layout, database: &str) -> Result<Self, RunError> {
        let stream = UnixStream::connect(layout.socket()).await.map_err(RunError::Connection)?;
        let mut session = Self { stream, buffer: BytesMut::with_capacity(1024), process: 0 };
        let parameters = [
            ("user", SUPERUSER),
            ("database", database),
            ("application_name", APPLICATION_NAME),
            ("client_encoding", "UTF8"),
            ("options", OPTIONS),
        ];
        let mut message = BytesMut::new();
        frontend::startup_message(parameters, &mut message).map_err(RunError::Connection)?;
        session.stream.write_all(&message).await.map_err(RunError::Connection)?;
        match session.answer().await.map_err(RunError::Connection)? {
            Answer::Done { .. } => Ok(session),
            Answer::Refused(refusal) => Err(RunError::Refused(refusal.message)),
        }
    }

    /// The process id of the session, by which progress can be measured
    /// ([`crate::process_work::ProcessWork::of_session`]).
    pub fn process(&self) -> i32 {
        self.process
    }

    /// Runs all statements up to the first that fails. Also fails if `sample` shows no progress.
    pub async fn run(mut self, script: &Script, sample: impl FnMut() -> Sample) -> Result<(), RunError> {
        let current = AtomicUsize::new(0);
        let done = run_unless_stalled(self.run_all(script, &current), sample).await;
        done.unwrap_or_else(|stalled| {
            Err(RunError::Stalled { line: current.load(Ordering::Relaxed), stalled })
        })
    }

    async fn run_all(&mut self, script: &Script, current: &AtomicUsize) -> Result<(), RunError> {
        let mut is_open = false;
        for statement in &script.statements {
            let line = statement.line;
            current.store(line, Ordering::Relaxed);
            let answer =
                self.ask(&statement.text).await.map_err(|source| RunError::Broken { line, source })?;
            steps::report(StepKind::Statement, || "run a statement of a script".to_owned());
            match answer {
                Answer::Done { in_transaction } => is_open = in_transaction,
                Answer::Refused(refusal) => return Err(refusal.at(statement, script.contents)),
            }
        }
        if is_open {
            return Err(RunError::OpenTransaction { line: current.load(Ordering::Relaxed) });
        }
        Ok(())
    }

    async fn ask(&mut self, statement: &str) -> io::Result<Answer> {
        let mut message = BytesMut::new();
        frontend::query(statement, &mut message)?;
        self.stream.write_all(&message).await?;
        self.answer().await
    }

    /// Reads an answer to its end. Ignores rows and notices.
    async fn answer(&mut self) -> io::Result<Answer> {
        /// The status in `ReadyForQuery` within a transaction. A failed transaction has already caused an error.
        const IN_TRANSACTION: u8 = b'T';
        loop {
            while let Some(message) = Message::parse(&mut self.buffer)? {
                match message {
                    Message::ReadyForQuery(body) => {
                        return Ok(Answer::Done { in_transaction: body.status() == IN_TRANSACTION });
                    }
                    Message::BackendKeyData(body) => self.process = body.process_id(),
                    Message::ErrorResponse(body) => return Ok(Answer::Refused(Refusal::read(&body)?)),
                    Message::CopyInResponse(_) | Message::CopyOutResponse(_) => {
                        let message = "COPY with stdin or stdout does not work here".to_owned();
                        return Ok(Answer::Refused(Refusal { message, position: None }));
                    }
                    Message::AuthenticationCleartextPassword
                    | Message::AuthenticationMd5Password(_)
                    | Message::AuthenticationSasl(_) => {
                        return Err(io::Error::other("it asks for a password"));
                    }
                    _ => {}
                }
            }
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

impl Refusal {
    fn read(body: &ErrorResponseBody) -> io::Result<Self> {
        let (mut refusal, mut fields) = (Self { message: String::new(), position: None }, body.fields());
        while let Some(field) = fields.next()? {
            let text = String::from_utf8_lossy(field.value_bytes());
            match field.type_() {
                b'M' => refusal.message = text.into_owned(),
                b'P' => refusal.position = text.parse().ok(),
                _ => {}
            }
        }
        Ok(refusal)
    }

    /// Adds the line in the file to the error. Removes quoted text if the file is a Secret: it may be a password, for
    /// example one whose quotes are missing.
    fn at(self, statement: &Statement, contents: Contents) -> RunError {
        let before = self.position.map_or(0, |position| position.saturating_sub(1));
        let lines = statement.text.chars().take(before).filter(|letter| *letter == '\n').count();
        let message = match contents {
            Contents::Public => self.message,
            Contents::Secret => without_quotes(&self.message),
        };
        RunError::Statement { line: statement.line + lines, message }
    }
}

fn without_quotes(message: &str) -> String {
    match (message.split_once('"'), message.rsplit_once('"')) {
        (Some((before, _)), Some((_, after))) => format!("{before}\"…\"{after}"),
        _ => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_the_line_in_the_file_and_of_a_secret_no_word() {
        let text = "-- passwords\n\nCREATE ROLE a\n  PASSWORD hunter\"2";
        let refused = |contents| {
            let statement = Statement { text: text.get(14..).unwrap().to_owned(), line: 3 };
            let message = "syntax error at or near \"hunter\"2\" in this".to_owned();
            Refusal { message, position: Some(26) }.at(&statement, contents).to_string()
        };
        assert_eq!(refused(Contents::Public), "line 4: syntax error at or near \"hunter\"2\" in this");
        assert_eq!(refused(Contents::Secret), "line 4: syntax error at or near \"…\" in this");
        assert_eq!(without_quotes("out of memory"), "out of memory");
    }
}
