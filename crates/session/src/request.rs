//! One request in flight: a Query, a `FunctionCall`, or the messages up to a Sync.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::deeds::Deeds;
use crate::failure::Failure;
use crate::message::Status;
use crate::obstacle::Cause;
use crate::prepared::Parsed;
use crate::rules::{Rule, Rules};
use crate::sql::{Change, Key, Kind, Name, Statement};
use crate::state::Knowledge;
use crate::tags::backend;
use crate::ticket_query::TicketRow;
use crate::verdict::{Term, Ticket};

/// A message that the server has not answered completely.
#[derive(Debug)]
pub(crate) enum Unanswered {
    Parse(Rc<Parsed>),
    Bind,
    DescribeStatement(Option<Rc<Parsed>>),
    DescribePortal(Option<Rc<Parsed>>),
    Execute,
    CloseStatement(Name),
    ClosePortal,
    Sync,
    Query,
    FunctionCall,
    /// A message of the proxy. The client gets its answer only if that is an error.
    Own,
    /// A Sync of the proxy in the middle of the client's request.
    OwnSync,
    /// Like [`Self::Own`], for the queries in front of a commit point.
    Ticket,
    /// The same for a ticket in the middle of a block, with the term in which the proxy has asked.
    EarlyTicket(Term),
    /// One of the messages that stand for the client's Query. The client gets its rows, notices and errors.
    Converted,
    /// The proxy's Describe of a statement that it has parsed again.
    Recheck(Rc<Parsed>),
    /// The proxy's message that fails. The client gets this error instead of the server's.
    Fail(Failure),
}

impl Unanswered {
    /// Whether the answer ends with `ReadyForQuery`.
    pub(crate) fn ends_request(&self) -> bool {
        matches!(self, Self::Sync | Self::Query | Self::FunctionCall)
    }

    pub(crate) fn is_own(&self) -> bool {
        matches!(
            self,
            Self::Own
                | Self::OwnSync
                | Self::Ticket
                | Self::EarlyTicket(_)
                | Self::Converted
                | Self::Recheck(_)
                | Self::Fail(_)
        )
    }

    /// The type of an answer without a body that can stand for the server's, if the message is known to have succeeded.
    pub(crate) fn foreseen_answer(&self) -> Option<u8> {
        match self {
            Self::Parse(_) => Some(backend::PARSE_COMPLETE),
            Self::Bind => Some(backend::BIND_COMPLETE),
            Self::DescribePortal(Some(parsed)) if parsed.statement.kind == Kind::Commit => {
                Some(backend::NO_DATA)
            }
            Self::CloseStatement(_) | Self::ClosePortal | Self::Own | Self::Ticket => {
                Some(backend::CLOSE_COMPLETE)
            }
            _ => None,
        }
    }
}

/// Whether the client's next message may be sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Flow {
    #[default]
    Free,
    /// Not before all messages are answered.
    Paused,
    /// The server waits for `COPY` data.
    CopyIn,
}

/// How far a request's commit point has come. The ticket is `None` for a transaction without an id.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Commit {
    #[default]
    NotDue,
    Asked(Term),
    Taken(Option<Ticket>),
    Sent(Option<Ticket>),
    /// The client has the command tag.
    Acknowledged,
}

impl Commit {
    pub(crate) fn is_withheld(self) -> bool {
        matches!(self, Self::Asked(_) | Self::Taken(_))
    }

    pub(crate) fn was_sent(self) -> bool {
        matches!(self, Self::Sent(_) | Self::Acknowledged)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Attempt {
    #[default]
    First,
    Again,
    /// The first attempt may have committed, which is harmless only if it wrote nothing.
    AgainReadOnly,
    /// The same for the `COMMIT` of a block of reads, whose guard was not answered. It waits for a scan.
    CommitInDoubt,
}

/// What the statements that a request has sent so far can do.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Effects {
    pub statements: usize,
    pub portals: usize,
    /// Whether a transaction block is open behind the last statement, if none fails.
    pub in_block: bool,
    pub begins: bool,
    pub rolls_back: bool,
    /// A block that is open behind the last statement may be another one than before.
    pub may_end_block: bool,
    /// Rows may have changed, and no query for an early ticket has followed.
    pub modifies: bool,
    pub reads_outside_block: bool,
    /// There are writes outside a block, which the end of the request commits.
    pub commits_at_end: bool,
    /// Something without a ticket may have committed.
    pub may_commit: bool,
    pub is_opaque: bool,
    pub writes: bool,
    /// Another server may have committed a part of the work, so it must not run again.
    pub commits_elsewhere: bool,
    pub may_define: bool,
    pub dirties: bool,
    /// There were too many for [`Request::changes`].
    pub has_unlisted_changes: bool,
    pub knowledge: Knowledge,
    /// What may have changed the session.
    pub cause: Cause,
    /// There is more than a first `BEGIN`, and reads that were fetched whole and can do nothing else.
    pub does_more_than_read: bool,
    /// The called names that no scan has looked for.
    pub new_names: Vec<Key>,
}

impl Effects {
    pub(crate) fn add(&mut self, deeds: Deeds, cause: impl FnOnce() -> Cause) {
        let knowledge = Knowledge::after(deeds);
        if deeds.has(Deeds::STATE) && knowledge >= self.knowledge {
            (self.knowledge, self.cause) = (knowledge, cause());
        }
        self.does_more_than_read |= deeds != Deeds::NONE;
        self.writes |= deeds.has(Deeds::WRITES | Deeds::STATE);
        self.may_define |= deeds.has(Deeds::DEFINES);
        self.dirties |= deeds.has(Deeds::DIRTIES);
    }
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Request {
    /// Whether the server has got a part of the request, and has not answered with `ReadyForQuery`.
    pub is_open: bool,
    pub attempt: Attempt,
    pub unanswered: VecDeque<Unanswered>,
    /// The bytes of the Parse messages since `unanswered` was last empty.
    pub parsed_bytes: usize,
    pub flow: Flow,
    /// Somebody waits for the answers so far, so they are not withheld.
    pub is_flushed: bool,
    /// The request has more than Parse, Describe and Close of statements.
    pub does_work: bool,
    /// The client has an answer to such work.
    pub is_answered: bool,
    /// The client has an error.
    pub has_failed: bool,
    /// A cancel request was sent to the server.
    pub was_cancelled: bool,
    pub commit: Commit,
    /// Its ticket shows that its commit does not wait for the standbys.
    pub is_unreplicated: bool,
    /// Its `COMMIT` has no ticket, and follows a guard that is not answered yet.
    pub is_guarded: bool,
    /// The request is a Query that runs in the extended protocol.
    pub is_converted: bool,
    /// That Query's `CommandComplete`, which the client gets only after the commit.
    pub command_tag: Vec<u8>,
    pub effects: Effects,
    pub changes: Vec<Change>,
    /// The names of the `DEALLOCATE` statements that have not completed.
    pub deallocates: VecDeque<Name>,
    /// A `ParameterDescription`. It waits for the `RowDescription`, so that a Describe is answered whole.
    pub parameter_description: Vec<u8>,
}

impl Request {
    pub(crate) fn open(&mut self, status: Status) {
        self.is_open = true;
        self.effects.in_block = status != Status::Idle;
    }

    /// Keeps the queue's memory, so that a request allocates nothing.
    pub(crate) fn reset(&mut self) {
        let mut unanswered = std::mem::take(&mut self.unanswered);
        unanswered.clear();
        unanswered.shrink_to(16);
        *self = Self { unanswered, ..Self::default() };
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unanswered.back().is_some_and(Unanswered::ends_request)
    }

    /// Whether each message that the client has sent is answered, or still in the inbox.
    pub(crate) fn awaits_nothing(&self) -> bool {
        !self.has_failed && self.unanswered.iter().all(Unanswered::is_own)
    }

    /// Whether an error for the request leaves the client outside a transaction.
    pub(crate) fn ends_with_its_failure(&self) -> bool {
        self.commit.was_sent()
            || self.commit.is_withheld() && self.awaits_nothing()
            || self.effects.commits_at_end && !self.effects.rolls_back
    }

    /// Whether the next `ReadyForQuery` is not the last, because the proxy has added a Sync.
    pub(crate) fn has_sync_behind_query(&self) -> bool {
        self.unanswered.len() > 1 && matches!(self.unanswered.front(), Some(Unanswered::Query))
    }

    /// The newest Parse of this name that is not answered yet.
    pub(crate) fn unanswered_parse(&self, name: &[u8]) -> Option<&Rc<Parsed>> {
        self.unanswered.iter().rev().find_map(|message| match message {
            Unanswered::Parse(parsed) if parsed.name == name => Some(parsed),
            _ => None,
        })
    }

    /// Whether the newest message about this statement is a Close that is not answered yet.
    pub(crate) fn is_closing(&self, name: &[u8]) -> bool {
        let closes = |message: &Unanswered| match message {
            Unanswered::Parse(parsed) if parsed.name == name => Some(false),
            Unanswered::CloseStatement(closed) if closed == name => Some(true),
            _ => None,
        };
        self.unanswered.iter().rev().find_map(closes).unwrap_or(false)
    }

    /// `body` is the `DataRow` of a query in front of the commit point. If it is malformed, the commit has no ticket.
    pub(crate) fn read_ticket(&mut self, body: &[u8]) {
        self.is_guarded = false;
        let (Commit::Asked(term) | Commit::Sent(Some(Ticket { term, .. }))) = self.commit else { return };
        let Some(row) = TicketRow::read(body, term) else { return };
        self.is_unreplicated = row.is_unreplicated;
        if !self.commit.was_sent() {
            self.commit = Commit::Taken(row.ticket);
        }
    }

    /// Notes that the client's next message is sent, and commits.
    pub(crate) fn pass_commit_point(&mut self, rule: Rule, rules: Rules) {
        self.effects.commits_at_end = false;
        match self.commit {
            Commit::Taken(ticket) => self.commit = Commit::Sent(ticket),
            _ => self.effects.may_commit |= rules.hold(rule),
        }
    }

    /// Notes that `statement` is sent for execution. `kind` counts instead of its own, and `status` is the one at
    /// the request's start.
    pub(crate) fn add(&mut self, statement: &Statement, kind: Kind, status: Status, rules: Rules) {
        if statement.kind == Kind::Opaque && statement.starts_with_begin && !statement.may_end_block {
            // The rest of the string runs inside the block, where it cannot commit.
            self.add(&Statement::plain(Kind::Begin), Kind::Begin, status, rules);
        }
        let has_work = self.effects.statements > 0 || status == Status::InBlock;
        if statement.kind == Kind::Commit && has_work {
            self.pass_commit_point(Rule::CommitIsUnknown, rules);
        }
        let effects = &mut self.effects;
        let is_first_begin = statement.kind == Kind::Begin && !has_work;
        effects.does_more_than_read |= kind != Kind::Read && !is_first_begin;
        effects.statements += 1;
        effects.may_end_block |= statement.may_end_block || matches!(kind, Kind::Commit | Kind::Rollback);
        effects.modifies |= kind == Kind::Write && statement.usage.modifies;
        match kind {
            Kind::Control | Kind::RollbackTo => {}
            Kind::Begin => (effects.begins, effects.in_block, effects.commits_at_end) = (true, true, false),
            Kind::Rollback => (effects.in_block, effects.commits_at_end) = (false, false),
            Kind::Commit => {
                effects.rolls_back |= !has_work;
                effects.in_block = false;
            }
            Kind::Read => effects.reads_outside_block |= !effects.in_block,
            Kind::Write => effects.commits_at_end |= !effects.in_block,
            Kind::Opaque => {
                let may_commit = !effects.in_block || statement.may_end_block;
                effects.may_commit |= may_commit && rules.hold(Rule::OpaqueIsUnknown);
                effects.is_opaque = true;
            }
        }
        // Before PostgreSQL 15.2, this commits at once even in a pipeline.
        effects.may_commit |= effects.commits_at_end && statement.changes.contains(&Change::DiscardAll);
        effects.rolls_back |= statement.starts_with_rollback;
        if self.changes.len() + statement.changes.len() <= crate::limits::CHANGES {
            self.changes.extend_from_slice(&statement.changes);
        } else {
            (effects.dirties, effects.has_unlisted_changes) = (true, true);
        }
        self.deallocates.extend(statement.deallocates.iter().cloned());
    }
}
