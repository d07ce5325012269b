//! Which errors a client may get when its server connection ends (docs/proxy.md). This looks only at the bytes
//! that the proxy has sent to both sides, never at its state.

use std::collections::{BTreeMap, BTreeSet};

use session::internal::{GUARD, NAME, TICKET, UNDO_GUARD};

use crate::client::Act;
use crate::protocol::Message;
use crate::sql::{self, Class, Sql};

/// Stands for a connection that closes without an error.
pub const CLOSED: &str = "closed";
/// A larger request need not run again.
pub const BUFFER: usize = 64 * 1024;

pub type Outcomes = BTreeSet<&'static str>;

/// Whether this is the error for an unknown statement or portal. The proxy must assume the worst of such a name.
pub fn names_nothing(answer: &Message) -> bool {
    matches!(answer.sqlstate(), Some("26000" | "34000"))
}

fn is_own_parse(message: &Message, text: &str) -> bool {
    message.tag == b'P' && *message == Message::parse(&String::from_utf8_lossy(NAME), text)
}

/// The statements that a client's messages execute.
#[derive(Debug, Default)]
pub struct Names {
    statements: BTreeMap<String, String>,
    portals: BTreeMap<String, String>,
}

impl Names {
    /// Must see every message, in order.
    pub fn executed_by(&mut self, message: &Message) -> Vec<Sql> {
        let mut fields = message.reader();
        let text = match message.tag {
            b'Q' => fields.text(),
            b'E' => self.portals.get(&fields.text()).cloned().unwrap_or_default(),
            b'P' => {
                self.statements.insert(fields.text(), fields.text());
                return Vec::new();
            }
            b'B' => {
                self.portals
                    .insert(fields.text(), self.statements.get(&fields.text()).cloned().unwrap_or_default());
                return Vec::new();
            }
            _ => return Vec::new(),
        };
        sql::parse(&text).unwrap_or_default()
    }
}

/// The oldest request whose `ReadyForQuery` the proxy has not passed on.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Request {
    /// The index in the client's acts behind the last Execute or Query that the current connection has got.
    sent_until: usize,
    statements: usize,
    /// Whether a block is open behind the statements that were sent.
    in_block: bool,
    begins: bool,
    ends_block: bool,
    /// Something without a ticket may have committed.
    may_commit: bool,
    /// There are writes outside a block, which the next Sync commits.
    commits_at_end: bool,
    has_asked_for_ticket: bool,
    /// A guard stands for the ticket, so the proxy cannot know whether the transaction has an id.
    is_guarded: bool,
    /// A commit point was sent behind its ticket.
    has_ticketed_commit: bool,
    /// This connection or an earlier one has got a read outside a block.
    reads_outside_block: bool,
    /// Its view does more, unknown to the proxy.
    view_may_commit: bool,
    /// Its commit has no id or is guarded, and an earlier connection has got it.
    awaits_end_of_run: bool,
    sets: bool,
    writes: bool,
    is_answered: bool,
    has_failed: bool,
    /// An earlier connection has got a statement of this request.
    is_repeated: bool,
    /// Its connection has ended after a part of it was answered.
    is_cut_off: bool,
    /// The server has asked for `COPY` data, and so has ignored a Sync.
    copies: bool,
    /// The names of its Parse messages, which the server may not have read yet.
    parsed: Vec<String>,
    /// The statement of its last Bind, if the server has none of that name.
    unknown_statement: Option<String>,
}

impl Request {
    fn follow_commit(&mut self, message: &Message) {
        // The proxy rolls the block back if its own query in front of the `COMMIT` has failed.
        self.may_commit |=
            self.has_ticketed_commit && !self.has_failed && !matches!(message.tag, b'S' | b'H');
        self.is_guarded |= is_own_parse(message, GUARD);
        self.has_asked_for_ticket |= self.is_guarded || is_own_parse(message, TICKET);
        if message.tag == b'S' && self.commits_at_end && !self.has_failed {
            self.has_ticketed_commit = self.has_asked_for_ticket;
            self.may_commit |= !self.has_asked_for_ticket;
        }
    }
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Observer {
    names: Names,
    /// What each of the client's acts executes, and how often it was sent to a server.
    executions: Vec<(Vec<Sql>, u8)>,
    /// The index of the request's first act.
    start: usize,
    request: Request,
    in_block: bool,
    /// The block has had a statement besides its `BEGIN`.
    block_has_work: bool,
    block_has_write: bool,
    block_has_failed: bool,
    block_was_lost: bool,
    dirty: bool,
    pinned: bool,
    unknown: bool,
    wrote: bool,
    has_read_unknown_view: bool,
    /// Like that, for the view that writes.
    has_written_unseen: bool,
}

/// What else is known when a connection ends.
#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Circumstances {
    pub has_half_a_message: bool,
    pub run_goes_on: bool,
    /// The proxy had reported that it was quiet.
    pub was_quiet: bool,
    /// A scan may find a function that the session has called unseen.
    pub function_may_appear: bool,
    pub has_dblink: bool,
    pub ticket_lacks_id: bool,
}

impl Observer {
    pub fn is_in_block(&self) -> bool {
        self.in_block
    }

    pub fn has_statement_in_flight(&self) -> bool {
        self.request.statements > 0 && !self.request.is_cut_off
    }

    pub fn has_sent_write(&self) -> bool {
        self.request.writes
    }

    /// Whether a server has got a read that the client still waits for. For all that the proxy knows, it has
    /// committed through a view.
    pub fn has_read_outside_block(&self) -> bool {
        self.request.reads_outside_block
    }

    pub fn has_read_unknown_view(&self) -> bool {
        self.has_read_unknown_view
    }

    pub fn awaits_end_of_run(&self) -> bool {
        self.request.awaits_end_of_run
    }

    /// The acts of the oldest request, as far as the client has sent it.
    fn current<'a>(&self, acts: &'a [Act]) -> impl Iterator<Item = (usize, &'a Message)> + use<'a> {
        let (mut has_ended, mut ignores_sync) = (false, self.request.copies);
        let messages = acts.iter().enumerate().skip(self.start).filter_map(|(index, act)| match act {
            Act::Sent(message) => Some((index, message)),
            Act::Migrated(_) => None,
        });
        messages.take_while(move |(_, message)| {
            let is_last =
                message.ends_request() && !(message.tag == b'S' && std::mem::take(&mut ignores_sync));
            !std::mem::replace(&mut has_ended, is_last)
        })
    }

    /// Notices a Bind of a statement that was deallocated, or whose Parse has failed.
    pub fn follow_names(&mut self, message: &Message, is_on_server: impl Fn(&str) -> bool) {
        let (request, mut fields) = (&mut self.request, message.reader());
        if message.tag == b'P' {
            request.parsed.push(fields.text());
        } else if message.tag == b'B' && fields.text().as_bytes() != NAME {
            request.unknown_statement =
                Some(fields.text()).filter(|name| !is_on_server(name) && !request.parsed.contains(name));
        }
    }

    /// A guard that fails makes the server skip the `COMMIT`, and the proxy sends that again behind a ticket.
    fn follow_guard(&mut self, message: &Message) {
        if is_own_parse(message, UNDO_GUARD) {
            self.forget_skipped_request();
            self.request = Request { is_answered: self.request.is_answered, ..Request::default() };
        }
    }

    /// Follows a message to the server. Returns how often it has been sent, if it is the client's Execute or Query.
    pub fn follow_to_server(
        &mut self,
        message: &Message,
        acts: &[Act],
        has_function: bool,
        resolves_commits: bool,
        knows_views: bool,
    ) -> Option<u8> {
        self.follow_guard(message);
        self.request.follow_commit(message);
        if !matches!(message.tag, b'E' | b'Q') {
            return None;
        }
        let (index, _) =
            self.current(acts).find(|(index, sent)| *index >= self.request.sent_until && *sent == message)?;
        for act in acts.iter().skip(self.executions.len()) {
            let executed =
                if let Act::Sent(message) = act { self.names.executed_by(message) } else { Vec::new() };
            self.executions.push((executed, 0));
        }
        if self.request.statements == 0 {
            self.request.in_block = self.in_block;
            // The census precedes the next request.
            self.dirty &= self.in_block;
        }
        // The proxy forgets the portals of a failed block, and must assume the worst of them.
        self.dirty |=
            self.block_has_failed && message.tag == b'E' && self.current(acts).all(|(_, it)| it.tag != b'B');
        let (statements, times) = &mut self.executions[index];
        let request = &mut self.request;
        if let Some(name) = request.unknown_statement.take().filter(|_| message.tag == b'E') {
            // For all that the proxy knows, a function has prepared a write under this name.
            *statements = vec![Sql::Execute(name)];
        }
        let is_control = |sql: &Sql| sql.class() == Class::Control && !sql.begins_or_ends_block();
        let is_opaque_string = statements.len() > 1 && !statements.iter().all(is_control);
        request.statements += statements.len().max(1);
        request.sent_until = index + 1;
        for sql in statements {
            let class = match sql.class() {
                _ if is_opaque_string => Class::Opaque,
                _ if sql.is_view_with_effect() && knows_views => Class::Write,
                class => class,
            };
            let is_unknown_view = sql.is_view_with_effect() && class == Class::Read;
            let has_no_work = (self.block_has_failed || !self.in_block)
                && request.statements == 1
                && class == Class::Control;
            let commits = matches!(sql, Sql::Commit { .. } | Sql::CommitInside(_)) && !has_no_work;
            let writes_outside_block = class >= Class::Write && !request.in_block;
            if commits && class == Class::Control && request.has_asked_for_ticket {
                (request.has_ticketed_commit, request.commits_at_end) = (true, false);
            } else if writes_outside_block && class == Class::Write && resolves_commits {
                request.commits_at_end = true;
            } else {
                request.may_commit |= commits || writes_outside_block;
            }
            request.may_commit |= request.commits_at_end && *sql == Sql::DiscardAll;
            request.commits_at_end &= !sql.begins_or_ends_block() || *sql == Sql::RollbackTo;
            request.reads_outside_block |= class == Class::Read && !request.in_block;
            request.view_may_commit |= is_unknown_view && !request.in_block;
            // A scan on a later run may have found it.
            self.has_read_unknown_view |= is_unknown_view && *sql != Sql::WritingView;
            self.has_written_unseen |= is_unknown_view && *sql == Sql::WritingView;
            request.sets |= sql.dirties(true);
            self.dirty |= class == Class::Opaque
                || sql.dirties(request.in_block)
                || (class == Class::Write && has_function);
            self.unknown |= matches!(sql, Sql::Load | Sql::SetConfig { computed: true, .. });
            self.wrote |= class >= Class::Write || *sql == Sql::SettingView;
            request.writes |= class >= Class::Write;
            match sql {
                Sql::Begin { .. } => (request.in_block, request.begins) = (true, true),
                Sql::Commit { chain: false } | Sql::Rollback => {
                    (request.in_block, request.ends_block) = (false, true);
                }
                _ => {}
            }
        }
        // In a failed block it cannot do anything.
        *times += u8::from(!self.block_has_failed);
        Some(*times)
    }

    /// `is_pinned` tells whether the server's session has state that cannot be carried.
    pub fn follow_to_client(&mut self, message: &Message, acts: &[Act], is_pinned: bool) {
        self.pinned |= is_pinned;
        match message.tag {
            b'Z' => {
                self.start = self.current(acts).last().map_or(self.start, |(index, _)| index + 1);
                let request = std::mem::take(&mut self.request);
                let was_in_block = std::mem::replace(&mut self.in_block, message.body != b"I");
                let other_statements = request.statements.saturating_sub(usize::from(!was_in_block));
                self.block_has_work =
                    self.in_block && (self.block_has_work || other_statements > 0 || request.has_failed);
                self.block_has_write = self.in_block && (self.block_has_write || request.writes);
                self.block_has_failed = message.body == b"E";
                self.block_was_lost &= self.in_block;
                // Only a census tells what is left of a `SET` whose transaction may not have committed.
                self.dirty |= request.sets && (request.has_failed || request.ends_block);
                if !was_in_block && !self.dirty && !request.has_failed {
                    self.pinned = is_pinned;
                }
            }
            b'1' | b'3' | b't' | b'S' | b'A' | b'N' => {}
            b'T' | b'n' if self.request.statements == 0 => {}
            tag => {
                self.request.is_answered = true;
                self.request.has_failed |= tag == b'E';
                self.dirty |= names_nothing(message);
                self.wrote |= names_nothing(message);
                // It may be the answer to a `COMMIT` that was never sent.
                self.request.ends_block |= message.sqlstate() == Some("40001");
                self.request.copies |= tag == b'G' && self.current(acts).all(|(_, sent)| sent.tag != b'Q');
            }
        }
    }

    /// The connection is idle outside a transaction, so the proxy has taken any census that it wanted.
    pub fn settle(&mut self, is_pinned: bool) {
        if !self.in_block && self.request.statements == 0 {
            (self.dirty, self.pinned) = (false, is_pinned);
        }
    }

    /// The server has skipped what it was sent of the request, so that does not count as a run.
    pub fn forget_skipped_request(&mut self) {
        for (_, times) in self.executions.iter_mut().take(self.request.sent_until).skip(self.start) {
            *times = times.saturating_sub(1);
        }
    }

    /// Returns [`Self::outcomes`], and expects a request without an answer to be sent anew.
    pub fn lose_connection(&mut self, acts: &[Act], circumstances: Circumstances) -> Outcomes {
        let outcomes = self.outcomes(acts, circumstances);
        self.block_was_lost = self.in_block;
        let request = &mut self.request;
        request.is_cut_off = true;
        request.awaits_end_of_run |=
            request.has_ticketed_commit && (circumstances.ticket_lacks_id || request.is_guarded);
        if !request.is_answered {
            let is_repeated = request.is_repeated || request.statements > 0;
            let Request { reads_outside_block, view_may_commit, awaits_end_of_run, .. } = *request;
            *request = Request {
                reads_outside_block,
                view_may_commit,
                awaits_end_of_run,
                is_repeated,
                ..Request::default()
            };
        }
        outcomes
    }

    /// The errors that the client may get if the connection ends now. It may always get none.
    pub fn outcomes(&self, acts: &[Act], circumstances: Circumstances) -> Outcomes {
        let request = &self.request;
        if circumstances.has_half_a_message {
            return [CLOSED].into();
        }
        if request.may_commit {
            return ["08007"].into();
        }
        let mut outcomes = Outcomes::new();
        let mut allow = |sqlstate, condition: bool| outcomes.extend(condition.then_some(sqlstate));
        let is_unfit = self.pinned || self.unknown || (self.wrote && circumstances.function_may_appear);
        if circumstances.was_quiet {
            allow("57P01", is_unfit);
            return outcomes;
        }
        let is_large = self.current(acts).map(|(_, message)| message.size()).sum::<usize>() > BUFFER;
        let cannot_repeat = request.is_answered
            || is_large
            || (request.writes && circumstances.has_dblink)
            || (request.is_repeated && request.statements > 0);
        let is_dirty = self.dirty || (request.sets && cannot_repeat);
        // In a block that was lost before, the request may be a `COMMIT` that is not sent.
        let stays_in_block = self.in_block && !request.ends_block && !self.block_was_lost;
        allow("57P01", is_unfit || is_dirty || circumstances.run_goes_on);
        allow("08006", circumstances.run_goes_on || (cannot_repeat && !stays_in_block));
        let commits = request.has_ticketed_commit || request.has_asked_for_ticket || request.commits_at_end;
        let may_notify = (circumstances.ticket_lacks_id || request.is_guarded)
            && (request.writes
                || request.is_guarded && self.has_written_unseen
                || self.block_has_write
                || self.has_read_unknown_view
                || circumstances.run_goes_on);
        allow(
            "08007",
            request.view_may_commit || (request.has_ticketed_commit && (self.dirty || may_notify)),
        );
        allow("40001", (cannot_repeat || is_unfit || is_dirty) && commits);
        allow("40001", circumstances.run_goes_on && request.has_ticketed_commit);
        allow("40001", self.block_has_work || (cannot_repeat && (self.in_block || request.begins)));
        outcomes
    }
}
