//! Runs a user's SQL script as the superuser in one database.
//!
//! This session speaks the wire protocol itself, because `tokio-postgres` can log statements and notices,
//! which may contain passwords. The script runs with the settings of its database, except for
//! those that would cancel a long statement or reveal its text. Tested by `tests/servers/script.rs`.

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
use crate::command::stall::{Sample, Stalled, run_unless_stalled};
use crate::files::layout::Layout;
use crate::server::session::{APPLICATION_NAME, running_major};
use crate::settings::SUPERUSER;
use crate::settings::own_sessions::SessionSettings;
use crate::steps::{self, StepKind};

/// The last five settings keep statements and their errors out of the statistics and the server's log.
/// This also covers what `auto_explain` logs, and what the postmaster logs when a backend crashes.
const OPTIONS: &[(&str, &str)] = &[
    ("standard_conforming_strings", "on"),
    ("synchronous_commit", "local"),
    ("log_min_messages", "panic"),
    ("log_statement", "none"),
    ("track_activities", "off"),
    ("pg_stat_statements.track", "none"),
    ("pg_stat_monitor.pgsm_track", "none"),
];

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("no session: the server refused it: {0}")]
    Refused(String),
    #[error("no session within {0:?}")]
    Timeout(Duration),
    #[error("cannot connect to PostgreSQL")]
    Connection(#[from] io::Error),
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

enum StatementOutcome {
    Done { in_transaction: bool },
    Refused(ErrorMessage),
}

struct ErrorMessage {
    message: String,
    /// The position of the error in the statement, in characters. The first character is 1.
    position: Option<usize>,
}

#[derive(Debug)]
pub struct ScriptSession {
    stream: UnixStream,
    buffer: BytesMut,
    process: i32,
}

impl ScriptSession {
    pub async fn open(layout: &Layout, database: &str, timeout: Duration) -> Result<Self, RunError> {
        tokio::time::timeout(timeout, Self::connect(layout, database))
            .await
            .map_err(|_| RunError::Timeout(timeout))?
    }

    async fn connect(layout: &Layout, database: &str) -> Result<Self, RunError> {
        let stream = UnixStream::connect(layout.socket()).await?;
        let mut session = Self { stream, buffer: BytesMut::with_capacity(1024), process: 0 };
        let options = SessionSettings::for_users_sql(running_major(layout).await).with_all(OPTIONS).options();
        let parameters = [
            ("user", SUPERUSER),
            ("database", database),
            ("application_name", APPLICATION_NAME),
            ("client_encoding", "UTF8"),
            ("options", options.as_str()),
        ];
        let mut message = BytesMut::new();
        frontend::startup_message(parameters, &mut message)?;
        session.stream.write_all(&message).await?;
        match session.read_outcome().await? {
            StatementOutcome::Done { .. } => Ok(session),
            StatementOutcome::Refused(error) => Err(RunError::Refused(error.message)),
        }
    }

    /// The backend's pid, to measure progress with [`crate::command::process_work::ProcessWork::of_session`].
    pub fn process(&self) -> i32 {
        self.process
    }

    /// Runs the statements in order and stops at the first error. Also fails if `sample` shows no progress.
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
                self.execute(&statement.text).await.map_err(|source| RunError::Broken { line, source })?;
            steps::report(StepKind::Statement, || "run a statement of a script".to_owned());
            match answer {
                StatementOutcome::Done { in_transaction } => is_open = in_transaction,
                StatementOutcome::Refused(error) => return Err(error.at(statement, script.contents)),
            }
        }
        if is_open {
            return Err(RunError::OpenTransaction { line: current.load(Ordering::Relaxed) });
        }
        Ok(())
    }

    async fn execute(&mut self, statement: &str) -> io::Result<StatementOutcome> {
        let mut message = BytesMut::new();
        frontend::query(statement, &mut message)?;
        self.stream.write_all(&message).await?;
        self.read_outcome().await
    }

    /// Reads messages up to `ReadyForQuery` or the first error. Ignores rows and notices.
    async fn read_outcome(&mut self) -> io::Result<StatementOutcome> {
        /// The status in `ReadyForQuery` inside a transaction. The status for a failed transaction cannot
        /// occur, because the script stops at the first error.
        const IN_TRANSACTION: u8 = b'T';
        loop {
            while let Some(message) = Message::parse(&mut self.buffer)? {
                match message {
                    Message::ReadyForQuery(body) => {
                        return Ok(StatementOutcome::Done {
                            in_transaction: body.status() == IN_TRANSACTION,
                        });
                    }
                    Message::BackendKeyData(body) => self.process = body.process_id(),
                    Message::ErrorResponse(body) => {
                        return Ok(StatementOutcome::Refused(ErrorMessage::read(&body)?));
                    }
                    Message::CopyInResponse(_) | Message::CopyOutResponse(_) => {
                        let message = "COPY with stdin or stdout does not work here".to_owned();
                        return Ok(StatementOutcome::Refused(ErrorMessage { message, position: None }));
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

impl ErrorMessage {
    fn read(body: &ErrorResponseBody) -> io::Result<Self> {
        let (mut error, mut fields) = (Self { message: String::new(), position: None }, body.fields());
        while let Some(field) = fields.next()? {
            let text = String::from_utf8_lossy(field.value_bytes());
            match field.type_() {
                b'M' => error.message = text.into_owned(),
                b'P' => error.position = text.parse().ok(),
                _ => {}
            }
        }
        Ok(error)
    }

    /// Adds the script's line number to the error. If the script comes from a Secret, also removes the quoted
    /// part of PostgreSQL's message, because that part may be a password.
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
    fn an_error_names_the_line_and_quotes_nothing_from_a_secret() {
        let text = "-- passwords\n\nCREATE ROLE a\n  PASSWORD hunter\"2";
        let refused = |contents| {
            let statement = Statement { text: text.get(14..).unwrap().to_owned(), line: 3 };
            let message = "syntax error at or near \"hunter\"2\" in this".to_owned();
            ErrorMessage { message, position: Some(26) }.at(&statement, contents).to_string()
        };
        assert_eq!(refused(Contents::Public), "line 4: syntax error at or near \"hunter\"2\" in this");
        assert_eq!(refused(Contents::Secret), "line 4: syntax error at or near \"…\" in this");
        assert_eq!(without_quotes("out of memory"), "out of memory");
    }
}
