//! Sends the client's messages to the server, and notes what each can do.

use std::rc::Rc;

use super::{Block, Link, Session, Skip, Step, Tail};
use crate::failure::Failure;
use crate::io::Phase;
use crate::message::{self, Fields, HEADER, Header, NO_TYPES, Status, Target};
use crate::parameters::{ENCODING, STANDARD_STRINGS};
use crate::prepared::Parsed;
use crate::request::{Attempt, Flow, Unanswered};
use crate::rules::Rule;
use crate::sql::{self, Change, Dialect, Kind, Statement};
use crate::tags::frontend;
use crate::{internal, limits};

/// PostgreSQL's own limits, for messages without and with a user's data.
const SMALL_MESSAGE: usize = 10_000 + 1;
const LARGE_MESSAGE: usize = 0x3fff_fffe + 1;
/// The OID of `set_config`.
const SET_CONFIG: u32 = 2078;

/// How many bytes of the message at the start of `unsent` must be there before it can be sent.
pub(super) fn bytes_needed(unsent: &[u8]) -> usize {
    match Header::read(unsent) {
        Some(Header { tag: frontend::QUERY | frontend::PARSE, size }) => size.min(limits::STATEMENT),
        Some(Header { size, .. }) => size.min(limits::BUFFER),
        None => HEADER,
    }
}

fn validate(header: Header) -> Result<(), Failure> {
    let limit = match header.tag {
        frontend::QUERY
        | frontend::PARSE
        | frontend::BIND
        | frontend::FUNCTION_CALL
        | frontend::COPY_DATA => LARGE_MESSAGE,
        frontend::EXECUTE
        | frontend::DESCRIBE
        | frontend::CLOSE
        | frontend::FLUSH
        | frontend::SYNC
        | frontend::TERMINATE
        | frontend::COPY_DONE
        | frontend::COPY_FAIL => SMALL_MESSAGE,
        other => return Err(Failure::UnknownMessage(other)),
    };
    if (HEADER..=limit).contains(&header.size) { Ok(()) } else { Err(Failure::InvalidLength) }
}

/// What becomes of the client's next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Send,
    Drop,
    Wait,
}

impl Session {
    pub(super) fn send_requests(&mut self, step: &mut Step<'_>) {
        while !self.is_closed() {
            let unsent = self.inbox.unsent();
            if self.client_tail.size > 0 && !unsent.is_empty() {
                let count = unsent.len().min(self.client_tail.size);
                if self.client_tail.is_passed_on {
                    step.output.to_server.extend_from_slice(&unsent[..count]);
                }
                self.client_tail.size -= count;
                self.inbox.consume(count);
                self.keep_state_known(step);
                continue;
            }
            match self.send_next(step) {
                Ok(true) => {}
                Ok(false) => break,
                Err(failure) => self.end(&failure, step),
            }
        }
        // As on a direct connection, what a client sent before it left still runs. But it waits for no primary.
        let unsent = self.inbox.unsent();
        let has_work = unsent.len() >= bytes_needed(unsent) && unsent.first() != Some(&frontend::TERMINATE);
        let is_needed =
            has_work && self.abandon_at().is_none_or(|at| step.now < at) || self.is_about_to_release();
        if self.is_client_closed && !is_needed {
            self.close(step);
        }
    }

    /// Returns whether a message was consumed.
    fn send_next(&mut self, step: &mut Step<'_>) -> Result<bool, Failure> {
        let unsent = self.inbox.unsent();
        let Some(header) = Header::read(unsent) else { return Ok(false) };
        if self.is_waiting_for_answers() {
            return Ok(false);
        }
        validate(header)?;
        let count = bytes_needed(unsent);
        if unsent.len() < count {
            return Ok(false);
        }
        let route = if let Some(route) = self.route(header.tag, step) {
            route
        } else {
            let inbox = std::mem::take(&mut self.inbox);
            let (start, following) = inbox.unsent().split_at(count);
            let following = (count == header.size).then_some(following);
            let route = self.note_message(header.tag, &start[HEADER..], following, step);
            self.inbox = inbox;
            route.ok_or(Failure::InvalidFormat)?
        };
        match route {
            Route::Wait => return Ok(false),
            Route::Send => {
                self.write_renamed(header, &self.inbox.unsent()[..count], &mut step.output.to_server);
            }
            Route::Drop => {}
        }
        self.inbox.consume(count);
        self.client_tail = Tail { size: header.size - count, is_passed_on: route == Route::Send };
        Ok(true)
    }

    fn is_waiting_for_answers(&self) -> bool {
        match self.request.flow {
            Flow::CopyIn => matches!(self.link, Link::Lost(_)),
            Flow::Paused => true,
            Flow::Free => self.request.is_complete() || self.request.is_open && !self.is_attached(),
        }
    }

    fn is_attached(&self) -> bool {
        matches!(self.link, Link::Attached(_))
    }

    /// Decides by the message's type and the session's condition. `None` means that the body decides.
    fn route(&mut self, tag: u8, step: &mut Step<'_>) -> Option<Route> {
        if tag == frontend::TERMINATE {
            if self.is_about_to_release() {
                return Some(Route::Wait);
            }
            if self.is_attached() {
                message::write(&mut step.output.to_server, frontend::TERMINATE, |_| {});
            }
            self.close(step);
            return Some(Route::Wait);
        }
        if self.request.flow == Flow::CopyIn {
            if matches!(tag, frontend::COPY_DONE | frontend::COPY_FAIL) {
                self.request.flow = Flow::Free;
            }
            // The server would ignore a Sync here, but not if the `COPY` has just failed.
            return Some(if matches!(tag, frontend::SYNC | frontend::FLUSH) {
                Route::Drop
            } else {
                Route::Send
            });
        }
        if matches!(tag, frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL) {
            return Some(Route::Drop);
        }
        if self.skip != Skip::Nothing {
            self.skip_message(tag, step);
            return Some(Route::Drop);
        }
        if tag == frontend::FLUSH {
            self.request.is_flushed = !self.request.unanswered.is_empty();
            return Some(if self.request.is_flushed { Route::Send } else { Route::Drop });
        }
        let is_open = self.primary.phase == Phase::Open || !self.holds(Rule::HoldUntilOpen);
        if !self.is_attached() || !is_open && self.can_pause() {
            self.hold(step);
            return Some(Route::Wait);
        }
        if self.must_reopen_block && self.exchange.is_none() {
            self.reopen_block(step);
        }
        if self.exchange.is_some() || self.is_closed() {
            return Some(Route::Wait);
        }
        self.held_since = None;
        if !self.request.is_open {
            self.request.open(self.status);
            self.is_block_doubtful &= self.status != Status::Idle;
            self.request.effects.may_commit |= self.is_block_doubtful;
            self.inbox.mark();
        }
        let request = &self.request;
        let is_full = request.unanswered.len() >= limits::UNANSWERED || request.parsed_bytes > limits::ANSWER;
        if is_full && tag != frontend::SYNC && !request.unanswered.is_empty() {
            return Some(self.pause(step));
        }
        None
    }

    fn skip_message(&mut self, tag: u8, step: &mut Step<'_>) {
        let ends_request = tag == frontend::SYNC
            || self.skip == Skip::FromNext && matches!(tag, frontend::QUERY | frontend::FUNCTION_CALL);
        self.skip = if ends_request { Skip::Nothing } else { Skip::UntilSync };
        if ends_request && self.request.is_open {
            message::sync(&mut step.output.to_server);
            self.request.unanswered.push_back(Unanswered::Sync);
        } else if ends_request {
            message::ready_for_query(&mut step.output.to_client, self.status);
        }
    }

    /// Lets the client's next message wait until all earlier ones are answered.
    pub(super) fn pause(&mut self, step: &mut Step<'_>) -> Route {
        message::flush(&mut step.output.to_server);
        self.request.is_flushed = true;
        self.request.flow = Flow::Paused;
        Route::Wait
    }

    /// Answers the client's next message with an error. The server's transaction must fail with it, or the
    /// next Sync would commit what came before.
    pub(super) fn refuse(&mut self, failure: Failure, step: &mut Step<'_>) {
        internal::fail(&mut step.output.to_server);
        self.request.unanswered.push_back(Unanswered::Fail(failure));
        self.pause(step);
    }

    pub(super) fn run_own(&mut self, text: &str, step: &mut Step<'_>) {
        internal::run(&mut step.output.to_server, text.as_bytes(), &[]);
        self.request.unanswered.extend((0..internal::MESSAGES).map(|_| Unanswered::Own));
    }

    /// `following` are the client's bytes behind the message, or `None` if `body` is only its start. Returns `None` if
    /// it is malformed.
    fn note_message(
        &mut self,
        tag: u8,
        body: &[u8],
        following: Option<&[u8]>,
        step: &mut Step<'_>,
    ) -> Option<Route> {
        if self.request.is_converted {
            self.request.pass_commit_point(Rule::WriteIsUnknown, self.config.rules);
            self.request.unanswered.push_back(Unanswered::Query);
            message::sync(&mut step.output.to_server);
            return Some(Route::Drop);
        }
        self.request.effects.may_commit |=
            self.request.commit.was_sent() && tag != frontend::SYNC && self.holds(Rule::NothingBehindCommit);
        self.is_block_doubtful |= matches!(tag, frontend::QUERY | frontend::FUNCTION_CALL)
            && self.request.does_work
            && !self.request.effects.in_block;
        let (mut fields, whole) = (Fields(body), following.is_some());
        let message = match tag {
            frontend::QUERY => self.note_query(if whole { Some(fields.string()?) } else { None }, step),
            frontend::PARSE => {
                let name = fields.name()?;
                let text = if whole { Some(fields.string()?) } else { None };
                self.note_parse(name, text, if whole { fields.0 } else { NO_TYPES }, step)
            }
            frontend::BIND => self.note_bind(fields.name()?, fields.name()?, fields, step),
            frontend::EXECUTE => self.note_execute(fields.name()?, following.unwrap_or_default(), step),
            frontend::DESCRIBE => self.note_describe(fields.u8()?, fields.name()?, step),
            frontend::CLOSE => Some(self.note_close(fields.u8()?, fields.name()?)),
            frontend::FUNCTION_CALL => {
                let hides_setting = fields.u32()? == SET_CONFIG;
                let call = Statement { dirties: true, hides_setting, ..Statement::plain(Kind::Opaque) };
                self.note_execution(&call, step).then_some(Unanswered::FunctionCall)
            }
            _ => {
                self.ask_for_early_ticket(step);
                (!self.request.effects.commits_at_end || self.ensure_ticket(step)).then_some(Unanswered::Sync)
            }
        };
        let Some(message) = message else { return Some(Route::Wait) };
        if message.ends_request() && self.request.effects.commits_at_end {
            self.request.pass_commit_point(Rule::WriteIsUnknown, self.config.rules);
        }
        self.request.does_work |= !matches!(
            message,
            Unanswered::Parse(_)
                | Unanswered::DescribeStatement(_)
                | Unanswered::CloseStatement(_)
                | Unanswered::Sync
        );
        // Since PostgreSQL 18, a Query does not end a transaction that an Execute has begun, as that of
        // `guard_read` has.
        let needs_sync = tag == frontend::QUERY && self.request.attempt == Attempt::AgainReadOnly;
        self.request.unanswered.push_back(message);
        if !needs_sync && self.request.flow != Flow::Paused {
            return Some(Route::Send);
        }
        // The proxy's Sync or Flush must follow the client's message.
        message::write(&mut step.output.to_server, tag, |out| out.extend_from_slice(body));
        if needs_sync {
            // Behind a Query, that Sync leaves the transaction half ended, unless a Parse has taken it up again.
            message::parse(&mut step.output.to_server, internal::NAME, b"", NO_TYPES);
            message::close(&mut step.output.to_server, Target::Statement, internal::NAME);
            message::sync(&mut step.output.to_server);
            self.request.unanswered.extend([Unanswered::Own, Unanswered::Own, Unanswered::Sync]);
        } else {
            self.pause(step);
        }
        Some(Route::Drop)
    }

    // Each `note_` function returns `None` if the message must wait.

    fn note_query(&mut self, text: Option<&[u8]>, step: &mut Step<'_>) -> Option<Unanswered> {
        let statement = self.classify(text);
        // What a Query does to the transaction of earlier messages depends on the server's version.
        let is_alone = !self.request.does_work;
        if is_alone && matches!(statement.kind, Kind::Control | Kind::Read | Kind::Write) {
            self.ask_for_early_ticket(step);
        }
        if is_alone && !self.ensure_ticket_for(&statement, true, step)
            || !self.note_execution(&statement, step)
        {
            return None;
        }
        let request = &self.request;
        let is_lone_write = is_alone && request.effects.commits_at_end && request.awaits_nothing();
        if let Some(text) = text.filter(|_| is_lone_write && self.resolves_commits(step))
            && self.can_convert(&statement, text, step)
        {
            self.convert_query(text, step);
            return None;
        }
        self.guard_read(&statement, step);
        if self.is_first_begin(&statement) {
            self.begin.clear();
            self.begin.extend(text.into_iter().flatten());
        }
        Some(Unanswered::Query)
    }

    fn note_parse(
        &mut self,
        name: &[u8],
        text: Option<&[u8]>,
        types: &[u8],
        step: &mut Step<'_>,
    ) -> Option<Unanswered> {
        let (kept, statement) = match text {
            Some(text) if !name.is_empty() => {
                let (shared, statement) = step.database.texts.share(text, self.current_dialect());
                (Some(shared), statement)
            }
            _ => {
                (text.filter(|text| text.len() <= limits::STATE).map(Rc::from), Rc::new(self.classify(text)))
            }
        };
        if !self.ensure_free(name, step) || !self.ensure_used(&statement, step) {
            return None;
        }
        self.request.parsed_bytes += text.map_or(0, <[u8]>::len) + types.len();
        let parsed = Parsed::new(name, kept, types, statement);
        if let Some(text) = text {
            self.share(&parsed, text, types, step);
        }
        Some(Unanswered::Parse(parsed))
    }

    fn note_bind(
        &mut self,
        portal: &[u8],
        name: &[u8],
        rest: Fields<'_>,
        step: &mut Step<'_>,
    ) -> Option<Unanswered> {
        // A statement without a Parse comes from `PREPARE`, so this is like `EXECUTE`.
        let parsed = self.find_parsed(name).unwrap_or_else(|| {
            Parsed::new(
                name,
                None,
                NO_TYPES,
                Rc::new(Statement { dirties: true, ..Statement::plain(Kind::Write) }),
            )
        });
        if !self.ensure_used(&parsed.statement, step) || !self.ensure_parsed(name, step) {
            return None;
        }
        self.guard_read(&parsed.statement, step);
        if let Some(bound) = parsed.statement.bind(rest) {
            self.add_own_deeds(&bound);
        }
        parsed.was_bound.set(true);
        self.prepared.set_portal(portal, Some(parsed));
        self.request.effects.portals += 1;
        Some(Unanswered::Bind)
    }

    fn note_execute(
        &mut self,
        portal: &[u8],
        mut following: &[u8],
        step: &mut Step<'_>,
    ) -> Option<Unanswered> {
        let parsed = self.prepared.portal(portal).cloned();
        // The portal is a cursor, or it has outlived an error.
        let unknown = Statement {
            dirties: true,
            may_end_block: true,
            may_copy_in: true,
            ..Statement::plain(Kind::Opaque)
        };
        let statement = parsed.as_ref().map_or(&unknown, |parsed| &*parsed.statement);
        let is_last = message::take_message(&mut following).is_some_and(|(tag, _)| tag == frontend::SYNC);
        if !self.ensure_ticket_for(statement, is_last, step) || !self.note_execution(statement, step) {
            return None;
        }
        if let Some(parsed) = parsed.as_ref().filter(|_| self.is_first_begin(statement)) {
            self.begin.clear();
            parsed.copy_text(&mut self.begin);
        }
        // Whether the server answers the next Sync depends on whether it asks for data first.
        if statement.may_copy_in {
            self.request.flow = Flow::Paused;
        }
        Some(Unanswered::Execute)
    }

    fn note_describe(&mut self, target: u8, name: &[u8], step: &mut Step<'_>) -> Option<Unanswered> {
        if target != Target::Statement as u8 {
            return Some(Unanswered::DescribePortal(self.prepared.portal(name).cloned()));
        }
        self.ensure_parsed(name, step).then(|| Unanswered::DescribeStatement(self.find_parsed(name)))
    }

    fn note_close(&mut self, target: u8, name: &[u8]) -> Unanswered {
        if target == Target::Statement as u8 {
            return Unanswered::CloseStatement(name.to_vec());
        }
        self.prepared.set_portal(name, None);
        Unanswered::ClosePortal
    }

    /// Returns false if the statement must wait, or is refused.
    fn note_execution(&mut self, statement: &Statement, step: &mut Step<'_>) -> bool {
        let is_rollback = statement.starts_with_rollback || self.request.effects.rolls_back;
        if self.block == Block::Lost
            && !(is_rollback && self.holds(Rule::RollbackSucceeds))
            && self.holds(Rule::ReportLostBlock)
        {
            if statement.has_commit && self.holds(Rule::RefusedCommitEndsBlock) {
                self.run_own(internal::ROLLBACK, step);
                // If this server is lost too, the client must not be left in a block that it has ended.
                self.request.effects.in_block = false;
            }
            self.refuse(Failure::RolledBack, step);
            return false;
        }
        if self.must_not_run_again(statement, step) {
            self.refuse(Failure::OutcomeUnknown, step);
            return false;
        }
        if !self.ensure_used(statement, step) {
            return false;
        }
        for name in &statement.deallocates {
            self.ensure_deallocatable(name, step);
        }
        self.add_statement(statement, step);
        // `EXECUTE` can name a Parse, which can hold any statement.
        for name in &statement.uses_prepared {
            if let Some(parsed) = self.find_parsed(name) {
                let is_query = matches!(parsed.statement.kind, Kind::Read | Kind::Write)
                    && parsed.statement.usage.bound_settings.is_empty();
                let unreadable = Statement::unreadable();
                self.add_statement(if is_query { &parsed.statement } else { &unreadable }, step);
            }
        }
        true
    }

    /// Whether the client's oldest unanswered message is an unsent Query that commits.
    pub(super) fn is_commit_next(&self) -> bool {
        let is_at_start = !self.request.is_open && self.client_tail.size == 0 && self.skip == Skip::Nothing;
        message::take_message(&mut self.next_request())
            .filter(|(tag, _)| is_at_start && *tag == frontend::QUERY)
            .is_some_and(|(_, body)| self.classify(Fields(body).string()).has_commit)
    }

    fn is_first_begin(&self, statement: &Statement) -> bool {
        statement.kind == Kind::Begin && self.status == Status::Idle && self.request.effects.statements == 1
    }

    fn guard_read(&mut self, statement: &Statement, step: &mut Step<'_>) {
        let is_outside_block = !self.request.effects.in_block;
        if self.request.attempt == Attempt::AgainReadOnly && statement.kind == Kind::Read && is_outside_block
        {
            self.run_own(internal::READ_ONLY, step);
        }
    }

    pub(super) fn classify(&self, text: Option<&[u8]>) -> Statement {
        text.map_or_else(Statement::unreadable, |text| sql::classify(text, self.current_dialect()))
    }

    fn current_dialect(&self) -> Dialect {
        // The server reports a changed setting only at the end of the request.
        let is_unchanged = |name: &[u8]| {
            !self.request.effects.has_unlisted_changes
                && !self.request.changes.iter().any(|change| match change {
                    Change::Set { setting, .. } => setting == name,
                    other => matches!(other, Change::ResetAll | Change::DiscardAll),
                })
        };
        Dialect {
            standard_strings: self.dialect.standard_strings.filter(|_| is_unchanged(STANDARD_STRINGS)),
            ascii_safe: self.dialect.ascii_safe.filter(|_| is_unchanged(ENCODING)),
        }
    }
}
