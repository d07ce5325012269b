//! One client with its session and its server connection, and the checks of each step of that session.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use session::internal::NAME;
use session::verdict::Verdict;
use session::{Action, Database, Input, Login, Occurrence, Output, Phase, Session};

use super::connection::{Connection, Health, is_part_of_reset};
use crate::client::{Client, Step};
use crate::protocol::{Framer, Message};
use crate::sql::{self, Class};
use crate::table::{BUFFER, Circumstances, Observer, Outcomes};

/// The most bytes that move at once.
pub(super) const LARGEST_CHUNK: usize = 16 * 1024;

/// What a seat must know of the world to judge a step.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Situation {
    pub(super) now: Duration,
    pub(super) phase: Phase,
    pub(super) has_function: bool,
    pub(super) has_dblink: bool,
    pub(super) knows_views: bool,
    pub(super) resolves_commits: bool,
    pub(super) function_may_appear: bool,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Seat<'a> {
    pub(super) session: Session,
    pub(super) client: Client,
    pub(super) script: &'a [Step],
    pub(super) paused_until: Duration,
    /// When the client last sent or got something.
    pub(super) progress_at: Duration,
    pub(super) to_client: Vec<u8>,
    pub(super) connection: Option<Connection>,
    /// What the last step has returned to the pool.
    pub(super) released: Option<(Connection, Login)>,
    /// What the server and the proxy have read on the pool's connections since the last loss.
    pub(super) bytes_so_far: (usize, usize),
    /// How many connections the session has lost.
    pub(super) earlier_connections: usize,
    /// Counts the actions that make a login under way obsolete.
    pub(super) attempt: u64,
    pub(super) is_closed: bool,
    pub(super) has_left: bool,
    pub(super) was_quiet: bool,
    pub(super) was_terminated: bool,
    /// The proxy itself has dropped the connection, which ends the session only if the run goes on.
    pub(super) may_outlive_termination: bool,
    pub(super) awaits_verdict: bool,
    has_verdict: bool,
    /// A reset precedes the request on its connection, and the client has had no answer since.
    is_behind_reset: bool,
    /// The run of the last connection.
    pub(super) run: u64,
    /// Whether the last step has sent a statement of the client.
    pub(super) has_executed: bool,
    pub(super) answers_given: usize,
    /// The answers, counted from 1, between the verdict that a commit has succeeded and the next connection.
    pub(super) answered_by_verdict: Vec<usize>,
    pub(super) allowed: Outcomes,
    pub(super) observer: Observer,
    /// The sizes of the messages to the first connection.
    pub(super) sizes_to_server: Vec<usize>,
    sent_to_client: Framer,
    sent_to_server: Framer,
    /// The bytes that the session has taken since it last gave any.
    intake: usize,
}

impl<'a> Seat<'a> {
    pub(super) fn new(session: Session, connection: Option<Connection>, script: &'a [Step]) -> Self {
        Self {
            session,
            client: Client::default(),
            script,
            paused_until: Duration::ZERO,
            progress_at: Duration::ZERO,
            to_client: Vec::new(),
            connection,
            released: None,
            bytes_so_far: (0, 0),
            earlier_connections: 0,
            attempt: 0,
            is_closed: false,
            has_left: false,
            was_quiet: false,
            was_terminated: false,
            may_outlive_termination: false,
            awaits_verdict: false,
            has_verdict: false,
            is_behind_reset: false,
            run: 1,
            has_executed: false,
            answers_given: 0,
            answered_by_verdict: Vec::new(),
            allowed: Outcomes::new(),
            observer: Observer::default(),
            sizes_to_server: Vec::new(),
            sent_to_client: Framer::default(),
            sent_to_server: Framer::default(),
            intake: 0,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_closed || (self.script.is_empty() && !self.client.is_waiting())
    }

    pub(super) fn step(
        &mut self,
        input: Input<'_>,
        situation: Situation,
        database: &mut Database,
        log: &mut impl FnMut(std::fmt::Arguments<'_>),
    ) -> Result<Vec<Action>> {
        if let Input::Client(bytes) | Input::Server(bytes) = input {
            self.intake += bytes.len();
        }
        let is_answer = matches!(input, Input::Server(_));
        let mut output = Output::default();
        self.session.step(input, situation.now, database, &mut output);
        let resolves_commits = situation.resolves_commits && database.was_scanned();
        let knows_views = situation.knows_views && database.was_scanned();
        let situation = Situation { knows_views, resolves_commits, ..situation };
        let given_before = self.answers_given;
        let detaches = output.actions.contains(&Action::Detach);
        let reports = |occurrence| output.actions.contains(&Action::Report(occurrence));
        // The server skips a request whose reset fails. The ledger shows if it did run.
        if detaches && is_answer && self.is_behind_reset && !reports(Occurrence::RanAgain) {
            self.observer.forget_skipped_request();
        }
        self.is_behind_reset &= !detaches && output.to_client.is_empty();
        self.follow_to_client(&output.to_client, detaches && self.connection.is_some(), situation, log)?;
        self.has_verdict = reports(Occurrence::Judged(Verdict::Committed))
            || self.has_verdict && !reports(Occurrence::Carried);
        if self.has_verdict {
            self.answered_by_verdict.extend(given_before + 1..=self.answers_given);
        }
        if detaches {
            // Its client is still between transactions, and goes on with another connection of the pool.
            self.may_outlive_termination |=
                self.was_terminated && self.connection.as_ref().is_some_and(Connection::is_resetting);
            self.earlier_connections += usize::from(self.connection.take().is_some());
            (self.sent_to_server, self.bytes_so_far) = (Framer::default(), (0, 0));
        }
        if let Some(login) = output.released.take() {
            let connection = self.connection.take().context("the session has no connection to return")?;
            ensure!(
                !connection.backend.in_transaction(),
                "a connection returns to the pool in a transaction"
            );
            self.observer.settle(false);
            self.bytes_so_far = (connection.read_by_server, connection.read_by_proxy);
            self.was_terminated = false;
            self.released = Some((connection, login));
        }
        self.follow_to_server(&output.to_server, situation, log)?;
        if !output.to_client.is_empty() || !output.to_server.is_empty() {
            self.intake = 0;
        }
        self.check_memory()?;
        if let Some(connection) =
            self.connection.as_ref().filter(|connection| connection.health == Health::Alive)
        {
            if connection.is_idle() {
                self.observer.settle(connection.backend.is_pinned());
            }
            let is_busy = connection.backend.in_block() || self.observer.has_statement_in_flight();
            ensure!(
                !is_busy || !self.session.is_quiet() || output.actions.contains(&Action::Close),
                "the session is quiet in a transaction"
            );
        }
        Ok(output.actions)
    }

    /// If the step `loses` its connection, notes what was under way before each error of the proxy.
    fn follow_to_client(
        &mut self,
        bytes: &[u8],
        mut loses: bool,
        situation: Situation,
        log: &mut impl FnMut(std::fmt::Arguments<'_>),
    ) -> Result<()> {
        self.to_client.extend_from_slice(bytes);
        self.sent_to_client.push(bytes);
        let is_pinned = self.connection.as_ref().is_some_and(|connection| connection.backend.is_pinned());
        while let Some(message) = self.sent_to_client.pop() {
            log(format_args!("  client <- {message}"));
            self.answers_given += 1;
            ensure!(message.is_valid_answer(), "the client got a malformed message: {message:?}");
            if loses && message.tag == b'E' && !message.is_from_model() {
                let circumstances = self.circumstances(false, situation);
                self.allowed.extend(self.observer.outcomes(&self.client.acts, circumstances));
                loses = !message.is_fatal() && message.sqlstate() != Some("08007");
            }
            self.observer.follow_to_client(&message, &self.client.acts, is_pinned);
        }
        let partial = self.sent_to_client.partial();
        if loses {
            let circumstances = self.circumstances(!partial.is_empty(), situation);
            self.allowed.extend(self.observer.lose_connection(&self.client.acts, circumstances));
            self.was_quiet = false;
        }
        Ok(())
    }

    fn circumstances(&self, has_half_a_message: bool, situation: Situation) -> Circumstances {
        Circumstances {
            has_half_a_message,
            run_goes_on: self.was_terminated,
            was_quiet: self.was_quiet,
            function_may_appear: situation.function_may_appear,
            has_dblink: situation.has_dblink,
            ticket_lacks_id: self.connection.as_ref().is_some_and(|it| it.backend.ticket_lacks_id),
        }
    }

    fn follow_to_server(
        &mut self,
        bytes: &[u8],
        situation: Situation,
        log: &mut impl FnMut(std::fmt::Arguments<'_>),
    ) -> Result<()> {
        self.has_executed = false;
        let Some(connection) = &mut self.connection else {
            ensure!(bytes.is_empty(), "the session writes to a connection that it does not have");
            return Ok(());
        };
        connection.to_server.extend_from_slice(bytes);
        self.sent_to_server.push(bytes);
        while let Some(message) = self.sent_to_server.pop() {
            // Of the proxy's own statements, Parse and Bind say everything.
            if matches!(message.tag, b'P' | b'B')
                || !message.body.windows(NAME.len()).any(|part| part == NAME)
            {
                log(format_args!("  server <- {message}"));
            }
            if self.earlier_connections == 0 {
                self.sizes_to_server.push(message.size());
            }
            self.is_behind_reset |= is_part_of_reset(&message);
            connection.follow_reset(&message);
            self.observer.follow_names(&message, |name| connection.backend.has_statement(name));
            let begins = !self.observer.is_in_block() && !self.observer.has_statement_in_flight();
            let message = converted_query(&message).unwrap_or(message);
            let Some(times) = self.observer.follow_to_server(
                &message,
                &self.client.acts,
                situation.has_function,
                situation.resolves_commits,
                situation.knows_views,
            ) else {
                continue;
            };
            self.has_executed = true;
            ensure!(
                times <= 1 || !situation.has_dblink || !self.observer.has_sent_write(),
                "{message} runs again although the database has dblink"
            );
            ensure!(times <= 2, "{message} runs for the third time");
            // A Bind has begun the transaction of an Execute.
            ensure!(
                !begins || message.tag != b'Q' || situation.phase == Phase::Open,
                "{message} begins a transaction while the run is {:?}",
                situation.phase
            );
        }
        Ok(())
    }

    /// A session may take bytes without giving any, if it drops them. Its `Debug` text tells: it has a comma for
    /// each byte that it keeps.
    fn check_memory(&mut self) -> Result<()> {
        const LIMIT: usize = 2 * (BUFFER + LARGEST_CHUNK);
        if self.intake > LIMIT {
            self.intake = 0;
            let kept = format!("{:?}", self.session).matches(',').count();
            ensure!(kept <= LIMIT, "the session keeps {kept} bytes");
        }
        Ok(())
    }
}

/// The Query that a Parse of the proxy stands for.
fn converted_query(message: &Message) -> Option<Message> {
    let mut fields = message.reader();
    let text = (message.tag == b'P' && fields.text().as_bytes() == NAME).then(|| fields.text())?;
    matches!(&sql::parse(&text)?[..], [sql] if sql.class() == Class::Write || sql.is_view_with_effect())
        .then(|| Message::query(text))
}
