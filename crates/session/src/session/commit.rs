//! Finds out whether a transaction has committed, if the server connection is lost during its commit.
//!
//! - A *commit point* is the client's message that commits: a `COMMIT`, or the Sync that ends writes outside a
//!   transaction block.
//! - Before it sends a commit point, the proxy reads the transaction's id and WAL position: the *ticket*. The
//!   commit point waits in the inbox meanwhile, so a transaction that still awaits its ticket cannot have committed.
//! - If the connection ends after the commit point was sent, the outcome is in [`Doubt`]. The proxy shows the
//!   ticket to the leader's agent, whose *verdict* is committed, not committed or unknown.
//!
//! The commit is not sent in the same write as the ticket's query, because the ticket could then be lost
//! while the commit survives. Most blocks need not wait all the same: see [`super::quick_commit`].
//!
//! `holds(Rule::…)` is always true in production. Only the simulator switches a rule off.

use super::{Block, Session, Step};
use crate::functions::Use;
use crate::internal::NAME;
use crate::message::{self, NO_TYPES, Status, Target};
use crate::request::{Commit, Flow, Unanswered};
use crate::rules::Rule;
use crate::sql::{self, Kind, Statement};
use crate::tags::{backend, field, frontend};
use crate::ticket_query::TicketQuery;
use crate::verdict::Ticket;

/// How many messages [`Session::convert_query`] writes. The server answers each of them.
const CONVERTED_MESSAGES: usize = 7;

/// Whether this is the warning of a commit that has stopped waiting for its standbys (P2). Only a member without the
/// commit guard sends it. Its SQLSTATE is that of any warning, but the name of its routine is never translated.
pub(super) fn is_unreplicated(tag: u8, body: &[u8]) -> bool {
    tag == backend::NOTICE && message::error_field(body, field::ROUTINE) == Some(b"SyncRepWaitForLSN")
}

impl Session {
    /// Whether the database is known to have neither `dblink` nor a foreign table. With those, another server
    /// commits by itself, so a verdict would cover only a part of the work.
    fn commits_only_here(&self, step: &Step<'_>) -> bool {
        step.database.was_scanned()
            && !step.database.findings.commits_elsewhere()
            && !self.transaction_commits_elsewhere()
    }

    /// Whether the open transaction has written while the database had `dblink`, which may have been dropped since.
    pub(super) fn transaction_commits_elsewhere(&self) -> bool {
        self.request.effects.commits_elsewhere || self.status != Status::Idle && self.block_commits_elsewhere
    }

    /// Whether this request's commit takes a ticket. A ticket is useless if an earlier part of the request may
    /// have committed without one.
    pub(super) fn resolves_commits(&self, step: &Step<'_>) -> bool {
        self.config.resolve_commits && !self.request.effects.may_commit && self.commits_only_here(step)
    }

    /// Whether the request may have committed without a ticket. Nothing commits on a standby, and its sessions
    /// are ended before its promotion (P21).
    pub(super) fn may_have_committed(&self, step: &Step<'_>) -> bool {
        self.request.effects.may_commit && !(self.is_on_standby() && self.commits_only_here(step))
    }

    /// Whether a read outside a block may have committed a write, through a view that is newer than the last
    /// scan of the database.
    pub(super) fn may_have_committed_read(&self, step: &Step<'_>) -> bool {
        let (request, effects) = (&self.request, &self.request.effects);
        effects.reads_outside_block
            && request.is_complete()
            && !effects.in_block
            && !request.has_failed
            && request.commit == Commit::NotDue
            && !(self.is_on_standby() && self.commits_only_here(step))
    }

    pub(super) fn is_on_standby(&self) -> bool {
        crate::parameters::get(&self.parameters, b"in_hot_standby") == Some(b"on")
    }

    /// Returns false if `statement` is a commit point that must wait for its ticket. The `COMMIT` of an empty or
    /// failed transaction commits nothing, and needs none. `is_last` means that only the end of the request follows.
    pub(super) fn ensure_ticket_for(
        &mut self,
        statement: &Statement,
        is_last: bool,
        step: &mut Step<'_>,
    ) -> bool {
        let has_work = self.status == Status::InBlock || self.request.effects.statements > 0;
        let has_failed = self.status == Status::Failed || self.block == Block::Lost;
        let needs_ticket = statement.kind == Kind::Commit && has_work && !has_failed;
        !needs_ticket || is_last && self.prepare_quick_commit(step) || self.ensure_ticket(step)
    }

    /// Call this when the client's next message is a commit point. If that still needs a ticket, asks the server
    /// for one and returns false: the message must wait.
    pub(super) fn ensure_ticket(&mut self, step: &mut Step<'_>) -> bool {
        if self.request.commit != Commit::NotDue || !self.resolves_commits(step) {
            return true;
        }
        self.send_before_commit(TicketQuery::Ticket, step);
        message::flush(&mut step.output.to_server);
        (self.request.commit, self.request.flow) = (Commit::Asked(self.primary.term), Flow::Paused);
        false
    }

    pub(super) fn send_before_commit(&mut self, query: TicketQuery, step: &mut Step<'_>) {
        let messages = self.ticket_queries.write(query, &mut step.output.to_server);
        self.request.unanswered.extend((0..messages).map(|_| Unanswered::Ticket));
    }

    /// Whether the write of a simple Query gives the same result in the extended protocol. If not, it stays a Query,
    /// and commits without a ticket.
    pub(super) fn can_convert(&self, statement: &Statement, text: &[u8], step: &Step<'_>) -> bool {
        let needs_query = |used: Use| step.database.findings.needs_query(used);
        // `EXECUTE` uses the names of its `PREPARE`, which stay among the recent writes.
        let would_differ = Use::all_in(statement).any(needs_query)
            || (!statement.uses_prepared.is_empty() && self.uses.may_have_written(needs_query));
        !would_differ && !sql::has_parameter(text, self.dialect)
    }

    /// Runs the write of a simple Query in the extended protocol, because a Query would commit at once and leave
    /// no moment for the ticket. The Query itself stays in the inbox, and is later sent as the Sync that commits.
    pub(super) fn convert_query(&mut self, text: &[u8], step: &mut Step<'_>) {
        let out = &mut step.output.to_server;
        // A Query would drop the unnamed statement too.
        message::close(out, Target::Statement, b"");
        message::close(out, Target::Statement, NAME);
        message::parse(out, NAME, text, NO_TYPES);
        message::bind(out, NAME, NAME, &[]);
        message::describe(out, Target::Portal, NAME);
        message::execute(out, NAME);
        message::close(out, Target::Portal, NAME);
        let request = &mut self.request;
        request.unanswered.extend((0..CONVERTED_MESSAGES).map(|_| Unanswered::Converted));
        (request.is_converted, request.does_work) = (true, true);
        self.ensure_ticket(step);
    }

    /// Finds the ticket among the server's answers, and lets the commit point go once all of them have arrived.
    /// The answers stay withheld from the client, because a request that it has seen answered cannot run again.
    pub(super) fn look_for_ticket(&mut self) {
        let request = &mut self.request;
        if request.flow != Flow::Paused || !request.commit.is_withheld() {
            return;
        }
        let (mut rest, mut answered) = (&self.answers[..], 0);
        while let Some((tag, body)) = message::take_message(&mut rest) {
            if tag == backend::DATA_ROW
                && matches!(request.unanswered.get(answered), Some(Unanswered::Ticket))
            {
                request.read_ticket(body);
            }
            answered += usize::from(message::completes(tag));
        }
        if answered == request.unanswered.len() {
            request.flow = Flow::Free;
        }
    }

    /// Lets the last commit point of a client that has left go without its ticket. The connection can then close, so
    /// that PostgreSQL can notice the departure while the statement still runs.
    pub(super) fn forgo_needless_ticket(&mut self) {
        if !self.is_client_closed || !matches!(self.request.commit, Commit::Asked(_)) {
            return;
        }
        let mut rest = self.inbox.unsent();
        let mut tags = std::iter::from_fn(|| message::take_message(&mut rest)).map(|(tag, _)| tag);
        // Only a Terminate may follow the commit point.
        if tags.any(|tag| matches!(tag, frontend::QUERY | frontend::SYNC))
            && tags.next().is_none_or(|tag| tag == frontend::TERMINATE)
        {
            self.request.flow = Flow::Free;
        }
    }

    /// The answers up to the end of the ticket's query. The client gets them after the verdict. Those that a commit
    /// has not waited for may be missing from `withheld`, and are made up.
    pub(super) fn answers_before_commit(&self, mut withheld: &[u8]) -> Vec<u8> {
        let unanswered = &self.request.unanswered;
        let is_ticket = |message: &Unanswered| matches!(message, Unanswered::Ticket);
        let count = unanswered.iter().rposition(is_ticket).map_or(0, |last| last + 1);
        let (mut answers, mut answered) = (Vec::new(), 0);
        while answered < count
            && let Some((tag, body)) = message::take_message(&mut withheld)
            && tag != backend::ERROR
        {
            message::write(&mut answers, tag, |out| out.extend_from_slice(body));
            answered += usize::from(message::completes(tag));
        }
        for tag in unanswered.range(answered..count).filter_map(Unanswered::foreseen_answer) {
            message::write(&mut answers, tag, |_| {});
        }
        answers
    }

    /// Runs `text` after an error in the queries in front of a commit point. The server skips all up to a Sync.
    pub(super) fn run_after_error(&mut self, text: &str, step: &mut Step<'_>) {
        let unanswered = &mut self.request.unanswered;
        if !matches!(unanswered.back(), Some(Unanswered::Sync)) {
            message::sync(&mut step.output.to_server);
        }
        message::close(&mut step.output.to_server, Target::Portal, NAME);
        unanswered.clear();
        unanswered.extend([Unanswered::OwnSync, Unanswered::Own]);
        self.run_own(text, step);
    }

    /// Whether a statement of the open transaction is a write or a `NOTIFY`, or can reach one.
    pub(super) fn transaction_writes(&self) -> bool {
        self.request.effects.writes
            || self.status != Status::Idle && self.block_has_write && self.holds(Rule::RememberBlockWrites)
    }

    /// What is known of the commit when the server connection ends. `None` if it cannot have committed a row.
    pub(super) fn doubt(&self, step: &Step<'_>) -> Option<Doubt> {
        let is_dirty = self.request.effects.dirties || self.state.is_dirty();
        Some(match self.request.commit {
            Commit::NotDue | Commit::Asked(_) | Commit::Taken(_) => return None,
            _ if !self.resolves_commits(step) => Doubt::Lasting,
            Commit::Sent(Some(_)) if !self.holds(Rule::AskForVerdict) => Doubt::None,
            Commit::Sent(Some(ticket)) => Doubt::UntilVerdict(ticket),
            // From here on, the transaction had no id when its ticket was read, so no verdict is possible.
            // A cursor `WITH HOLD` runs during the commit, and can write then.
            Commit::Sent(None) if is_dirty => Doubt::Lasting,
            // `NOTIFY` takes its id only in the commit. It must not run again, because listeners may have got it.
            Commit::Sent(None) if self.transaction_writes() && self.holds(Rule::WriteWithoutIdIsUnknown) => {
                Doubt::Lasting
            }
            // If a view has written unseen, the guard has stopped the commit. Otherwise there was no row to commit.
            Commit::Sent(None) if self.request.is_guarded && self.holds(Rule::GuardedCommitIsNoSuccess) => {
                return None;
            }
            Commit::Sent(None) if self.holds(Rule::NoIdAwaitsEndOfRun) => Doubt::UntilEndOfRun,
            Commit::Sent(None) | Commit::Acknowledged => Doubt::None,
        })
    }

    /// Passes on answers that were withheld from a connection that has ended.
    pub(super) fn release(&mut self, mut answers: &[u8], step: &mut Step<'_>) {
        self.request.is_flushed = true;
        self.read_answers(&mut answers, step);
        self.prepared.leave_server();
    }

    /// Tells the client that its commit has succeeded, with the answers that the lost server would have given.
    pub(super) fn acknowledge(&mut self, step: &mut Step<'_>) {
        let (request, mut answers) = (&self.request, Vec::new());
        let is_statement =
            matches!(request.unanswered.front(), Some(Unanswered::Execute | Unanswered::Query));
        // Only a `COMMIT` gets this tag, and only once. A converted Query has the tag of its write.
        if is_statement && !request.is_converted && request.commit != Commit::Acknowledged {
            message::write(&mut answers, backend::COMMAND_COMPLETE, |out| {
                message::put_string(out, b"COMMIT");
            });
        }
        let is_complete = request.is_complete();
        if is_complete {
            message::ready_for_query(&mut answers, Status::Idle);
        }
        self.release(&answers, step);
        if !is_complete {
            self.finish_request(Status::Idle, step);
        }
        (self.held_since, self.must_reopen_block) = (None, false);
    }
}

/// How long the outcome of a commit stays unknown after its server connection has ended.
#[derive(Debug, Clone, Copy)]
pub(super) enum Doubt {
    /// There is no doubt: it has committed, or nothing durable was at stake.
    None,
    /// The leader's agent can tell from this ticket.
    UntilVerdict(Ticket),
    /// It has changed no row, but a view that is newer than the last scan may have sent a notification. It counts as
    /// committed once the server's *run* (its time as primary) has ended: that disconnects all listeners, so that
    /// even a committed notification can reach nobody.
    UntilEndOfRun,
    /// Nobody can tell, so the session ends with the error 08007 (`transaction_resolution_unknown`).
    Lasting,
}
