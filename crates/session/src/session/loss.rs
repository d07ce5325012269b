//! What becomes of a session whose server connection has ended.
//!
//! Its fate is decided at once, or by the verdict on its commit, but the client hears of it only when it is
//! known whether the run has ended too. If the run goes on, somebody has ended this session on purpose, and it
//! must not continue.

use std::time::Duration;

use super::answers::{is_fatal, is_last_warning};
use super::commit::{Doubt, is_unreplicated};
use super::last_value::LastInsert;
use super::quick_commit::EarlyTicket;
use super::{Block, Link, Session, Skip, Step};
use crate::failure::Failure;
use crate::io::{Action, Occurrence, Phase, Primary, RunId};
use crate::message::{self, Header, Severity, Status};
use crate::obstacle::Obstacle;
use crate::request::{Attempt, Commit};
use crate::rules::Rule;
use crate::tags::frontend;
use crate::verdict::Verdict;

/// A postmaster that is ending may still answer a query right after one of its processes has ended.
const CONFIRM_AFTER: Duration = Duration::from_millis(200);
/// How long a session that ends anyway waits to learn the reason, or for the statement that gets its 40001.
/// Its client may believe that it still holds a lock.
const END_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Fate {
    /// Nothing is in flight any more. What was has gone back to the inbox.
    Continue,
    /// The request in flight gets 40001, and the session continues.
    Abort,
    /// The verdict decides. These answers to the earlier messages of the request are withheld.
    AwaitVerdict(Vec<u8>),
    /// The commit succeeds if the run ends, and is unknown otherwise. These answers are withheld too.
    AwaitEndOfRun(Vec<u8>),
    /// Like [`Self::End`], but the client first gets 40001 if it waits for an answer. It would take a FATAL error
    /// alone for a commit with unknown outcome.
    AbortAndEnd(Obstacle),
    End(Failure),
}

#[derive(Debug)]
pub(super) struct Loss {
    run: RunId,
    since: Duration,
    fate: Fate,
    /// The server's FATAL error, and the warnings that belong to it.
    last_words: Vec<u8>,
    has_fatal: bool,
    /// That on the commit in flight, until the client is told.
    verdict: Option<Verdict>,
    /// When to ask whether the run is open. `None` while a question is unanswered.
    ask_at: Option<Duration>,
}

impl Loss {
    pub(super) fn deadline(&self, primary: Primary) -> Option<Duration> {
        let ask_at = self.ask_at.filter(|_| primary.phase == Phase::Open && !self.awaits_verdict());
        ask_at.into_iter().chain(self.end_at()).min()
    }

    /// Whether the client must be left in doubt about its commit, if the session ends now.
    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(
            self.fate,
            Fate::AwaitVerdict(_) | Fate::AwaitEndOfRun(_) | Fate::End(Failure::OutcomeUnknown)
        )
    }

    fn awaits_verdict(&self) -> bool {
        matches!(self.fate, Fate::AwaitVerdict(_))
    }

    fn end_at(&self) -> Option<Duration> {
        matches!(self.fate, Fate::End(_) | Fate::AbortAndEnd(_)).then(|| self.since + END_AFTER)
    }
}

impl Session {
    /// Drops a connection to a run that is over, and settles a loss as soon as that is possible.
    pub(super) fn follow_primary(&mut self, step: &mut Step<'_>) {
        let primary = self.primary;
        match &self.link {
            Link::Attached(run) if *run != primary.run && self.holds(Rule::DropOldRun) => {
                self.lose_server(step);
            }
            Link::Restoring(login) if login.run != primary.run => self.lose_server(step),
            Link::Attaching(run) if *run != primary.run => {
                step.act(Action::Detach);
                self.link = Link::Detached;
            }
            _ => {}
        }
        let Link::Lost(loss) = &self.link else { return };
        if loss.run != primary.run && matches!(loss.fate, Fate::AwaitEndOfRun(_)) {
            self.resolve_doubt(Verdict::Committed, step);
        }
        // Only a whole message tells whether it commits.
        let unsent = self.next_request();
        let has_request = self.request.is_open || unsent.len() >= super::requests::bytes_needed(unsent);
        let Link::Lost(loss) = &mut self.link else { return };
        if loss.awaits_verdict() {
            return;
        }
        let is_run_over = loss.run != primary.run;
        let awaits_request = matches!(loss.fate, Fate::AbortAndEnd(_)) && !has_request;
        if is_run_over && !awaits_request || loss.end_at().is_some_and(|at| step.now >= at) {
            self.settle_loss(step);
        } else if is_run_over {
            loss.ask_at = None;
        } else if primary.phase == Phase::Open && loss.ask_at.take_if(|at| step.now >= *at).is_some() {
            step.act(Action::Confirm(loss.run));
        }
    }

    fn has_request(&self) -> bool {
        self.request.is_open || !self.next_request().is_empty()
    }

    /// The unsent bytes from the first message that gets an answer. The rest of a failed `COPY` gets none.
    pub(super) fn next_request(&self) -> &[u8] {
        let mut rest = self.inbox.unsent().get(self.client_tail.size..).unwrap_or_default();
        while let Some(&(frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL | frontend::FLUSH)) =
            rest.first()
        {
            if message::take_message(&mut rest).is_none() {
                return &[];
            }
        }
        rest
    }

    pub(super) fn lose_server(&mut self, step: &mut Step<'_>) {
        let run = match &self.link {
            Link::Attached(run) => *run,
            Link::Restoring(login) => login.run,
            _ => return,
        };
        step.output.to_server.clear();
        step.act(Action::Detach);
        if self.is_inside_answer() {
            return self.close(step);
        }
        let (mut last_words, mut has_fatal) = (Vec::new(), false);
        let answers = std::mem::take(&mut self.answers);
        let mut rest = &answers[..];
        while let Some((tag, body)) = message::take_message(&mut rest).filter(|_| !has_fatal) {
            has_fatal = is_fatal(tag, body);
            let has_id = matches!(self.request.commit, Commit::Sent(Some(_)));
            self.request.effects.may_commit |=
                is_unreplicated(tag, body) && !has_id && self.exchange.is_none();
            if has_fatal || is_last_warning(tag, body) {
                message::write(&mut last_words, tag, |out| out.extend_from_slice(body));
            }
        }
        self.drop_exchange(step);
        (self.loan, self.settings_digest, self.last_insert) = (None, None, LastInsert::None);
        self.early_ticket = EarlyTicket::default();
        self.server_tail.size = 0;
        self.client_tail.is_passed_on = false;
        self.prepared.leave_server();
        let (doubt, withheld) = (self.doubt(step), self.answers_before_commit(&answers));
        let fate = match doubt {
            None => self.decide_fate(&[], step),
            Some(Doubt::None) => self.apply_verdict(Verdict::Committed, &withheld, step),
            Some(Doubt::UntilEndOfRun) => Fate::AwaitEndOfRun(withheld),
            Some(Doubt::Lasting) => Fate::End(Failure::OutcomeUnknown),
            Some(Doubt::UntilVerdict(ticket)) => {
                step.act(Action::Judge(ticket));
                Fate::AwaitVerdict(withheld)
            }
        };
        let is_waiting = matches!(fate, Fate::Abort | Fate::AwaitVerdict(_) | Fate::AwaitEndOfRun(_));
        let ask_at = Some(step.now + CONFIRM_AFTER);
        self.link = Link::Lost(Box::new(Loss {
            run,
            since: step.now,
            fate,
            last_words,
            has_fatal,
            verdict: None,
            ask_at,
        }));
        if is_waiting {
            self.hold(step);
        }
    }

    pub(super) fn receive_verdict(&mut self, verdict: Verdict, step: &mut Step<'_>) {
        if matches!(&self.link, Link::Lost(loss) if loss.awaits_verdict()) {
            self.resolve_doubt(verdict, step);
        }
    }

    fn resolve_doubt(&mut self, verdict: Verdict, step: &mut Step<'_>) {
        let Link::Lost(loss) = &mut self.link else { return };
        let (Fate::AwaitVerdict(withheld) | Fate::AwaitEndOfRun(withheld)) = &mut loss.fate else { return };
        let withheld = std::mem::take(withheld);
        let fate = self.apply_verdict(verdict, &withheld, step);
        if let Link::Lost(loss) = &mut self.link {
            (loss.fate, loss.verdict) = (fate, Some(verdict));
        }
    }

    fn apply_verdict(&mut self, verdict: Verdict, withheld: &[u8], step: &mut Step<'_>) -> Fate {
        step.act(Action::Report(Occurrence::Judged(verdict)));
        match verdict {
            Verdict::Committed => {
                self.release(withheld, step);
                self.acknowledge(step);
                self.unless_obstacle(Fate::Continue)
            }
            Verdict::NotCommitted => self.decide_fate(withheld, step),
            Verdict::Unknown => Fate::End(Failure::OutcomeUnknown),
        }
    }

    fn unless_obstacle(&self, fate: Fate) -> Fate {
        match (fate, self.lost_data().or_else(|| self.obstacle())) {
            (Fate::Continue | Fate::Abort, Some(obstacle)) => Fate::End(Failure::NotCarried(obstacle)),
            (fate, _) => fate,
        }
    }

    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        let lacks_text = !self.prepared.has_all_texts() && self.holds(Rule::UnknownStateEnds);
        self.state.obstacle(self.config.rules).or(lacks_text.then_some(Obstacle::ForgottenStatements))
    }

    /// For a request of which nothing with a ticket has committed. `withheld` are the answers before its commit.
    fn decide_fate(&mut self, withheld: &[u8], step: &mut Step<'_>) -> Fate {
        let was_committing = self.request.commit != Commit::NotDue;
        let is_read_in_doubt = self.is_repeating_read()
            || self.request.is_guarded
            || self.may_have_committed_read(step) && self.holds(Rule::UnrepeatedReadIsUnknown);
        let fate = self.repeat_or_abort(withheld, step);
        let is_work_lost = was_committing || self.block == Block::Lost;
        match self.unless_obstacle(fate) {
            // `Self::end` turns this into 08007, and keeps the reason for the metrics.
            fate @ Fate::End(Failure::NotCarried(_)) if self.is_repeating_read() => fate,
            Fate::End(_) | Fate::Abort if is_read_in_doubt => Fate::End(Failure::OutcomeUnknown),
            Fate::End(Failure::NotCarried(obstacle)) if is_work_lost => Fate::AbortAndEnd(obstacle),
            fate => fate,
        }
    }

    /// Whether the request is a read, or the `COMMIT` of reads, whose first attempt may have committed. Any failure is
    /// then 08007.
    pub(super) fn is_repeating_read(&self) -> bool {
        matches!(self.request.attempt, Attempt::AgainReadOnly | Attempt::CommitInDoubt)
            && self.holds(Rule::UnrepeatedReadIsUnknown)
    }

    fn repeat_or_abort(&mut self, withheld: &[u8], step: &mut Step<'_>) -> Fate {
        if self.may_have_committed(step) {
            return Fate::End(Failure::OutcomeUnknown);
        }
        let is_work_lost = self.status != Status::Idle && self.block != Block::Begun;
        if is_work_lost {
            self.block = Block::Lost;
        }
        self.must_reopen_block = self.status != Status::Idle;
        if !self.request.is_open {
            return Fate::Continue;
        }
        let request = &self.request;
        let has_run_twice = request.attempt != Attempt::First && request.effects.statements > 0;
        let is_repeatable = self.inbox.can_rewind() && !request.effects.commits_elsewhere;
        let can_repeat = is_repeatable
            && !(request.is_answered && self.holds(Rule::NoAnswerTwice))
            && !(has_run_twice && self.holds(Rule::RunAgainOnce));
        if is_work_lost || !can_repeat {
            self.apply_effects(false, step);
        }
        if can_repeat {
            self.take_request_back(is_work_lost, step);
            return Fate::Continue;
        }
        if self.request.ends_with_its_failure() {
            // The error must answer the commit point, because one for an earlier statement would not end a block.
            self.release(withheld, step);
            (self.status, self.block, self.must_reopen_block) = (Status::Idle, Block::Ordinary, false);
            return Fate::Abort;
        }
        // After an error, it is not known whether the server reached a `BEGIN`.
        let request = &self.request;
        let is_in_block = request.effects.in_block && !(request.has_failed && self.status == Status::Idle);
        if !is_in_block || request.effects.rolls_back {
            return Fate::End(Failure::Interrupted);
        }
        (self.status, self.block, self.must_reopen_block) = (Status::Failed, Block::Lost, true);
        if request.unanswered.is_empty() {
            // The client waits for no answer, so its next statement gets the error.
            self.request.reset();
            self.inbox.unmark();
            return Fate::Continue;
        }
        Fate::Abort
    }

    fn take_request_back(&mut self, is_work_lost: bool, step: &mut Step<'_>) {
        if self.request.is_guarded && self.holds(Rule::ScanAfterGuardedCommit) {
            return self.rewind_request(Attempt::CommitInDoubt);
        }
        let request = &self.request;
        let effects = &request.effects;
        let attempt = if self.may_have_committed_read(step) && self.holds(Rule::ReadOnlyAgain) {
            Attempt::AgainReadOnly
        } else if effects.statements > 0 && (!is_work_lost || effects.rolls_back) {
            Attempt::Again
        } else {
            request.attempt
        };
        if attempt != request.attempt {
            step.act(Action::Report(Occurrence::RanAgain));
        }
        self.rewind_request(attempt);
    }

    pub(super) fn rewind_request(&mut self, attempt: Attempt) {
        self.request.reset();
        self.request.attempt = attempt;
        self.inbox.rewind();
        self.client_tail.size = 0;
        self.skip = Skip::Nothing;
    }

    fn settle_loss(&mut self, step: &mut Step<'_>) {
        self.tell_fate(step);
        if !self.is_closed() {
            self.link = Link::Detached;
        }
    }

    fn tell_fate(&mut self, step: &mut Step<'_>) {
        let Link::Lost(loss) = &mut self.link else { return };
        loss.verdict = None;
        match std::mem::replace(&mut loss.fate, Fate::Continue) {
            Fate::Continue => {}
            Fate::End(failure) => self.end(&failure, step),
            Fate::AbortAndEnd(obstacle) => {
                if self.has_request() && !self.request.has_failed && self.skip == Skip::Nothing {
                    self.answer_last_request(step);
                }
                self.end(&Failure::NotCarried(obstacle), step);
            }
            Fate::AwaitVerdict(_) | Fate::AwaitEndOfRun(_) => self.end(&Failure::OutcomeUnknown, step),
            Fate::Abort => {
                if !self.request.has_failed {
                    Failure::RolledBack.send(Severity::Error, step.output);
                }
                if self.request.is_complete() {
                    message::ready_for_query(&mut step.output.to_client, self.status);
                } else if self.request.awaits_nothing()
                    || self.request.has_failed && self.skip == Skip::FromNext
                {
                    self.skip = Skip::FromNext;
                } else {
                    self.skip = Skip::UntilSync;
                }
                self.held_since = None;
                self.request.reset();
                self.inbox.unmark();
            }
        }
    }

    /// Gives 40001 right before the session ends. libpq reports only the last error before a `ReadyForQuery`.
    /// That shows a failed block unless the client has certainly left its block: psycopg sends no `COMMIT` when
    /// it is shown idle, and reports success.
    fn answer_last_request(&self, step: &mut Step<'_>) {
        let is_in_block =
            self.status != Status::Idle && !self.is_commit_next() && self.holds(Rule::LastAnswerShowsBlock);
        Failure::RolledBackLast.send(Severity::Error, step.output);
        let status = if is_in_block { Status::Failed } else { Status::Idle };
        message::ready_for_query(&mut step.output.to_client, status);
    }

    pub(super) fn receive_confirmation(&mut self, run: RunId, open: bool, step: &mut Step<'_>) {
        let is_repeating_read = self.is_repeating_read();
        let Link::Lost(loss) = &mut self.link else { return };
        if loss.run != run {
            return;
        }
        if !open {
            loss.ask_at = Some(step.now + CONFIRM_AFTER);
        } else if !self.config.rules.hold(Rule::SameRunEnds) {
            self.settle_loss(step);
        } else {
            let is_unknown = loss.is_in_doubt() || is_repeating_read;
            let (mut last_words, has_fatal) = (std::mem::take(&mut loss.last_words), loss.has_fatal);
            if is_unknown && has_fatal {
                Failure::OutcomeUnknown.send(Severity::Error, step.output);
            } else if !is_unknown && loss.verdict == Some(Verdict::NotCommitted) {
                self.answer_last_request(step);
            }
            step.output.to_client.append(&mut last_words);
            if has_fatal {
                self.close(step);
            } else {
                self.end(if is_unknown { &Failure::OutcomeUnknown } else { &Failure::Interrupted }, step);
            }
        }
    }

    pub(super) fn cancel(&mut self, step: &mut Step<'_>) {
        match &self.link {
            Link::Attached(_) if !self.request.unanswered.is_empty() => {
                self.request.was_cancelled = true;
                return step.act(Action::CancelOnServer);
            }
            Link::Lost(loss) if loss.fate != Fate::Continue && self.request.is_open => {
                return self.tell_fate(step);
            }
            Link::Lost(loss) if loss.fate != Fate::Continue => return,
            _ => {}
        }
        let is_waiting = match &self.exchange {
            Some(exchange) => {
                let next = Header::read(self.inbox.unsent()).filter(|_| self.client_tail.size == 0);
                !exchange.is_in_block()
                    && next.is_some_and(|next| {
                        !matches!(next.tag, frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL)
                    })
            }
            None => self.held_since.is_some(),
        };
        if !is_waiting || self.skip != Skip::Nothing || self.is_inside_answer() {
            return;
        }
        if self.is_repeating_read() {
            return self.end(&Failure::OutcomeUnknown, step);
        }
        Failure::Cancelled.send(Severity::Error, step.output);
        if let Link::Lost(loss) = &mut self.link {
            loss.verdict = None;
        }
        (self.skip, self.held_since) = (Skip::FromNext, None);
        if self.status != Status::Idle {
            // The block is not on a server yet, and fails when it is reopened.
            self.status = Status::Failed;
            if self.block == Block::Begun {
                self.block = Block::Ordinary;
            }
        }
        if self.request.is_open {
            (self.request.has_failed, self.request.is_answered) = (true, true);
        } else {
            self.request.reset();
        }
    }
}
