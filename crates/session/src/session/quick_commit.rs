//! Spares the `COMMIT` of a transaction block the wait for its ticket. No transaction with an id commits before the
//! proxy knows that id, so there are two ways:
//!
//! - A block that changes rows gets an *early ticket*. Its query travels in front of the client's next Sync or Query.
//!   The id then stays until the block ends, also after `ROLLBACK TO`.
//! - The `COMMIT` of a block that has only read follows a *guard*: a query that fails if a view has taken an id unseen.
//!   The server then skips the `COMMIT`, and the proxy returns to a savepoint and asks for a ticket after all.
//!
//! Any other `COMMIT` waits. That includes the one right after a block's only write, if that was a simple Query: the
//! server does not skip a query behind a Query that has failed, and would log a second error. An id that is taken
//! ahead of the write would be missing from the WAL, so a successor could use it again.

use super::{Block, Session, Step};
use crate::internal;
use crate::message::Status;
use crate::request::{Commit, Unanswered};
use crate::rules::Rule;
use crate::ticket_query::{TicketQuery, TicketRow};

/// The SQLSTATE with which [`internal::GUARD`] stops a commit.
const STOPPED: &[u8] = b"42704";

/// What the proxy knows of the open block's id.
#[derive(Debug, Default)]
pub(super) struct EarlyTicket {
    /// An earlier request may have changed rows since the proxy last asked.
    is_due: bool,
    pub row: TicketRow,
}

impl Session {
    /// Call this in front of a Sync, or of a Query that cannot end the block.
    ///
    /// Only a change of rows leads to the query. It has taken the block's snapshot, which the query would otherwise take
    /// before a `SET TRANSACTION` or a `LOCK`.
    pub(super) fn ask_for_early_ticket(&mut self, step: &mut Step<'_>) {
        let (effects, early) = (&self.request.effects, &self.early_ticket);
        let is_due = (effects.modifies || early.is_due) && early.row.ticket.is_none();
        let is_in_same_block = effects.in_block && !effects.may_end_block && self.status != Status::Failed;
        if !is_due || !is_in_same_block || !self.resolves_commits(step) {
            return;
        }
        (self.request.effects.modifies, self.early_ticket.is_due) = (false, false);
        let messages = self.ticket_queries.write(TicketQuery::EarlyTicket, &mut step.output.to_server);
        let term = self.primary.term;
        self.request.unanswered.extend((0..messages).map(|_| Unanswered::EarlyTicket(term)));
    }

    /// Call this at the end of a request, with its new `status`.
    pub(super) fn follow_early_ticket(&mut self, status: Status) {
        let effects = &self.request.effects;
        if status == Status::Idle || effects.may_end_block && self.holds(Rule::EarlyTicketEndsWithBlock) {
            self.early_ticket = EarlyTicket::default();
        } else {
            self.early_ticket.is_due =
                status == Status::InBlock && (self.early_ticket.is_due || effects.modifies);
        }
    }

    /// Call this when the client's next message is a `COMMIT` that ends its request. Returns whether that may follow at
    /// once.
    pub(super) fn prepare_quick_commit(&mut self, step: &mut Step<'_>) -> bool {
        let request = &self.request;
        // If the server is lost, the proxy must be able to answer the whole request, or to send it again.
        let is_alone = request.effects.statements == 0
            && !request.is_answered
            && !request.is_flushed
            && request.unanswered.iter().all(|message| message.foreseen_answer().is_some());
        if !is_alone || request.commit != Commit::NotDue || !self.resolves_commits(step) {
            return false;
        }
        let TicketRow { ticket, is_unreplicated } = self.early_ticket.row;
        match ticket {
            // A verdict needs the last term of the ticket's run.
            Some(ticket) if ticket.term == self.primary.term => {
                // The block can have changed the settings that this query reads and sets.
                self.send_before_commit(TicketQuery::Ticket, step);
                self.request.is_unreplicated = is_unreplicated;
            }
            None if self.expects_no_id(step) => {
                if self.holds(Rule::GuardCommitOfReads) {
                    self.send_before_commit(TicketQuery::Savepoint, step);
                    self.send_before_commit(TicketQuery::Guard, step);
                }
                self.request.is_guarded = true;
            }
            _ => return false,
        }
        self.request.commit = Commit::Taken(ticket);
        true
    }

    /// A guarded commit in flight gets 40001 only after a scan on the next primary, so a session that cannot get there
    /// waits for its ticket.
    fn expects_no_id(&self, step: &Step<'_>) -> bool {
        let has_only_read = self.reading_since.is_some() && self.block == Block::Ordinary;
        has_only_read
            && !self.transaction_writes()
            && self.failover_obstacle().is_none()
            && !step.database.findings.has_missed_write
    }

    /// Call this for an error in the queries in front of a commit point. If it is the guard's, puts the skipped `COMMIT`
    /// back into the inbox, where it waits for a ticket, and returns true.
    pub(super) fn take_commit_back(&mut self, sqlstate: Option<&[u8]>, step: &mut Step<'_>) -> bool {
        if !self.request.is_guarded || sqlstate != Some(STOPPED) || !self.inbox.rewind_to_statement() {
            return false;
        }
        step.database.findings.has_missed_write = true;
        let request = &mut self.request;
        request.does_work &= !matches!(request.unanswered.back(), Some(Unanswered::Query));
        (request.commit, request.is_guarded) = (Commit::NotDue, false);
        (request.effects.statements, request.effects.in_block) = (0, true);
        self.run_after_error(internal::UNDO_GUARD, step);
        self.ensure_ticket(step);
        true
    }
}
