//! Borrows a server connection of a pool for one transaction.

use std::rc::Rc;
use std::time::Duration;

use super::{Link, Session, Skip, Step, requests};
use crate::database::ScanNumber;
use crate::io::{Action, Login, Phase};
use crate::message::Status;
use crate::obstacle::Obstacle;
use crate::residue::{Residue, Wish};
use crate::rules::Rule;

/// How long a request that has only prepared statements may keep its connection. asyncpg leaves such requests open.
const PREPARING_TIMEOUT: Duration = Duration::from_millis(100);
/// A request whose client has left is dropped once it has waited this long for a connection. Otherwise clients
/// that time out and try again would fill the queue.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Loan {
    pub login: Login,
    /// A request has ended on it.
    pub was_used: bool,
    pub was_written: bool,
    /// How many messages of the reset in front of its first request have no answer yet.
    pub unanswered_reset: usize,
    /// See [`PREPARING_TIMEOUT`].
    pub deadline: Option<Duration>,
    /// The connection cannot be returned before a later scan than this has finished.
    pub outdated_scan: ScanNumber,
    /// When to repeat that scan.
    pub scan_at: Option<Duration>,
    pub pin: Option<Obstacle>,
}

impl Session {
    /// The session's state could not be restored on a used connection. Trying the next ones could close them all.
    pub fn needs_new_connection(&self) -> bool {
        self.needs_new_connection
    }

    /// Why the session has kept its connection of a pool after its last transaction.
    pub fn pin(&self) -> Option<&Obstacle> {
        self.loan.as_ref()?.pin.as_ref()
    }

    /// A connection that suits this needs no reset.
    pub fn wish(&self) -> Wish {
        Wish { script: self.state.script(self.config.rules), last_write: self.last_pooled_write.clone() }
    }

    pub(super) fn awaits_pool(&self) -> bool {
        let is_attaching = matches!(self.link, Link::Attaching(_) | Link::Restoring(_));
        self.config.is_pooled && is_attaching && self.primary.phase == Phase::Open
    }

    /// When to drop a held request, if its client has left. It waits for no primary.
    pub(super) fn abandon_at(&self) -> Option<Duration> {
        let patience = if self.awaits_pool() { ABANDONED_AFTER } else { Duration::ZERO };
        self.held_since.filter(|_| self.is_client_closed).map(|since| since.saturating_add(patience))
    }

    /// Whether the connection may go back to its pool after the exchange in flight, so the session must not end yet.
    pub(super) fn is_about_to_release(&self) -> bool {
        self.loan.is_some() && self.exchange.is_some() && self.held_since.is_none()
    }

    /// What is known of the connection, if it belongs to a pool.
    pub(super) fn residue(&mut self) -> Option<&mut Residue> {
        self.loan.as_mut().map(|loan| &mut loan.login.residue)
    }

    /// A client that sends a pipeline takes a new turn for each transaction.
    pub(super) fn release_if_free(&mut self, step: &mut Step<'_>) {
        let is_preparing = self.request.is_open && self.is_idle() && !self.is_inside_request();
        let Some(loan) = &mut self.loan else { return };
        let awaits_scan = step.database.last_finished_scan() <= loan.outdated_scan;
        loan.scan_at = Some(step.database.next_scan_at()).filter(|at| *at > step.now && awaits_scan);
        loan.deadline = is_preparing.then(|| loan.deadline.unwrap_or(step.now + PREPARING_TIMEOUT));
        if loan.deadline.take_if(|deadline| step.now >= *deadline).is_some() {
            loan.was_used = true;
            return self.end_request_early(step);
        }
        let unsent = self.inbox.unsent();
        let is_needed = !loan.was_used && unsent.len() >= requests::bytes_needed(unsent);
        let is_free = self.status == Status::Idle
            && !self.request.is_open
            && self.exchange.is_none()
            && self.answers.is_empty()
            && self.server_tail.size == 0
            && !self.is_inside_request()
            && self.skip == Skip::Nothing;
        if is_needed || !is_free || self.state.is_census_due() || self.due_scan.is_due() || self.is_closed() {
            return;
        }
        let pin = (self.obstacle())
            // A `PREPARE` could not be repeated once its table is gone, and the session would end.
            .or_else(|| self.state.has_prepared().then_some(Obstacle::Prepare))
            .or_else(|| self.seeded_by.clone().map(Obstacle::Seed))
            .or_else(|| (awaits_scan && step.database.has_failed_scan).then_some(Obstacle::FailedScan))
            .filter(|_| self.holds(Rule::KeepPinned));
        let is_kept = pin.is_some() || awaits_scan || self.last_insert.deadline().is_some();
        if let Some(loan) = self.loan.as_mut().filter(|_| is_kept) {
            loan.pin = pin;
            return;
        }
        let Some(Loan { mut login, was_written, .. }) = self.loan.take() else { return };
        let residue = &mut login.residue;
        if was_written {
            self.last_pooled_write = Some(Rc::new(()));
            residue.state.last_write.clone_from(&self.last_pooled_write);
        }
        let script = self.state.script(self.config.rules);
        if script != residue.state.script {
            (residue.state.script, self.settings_digest) = (script, None);
        }
        (residue.was_used, residue.ticket_queries) = (true, self.ticket_queries);
        self.prepared.leave_server();
        // What a function has set that no scan has found yet stays behind.
        (self.link, self.last_statement) = (Link::Detached, None);
        step.output.released = Some(login);
        step.act(Action::Release);
    }
}
