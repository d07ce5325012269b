//! Removes what other sessions have left on a connection of a pool.
//!
//! Where it can, the reset goes in front of the client's request, with the session's settings and a `COMMIT` of its
//! own, but no Sync. It then costs no round trip, and if it fails, the server skips the request.
//!
//! The reset must commit, or the client's `ROLLBACK` would undo it. It is no simple Query, because after a
//! failure of that the request would run with the previous client's role.

use super::{Link, Session, Skip, Step};
use crate::failure::Failure;
use crate::io::{Action, Login, Phase};
use crate::message::{self, Status};
use crate::residue::Residue;
use crate::rules::Rule;
use crate::tags::{backend, frontend};
use crate::{internal, limits};

/// How far the server has answered the reset in front of a request.
pub(super) enum ResetProgress {
    /// The next answers are not the reset's.
    Over,
    Waiting,
    Failed,
}

impl Session {
    /// Returns whether the new connection needed a reset.
    pub(super) fn begin_reset(&mut self, step: &mut Step<'_>) -> bool {
        if let Link::Restoring(login) = &mut self.link {
            login.residue.review_findings(step.database);
        }
        let Link::Restoring(login) = &self.link else { return false };
        let wish = self.wish();
        if login.residue.suits(&wish) || !login.residue.needs_reset(&wish) || !self.holds(Rule::ResetPooled) {
            return false;
        }
        let request_follows = self.can_follow_reset(login, step);
        let Link::Restoring(Login { residue, .. }) = &mut self.link else { return false };
        let Residue { is_spoiled, reviewed, .. } = *residue;
        let Residue { statements, ticket_queries, .. } =
            if is_spoiled { Residue::default() } else { std::mem::take(residue) };
        *residue = Residue { statements, ticket_queries, reviewed, was_used: true, ..Residue::default() };
        if request_follows && !is_spoiled {
            let messages = internal::reset_in_pipeline(
                &mut step.output.to_server,
                wish.script.as_deref().unwrap_or_default(),
            );
            self.finish_restore(step);
            if let Some(loan) = &mut self.loan {
                loan.unanswered_reset = messages;
            }
        } else {
            self.reset_alone(if is_spoiled { internal::DISCARD } else { internal::RESET }, step);
        }
        true
    }

    /// Whether a whole request, which could be sent again, is the next thing for the connection after its reset.
    fn can_follow_reset(&self, login: &Login, step: &Step<'_>) -> bool {
        let unsent = self.inbox.unsent();
        let mut rest = &unsent[..unsent.len().min(limits::BUFFER)];
        let mut tags = std::iter::from_fn(|| message::take_message(&mut rest)).map(|(tag, _)| tag);
        let is_scan_due = self.due_scan.is_due() || step.now >= step.database.next_scan_at();
        (login.run, self.primary.phase, self.status, self.skip)
            == (self.last_run, Phase::Open, Status::Idle, Skip::Nothing)
            && !is_scan_due
            && self.client_tail.size == 0
            && tags.any(|tag| matches!(tag, frontend::QUERY | frontend::SYNC))
            && login.parameters == self.parameters
    }

    /// Takes the reset's answers from the start of `bytes`.
    pub(super) fn follow_reset(&mut self, bytes: &mut &[u8]) -> ResetProgress {
        while let Some(loan) = self.loan.as_mut().filter(|loan| loan.unanswered_reset > 0) {
            let mut rest = *bytes;
            match message::take_message(&mut rest) {
                Some((backend::ERROR, _)) => return ResetProgress::Failed,
                Some((tag, _)) => loan.unanswered_reset -= usize::from(message::completes(tag)),
                None => return ResetProgress::Waiting,
            }
            *bytes = rest;
        }
        ResetProgress::Over
    }

    /// Closes the connection. Nothing of the request has run, so it waits for another one.
    pub(super) fn give_up_reset(&mut self, step: &mut Step<'_>) {
        step.output.to_server.clear();
        step.act(Action::Detach);
        (self.link, self.loan, self.settings_digest) = (Link::Detached, None, None);
        self.needs_new_connection = !self.state.is_as_at_login() && !self.request.was_cancelled;
        self.prepared.leave_server();
        if !self.inbox.can_rewind() {
            return self.end(&Failure::Interrupted, step);
        }
        let was_cancelled = self.request.was_cancelled;
        self.rewind_request(self.request.attempt);
        if was_cancelled {
            self.hold(step);
            self.cancel(step);
        }
    }
}
