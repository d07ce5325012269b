//! Passes the server's messages on to the client, and follows what they say.
//!
//! Answers are withheld until their request is complete, so that it can still run again. A withheld answer is
//! not even interpreted, so the session always knows exactly as much as the client.

use std::rc::Rc;

use super::commit::is_unreplicated;
use super::reset::ResetProgress;
use super::{Block, Link, Session, Skip, Step, Tail};
use crate::failure::Failure;
use crate::message::{self, Fields, HEADER, Header, Severity, Status, error_field};
use crate::obstacle::Cause;
use crate::prepared::{Columns, digest};
use crate::request::{Attempt, Commit, Flow, Unanswered};
use crate::residue::Shared;
use crate::rules::Rule;
use crate::sql::{Change, Kind};
use crate::tags::{backend, field};
use crate::ticket_query::{TicketQueries, TicketRow};
use crate::{internal, limits, parameters};

/// An unknown name, an unknown schema, and a failed block.
const BEFORE_EXECUTION: [&[u8]; 3] = [b"42", b"3F", b"25P02"];
const NO_SUCH_STATEMENT: &[u8] = b"26000";
const STALE_STATEMENT: &[u8] = b"0A000";

pub(super) fn is_fatal(tag: u8, body: &[u8]) -> bool {
    tag == backend::ERROR && matches!(error_field(body, field::SEVERITY), Some(b"FATAL" | b"PANIC"))
}

/// Whether this is the warning with which a server process ends in an immediate shutdown or a crash.
pub(super) fn is_last_warning(tag: u8, body: &[u8]) -> bool {
    tag == backend::NOTICE && matches!(error_field(body, field::SQLSTATE), Some(b"57P01" | b"57P02"))
}

enum Ahead {
    /// This many bytes may be passed on.
    Release(usize),
    Wait,
    /// The server has ended the connection, does not speak the protocol, or leaves a commit in doubt.
    End,
}

fn look_ahead(bytes: &[u8], withhold: bool, ends_at_warning: bool) -> Ahead {
    let mut end = 0;
    while let Some(Header { tag, size }) = Header::read(&bytes[end..]) {
        if size < HEADER {
            return Ahead::End;
        }
        let start = end;
        end += size;
        // An error or a notice may be the server's last, so a small one is read first.
        if end > limits::BUFFER
            && !(matches!(tag, backend::ERROR | backend::NOTICE) && start.max(size) <= limits::BUFFER)
        {
            return Ahead::Release(end);
        }
        let Some(body) = bytes.get(start + HEADER..end) else { break };
        if is_fatal(tag, body) || ends_at_warning && is_unreplicated(tag, body) {
            return Ahead::End;
        }
        if !is_last_warning(tag, body)
            && (!withhold
                || matches!(
                    tag,
                    backend::READY_FOR_QUERY | backend::ERROR | backend::NOTICE | backend::COPY_IN
                ))
        {
            return Ahead::Release(end);
        }
    }
    Ahead::Wait
}

impl Session {
    pub(super) fn receive_answers(&mut self, bytes: &[u8], step: &mut Step<'_>) {
        if !matches!(self.link, Link::Attached(_) | Link::Restoring(_)) {
            return;
        }
        let mut waiting = std::mem::take(&mut self.answers);
        let has_ended;
        if waiting.is_empty() {
            let mut rest = bytes;
            has_ended = self.read_answers(&mut rest, step);
            waiting.extend_from_slice(rest);
        } else {
            waiting.extend_from_slice(bytes);
            let mut rest = &waiting[..];
            has_ended = self.read_answers(&mut rest, step);
            waiting.drain(..waiting.len() - rest.len());
        }
        if waiting.is_empty() && !self.request.is_open {
            waiting.shrink_to(limits::IDLE_BUFFER);
        }
        self.answers = waiting;
        if has_ended {
            self.lose_server(step);
        }
    }

    /// Takes what it can from `bytes`. Returns whether the rest ends the connection.
    pub(super) fn read_answers(&mut self, bytes: &mut &[u8], step: &mut Step<'_>) -> bool {
        match self.follow_reset(bytes) {
            ResetProgress::Over => {}
            ResetProgress::Waiting => return false,
            ResetProgress::Failed => {
                *bytes = &[];
                self.give_up_reset(step);
            }
        }
        let mut released = 0_usize;
        while !bytes.is_empty() && !self.is_closed() {
            if self.server_tail.size == 0 {
                if released == 0 {
                    // No client hears of the commits in the proxy's own requests.
                    let ends_at_warning = self.exchange.is_none() && self.holds(Rule::WarningIsNoSuccess);
                    released = match look_ahead(bytes, self.is_withholding(), ends_at_warning) {
                        Ahead::Release(count) => count,
                        Ahead::Wait => return false,
                        Ahead::End if !self.holds(Rule::KeepFatalBack) => bytes.len(),
                        Ahead::End => return true,
                    };
                }
                let Some(Header { tag, size }) = Header::read(bytes) else { return false };
                let is_data =
                    matches!(tag, backend::DATA_ROW | backend::COPY_DATA | backend::FUNCTION_RESULT)
                        && self.exchange.is_none();
                let count = size.min(if is_data { limits::BUFFER } else { limits::ANSWER });
                let Some(body) = bytes.get(HEADER..count) else { return false };
                let is_passed_on = self.follow_answer(tag, body, count == size, step);
                self.server_tail = Tail { size, is_passed_on };
            }
            let (part, rest) = bytes.split_at(bytes.len().min(self.server_tail.size));
            if self.server_tail.is_passed_on {
                step.output.to_client.extend_from_slice(part);
            }
            self.server_tail.size -= part.len();
            released = released.saturating_sub(part.len());
            *bytes = rest;
        }
        false
    }

    fn is_withholding(&self) -> bool {
        let request = &self.request;
        !request.unanswered.is_empty()
            && !request.is_flushed
            && !request.is_answered
            && !request.effects.is_opaque
    }

    /// Returns whether the client gets the message. `body` is only the start of one that is not `whole`.
    fn follow_answer(&mut self, tag: u8, body: &[u8], whole: bool, step: &mut Step<'_>) -> bool {
        let request = &mut self.request;
        if matches!(tag, backend::NOTIFICATION | backend::PARAMETER_STATUS | backend::READY_FOR_QUERY)
            && !request.command_tag.is_empty()
        {
            let command_tag = std::mem::take(&mut request.command_tag);
            message::write(&mut step.output.to_client, backend::COMMAND_COMPLETE, |out| {
                out.extend_from_slice(&command_tag);
            });
            request.commit = Commit::Acknowledged;
        }
        match tag {
            backend::NOTIFICATION => true,
            backend::PARAMETER_STATUS => self.follow_parameter(body),
            _ if self.exchange.is_some() => {
                self.follow_exchange(tag, body, whole, step);
                false
            }
            backend::NOTICE => self
                .request
                .unanswered
                .front()
                .is_none_or(|it| !it.is_own() || matches!(it, Unanswered::Converted)),
            backend::ERROR => self.follow_error(body, step),
            backend::READY_FOR_QUERY
                if matches!(self.request.unanswered.front(), Some(Unanswered::OwnSync)) =>
            {
                self.request.unanswered.pop_front();
                false
            }
            backend::READY_FOR_QUERY if self.request.has_sync_behind_query() => {
                self.request.unanswered.pop_front();
                self.prepared.remove(b"");
                false
            }
            backend::READY_FOR_QUERY => {
                self.finish_request(Status::read(body), step);
                true
            }
            _ => self.follow_result(tag, body, step),
        }
    }

    fn follow_parameter(&mut self, body: &[u8]) -> bool {
        let mut fields = Fields(body);
        let (Some(name), Some(value)) = (fields.string(), fields.string()) else { return true };
        if let Link::Restoring(login) = &mut self.link {
            parameters::set(&mut login.parameters, name, value);
            return false;
        }
        if let Some(loan) = &mut self.loan {
            parameters::set(&mut loan.login.parameters, name, value);
        }
        self.set_parameter(name, value);
        true
    }

    /// Returns whether the value is new to the client.
    pub(super) fn set_parameter(&mut self, name: &[u8], value: &[u8]) -> bool {
        if !parameters::set(&mut self.parameters, name, value) {
            return false;
        }
        (self.dialect, self.settings_digest) = (parameters::dialect(&self.parameters), None);
        match name {
            parameters::ENCODING => self.prepared.forget_texts(|text| !text.is_ascii()),
            parameters::STANDARD_STRINGS => self.prepared.forget_texts(|text| text.contains(&b'\\')),
            _ => {}
        }
        true
    }

    fn follow_result(&mut self, tag: u8, body: &[u8], step: &mut Step<'_>) -> bool {
        let request = &mut self.request;
        match (tag, request.unanswered.front()) {
            (backend::DATA_ROW, Some(Unanswered::Ticket)) => request.read_ticket(body),
            (backend::DATA_ROW, Some(Unanswered::EarlyTicket(term))) => {
                self.early_ticket.row = TicketRow::read(body, *term).unwrap_or_default();
            }
            _ => {}
        }
        let Some(first) = request.unanswered.front() else { return true };
        let is_own = first.is_own()
            && !matches!((tag, first), (backend::ROW_DESCRIPTION | backend::DATA_ROW, Unanswered::Converted));
        match (tag, first) {
            (backend::PORTAL_SUSPENDED, _) => request.effects.does_more_than_read = true,
            (backend::COMMAND_COMPLETE, Unanswered::Converted) => request.command_tag = body.to_vec(),
            // Only the commit point and a Sync can be left, because the ticket's messages are more.
            (backend::COMMAND_COMPLETE, _)
                if !is_own && request.commit.was_sent() && request.unanswered.len() <= 2 =>
            {
                request.commit = Commit::Acknowledged;
            }
            _ => {}
        }
        let completes = match (tag, first) {
            (backend::PARAMETER_DESCRIPTION, _) => {
                request.parameter_description = body.to_vec();
                return false;
            }
            (backend::COPY_IN, _) => {
                request.flow = Flow::CopyIn;
                false
            }
            (_, Unanswered::Query | Unanswered::FunctionCall | Unanswered::Sync) => false,
            _ => message::completes(tag),
        };
        if tag == backend::COMMAND_COMPLETE {
            self.follow_command_tag(body);
        }
        let message = if completes { self.request.unanswered.pop_front() } else { None };
        let only_prepares = message.is_some_and(|message| self.follow_completion(message, body, step));
        let request = &mut self.request;
        if only_prepares && !request.is_answered {
            self.inbox.skip_answered();
        } else if !is_own {
            request.is_answered = true;
        }
        if request.unanswered.is_empty() {
            (request.flow, request.is_flushed, request.parsed_bytes) = (Flow::Free, false, 0);
            if !request.does_work && self.client_tail.size == 0 {
                self.inbox.mark();
            }
        }
        !is_own
    }

    /// Returns whether the message was the client's, and only concerned a prepared statement.
    fn follow_completion(&mut self, message: Unanswered, body: &[u8], step: &mut Step<'_>) -> bool {
        match message {
            Unanswered::Parse(parsed) => {
                self.note_shared(&parsed, Shared::Of(Rc::downgrade(&parsed)));
                self.prepared.insert(parsed);
            }
            Unanswered::CloseStatement(name) => {
                self.prepared.remove(&name);
                self.state.deallocate(&name);
            }
            Unanswered::DescribeStatement(parsed) => {
                let types = std::mem::take(&mut self.request.parameter_description);
                message::write(&mut step.output.to_client, backend::PARAMETER_DESCRIPTION, |out| {
                    out.extend_from_slice(&types);
                });
                if let Some(parsed) = parsed {
                    parsed.described_types.set(Some(digest(&types)));
                    parsed.types.replace(types);
                    parsed.columns.set(Some(Columns::read(body)));
                }
            }
            Unanswered::Converted => {
                self.prepared.remove(b"");
                return false;
            }
            Unanswered::DescribePortal(Some(parsed)) => {
                parsed.columns.set(Some(Columns::read(body)));
                return false;
            }
            Unanswered::Recheck(parsed) => {
                let types = digest(std::mem::take(&mut self.request.parameter_description));
                self.note_shared(&parsed, Shared::parsed_again(&parsed, types, Columns::read(body)));
                let is_same = parsed.columns.get().is_none_or(|columns| columns == Columns::read(body));
                // PostgreSQL too lets the columns of `FETCH` and `EXECUTE` change.
                let is_query =
                    parsed.statement.uses_prepared.is_empty() && parsed.statement.kind != Kind::Opaque;
                if is_same || !is_query || !self.holds(Rule::CompareColumns) {
                    parsed.is_on_server.set(true);
                    if parsed.shared_name.get().is_some() {
                        parsed.described_types.set(Some(types));
                        parsed.columns.set(Some(Columns::read(body)));
                    }
                } else {
                    self.refuse(Failure::ColumnsChanged, step);
                }
                return false;
            }
            _ => return false,
        }
        true
    }

    /// Follows the commands whose effect does not wait for a commit.
    fn follow_command_tag(&mut self, body: &[u8]) {
        match body {
            b"DEALLOCATE ALL\0" | b"DISCARD ALL\0" => {
                self.prepared.remove_named();
                self.state.deallocate_all();
                self.forget_all_shared();
                self.ticket_queries = TicketQueries::default();
            }
            b"DEALLOCATE\0" => {
                if let Some(name) = self.request.deallocates.pop_front() {
                    self.prepared.remove(&name);
                    self.state.deallocate(&name);
                }
            }
            b"ROLLBACK\0" if !self.request.unanswered.front().is_some_and(Unanswered::is_own) => {
                self.block = Block::Ordinary;
            }
            _ => {}
        }
    }

    fn follow_error(&mut self, body: &[u8], step: &mut Step<'_>) -> bool {
        let sqlstate = error_field(body, field::SQLSTATE);
        // The first attempt may have committed, whatever has stopped this one.
        if self.request.attempt == Attempt::AgainReadOnly {
            self.end(&Failure::OutcomeUnknown, step);
            return false;
        }
        let is_ticket = matches!(self.request.unanswered.front(), Some(Unanswered::Ticket));
        if is_ticket && self.take_commit_back(sqlstate, step) {
            return false;
        }
        // Clients can call a function before their migration has made it. It must still be looked for then.
        let has_not_run =
            sqlstate.is_some_and(|code| BEFORE_EXECUTION.iter().any(|start| code.starts_with(start)));
        if has_not_run && self.request.effects.statements == 1 {
            self.request.effects.new_names.clear();
        }
        match self.request.unanswered.front() {
            // Its Close has succeeded.
            Some(Unanswered::Parse(parsed)) => {
                parsed.shared_name.get().into_iter().for_each(|name| self.forget_shared(name));
            }
            Some(Unanswered::Bind | Unanswered::DescribeStatement(_))
                if matches!(sqlstate, Some(NO_SUCH_STATEMENT | STALE_STATEMENT)) =>
            {
                self.forget_all_shared();
            }
            _ => {}
        }
        if !self.request.deallocates.is_empty() {
            self.spoil();
        }
        self.ticket_queries.doubt();
        let mut replacement = self.skip_after_error(step);
        // The client takes the error for that of its `COMMIT`, which would have ended the block.
        let was_sent = self.request.commit.was_sent();
        if is_ticket && (self.request.effects.in_block || was_sent) {
            self.run_after_error(internal::ROLLBACK, step);
            if was_sent {
                message::sync(&mut step.output.to_server);
                self.request.unanswered.push_back(Unanswered::Sync);
            }
        }
        if self.block == Block::Lost && self.holds(Rule::ReportLostBlock) {
            replacement = Some(Failure::RolledBack);
            if !self.holds(Rule::BlockStaysLost) {
                self.block = Block::Ordinary;
            }
        }
        self.prepared.forget_portals();
        let request = &mut self.request;
        (request.has_failed, request.is_answered, request.flow) = (true, true, Flow::Free);
        (request.commit, request.is_guarded) = (Commit::NotDue, false);
        request.command_tag.clear();
        replacement.inspect(|failure| failure.send(Severity::Error, step.output)).is_none()
    }

    /// Drops the messages that the server skips. Returns the error that the proxy has caused on purpose.
    fn skip_after_error(&mut self, step: &mut Step<'_>) -> Option<Failure> {
        let unanswered = &mut self.request.unanswered;
        if unanswered.front().is_none_or(Unanswered::ends_request) {
            return None;
        }
        let failed = unanswered.pop_front()?;
        // The proxy's messages stand for the client's next one. That is either unsent or the first in the queue.
        let next = unanswered.iter().find(|message| !message.is_own());
        if matches!(unanswered.back(), Some(Unanswered::Sync)) {
            unanswered.drain(..unanswered.len() - 1);
        } else if failed.is_own() && next.is_some_and(Unanswered::ends_request) {
            message::sync(&mut step.output.to_server);
            unanswered.clear();
            unanswered.push_back(Unanswered::Sync);
        } else {
            self.skip = if failed.is_own() && next.is_none() { Skip::FromNext } else { Skip::UntilSync };
            unanswered.clear();
        }
        match failed {
            Unanswered::Parse(parsed) if parsed.name.is_empty() => self.prepared.remove(b""),
            Unanswered::Fail(failure) => return Some(failure),
            _ => {}
        }
        None
    }

    pub(super) fn finish_request(&mut self, status: Status, step: &mut Step<'_>) {
        let request = &self.request;
        if matches!(request.unanswered.front(), Some(Unanswered::Query)) {
            self.prepared.remove(b"");
        }
        let effects = &request.effects;
        let was_outside_block = self.status == Status::Idle && status == Status::Idle;
        let has_committed =
            was_outside_block && !request.has_failed && !effects.rolls_back && !effects.is_opaque;
        let has_only_begun = match self.block {
            _ if status != Status::InBlock => false,
            Block::Begun => !request.does_work,
            _ => {
                self.status == Status::Idle
                    && effects.begins
                    && effects.statements == 1
                    && effects.portals <= 1
            }
        };
        if has_only_begun && !self.begin.is_empty() {
            self.block = Block::Begun;
        } else if self.block == Block::Begun || status != Status::Failed {
            self.block = Block::Ordinary;
        }
        if status == Status::Idle {
            self.prepared.forget_portals();
        }
        self.follow_reading_block(status, step);
        self.follow_early_ticket(status);
        self.block_has_write = self.transaction_writes();
        self.block_commits_elsewhere = self.transaction_commits_elsewhere();
        self.status = status;
        self.note_durability();
        self.wait_after_insert(step);
        if let Some(loan) = &mut self.loan {
            loan.was_written |= self.request.effects.writes;
            loan.outdated_scan = step.database.last_outdated_scan();
            loan.was_used = true;
        }
        self.apply_effects(has_committed || !self.holds(Rule::ChangesNeedCommit), step);
        self.state.retry_census();
        self.request.reset();
        self.inbox.unmark();
    }

    /// Makes the request's effects part of the session's state, because it will not run again.
    pub(super) fn apply_effects(&mut self, has_committed: bool, step: &Step<'_>) {
        if self.request.effects.cause != Cause::Unknown {
            self.state.blame(self.request.effects.cause.clone());
        }
        for change in self.request.changes.drain(..) {
            if !matches!(change, Change::Set { .. }) && !self.config.rules.hold(Rule::FollowResets) {
                continue;
            }
            if has_committed {
                self.state.apply(change);
            } else {
                self.state.doubt(&change);
            }
        }
        let effects = &self.request.effects;
        if effects.dirties {
            self.state.make_dirty();
        }
        self.has_written |= effects.writes;
        if effects.statements > 0 {
            self.last_statement = Some(step.database.last_scan());
        }
        self.state.lower_knowledge(effects.knowledge);
        self.due_scan.has_defined |= effects.may_define;
        self.due_scan.add_names(&effects.new_names, step.database);
    }
}
