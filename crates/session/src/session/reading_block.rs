//! Carries an idle block that has only read through a planned stop.
//!
//! With `READ COMMITTED`, each statement has a snapshot of its own, so such a block has nothing but its locks. The
//! proxy rolls it back, and the same `BEGIN` opens it again before the client's next statement.
//! No query shows a pending notification, so a scan must first confirm that none of the reads can have sent one.
//! The same holds before the 40001 for such a block's `COMMIT` that was in flight behind its guard.

use std::time::Duration;

use super::exchange::Purpose;
use super::{Block, Link, Session, Step};
use crate::deeds::Deeds;
use crate::failure::Failure;
use crate::functions::Use;
use crate::internal;
use crate::io::Phase;
use crate::message::Status;
use crate::request::Attempt;
use crate::rules::Rule;
use crate::sql::Statement;

/// A block whose client is at work can finish where it began.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// A block that has used more names is not carried.
const MAX_USES: usize = 4096;

/// What the open block has used, as long as it has only read.
#[derive(Debug, Default)]
pub(super) struct BlockReads {
    /// Sorted.
    uses: Vec<Use>,
    were_rolled_back: bool,
}

impl Session {
    /// Call this when the request's effects include those of `statement`.
    pub(super) fn note_block_reads(&mut self, statement: &Statement) {
        let (effects, uses) = (&mut self.request.effects, &mut self.block_reads.uses);
        let had_only_read = self.status == Status::Idle || self.reading_since.is_some();
        if !effects.in_block || effects.does_more_than_read || !had_only_read {
            return;
        }
        for used in Use::all_in(statement) {
            if let Err(place) = uses.binary_search(&used) {
                uses.insert(place, used);
            }
        }
        effects.does_more_than_read = uses.len() > MAX_USES;
    }

    /// Returns false while the block waits for its scan. If that fails, or finds more than reads, a suspended block is
    /// lost, and a commit that was in flight stays unknown.
    pub(super) fn review_block_reads(&mut self, step: &mut Step<'_>) -> bool {
        let is_suspended = self.block_reads.were_rolled_back
            && self.block == Block::Begun
            && self.holds(Rule::ScanBeforeResume);
        let has_sent_commit = self.request.attempt == Attempt::CommitInDoubt;
        if !is_suspended && !has_sent_commit {
            return true;
        }
        let is_scanned = self.last_statement.is_none_or(|scan| step.database.last_finished_scan() > scan);
        if !is_scanned && !step.database.has_failed_scan {
            self.begin_scan(self.last_run, step);
            return false;
        }
        let uses = std::mem::take(&mut self.block_reads).uses;
        let may_have_notified = !is_scanned || step.database.findings.reach_of(uses).deeds.has(Deeds::WRITES);
        match (may_have_notified, has_sent_commit) {
            (true, true) => self.end(&Failure::OutcomeUnknown, step),
            (true, false) => self.block = Block::Lost,
            (false, true) => self.request.attempt = Attempt::First,
            (false, false) => {}
        }
        !self.is_closed()
    }

    /// Call this at the end of a request, before the session takes its new `status`.
    pub(super) fn follow_reading_block(&mut self, status: Status, step: &Step<'_>) {
        let effects = &self.request.effects;
        let had_only_read =
            if self.status == Status::Idle { !self.begin.is_empty() } else { self.reading_since.is_some() };
        // A portal that was not executed has a snapshot.
        let only_reads = !effects.does_more_than_read && effects.portals <= effects.statements;
        let only_reads = only_reads && step.database.was_scanned() || !self.holds(Rule::SuspendOnlyReads);
        self.reading_since = (status == Status::InBlock && had_only_read && only_reads).then_some(step.now);
        self.block_reads.were_rolled_back = false;
        if self.reading_since.is_none() {
            self.block_reads.uses.clear();
        }
    }

    pub(super) fn suspend_at(&self) -> Option<Duration> {
        let since =
            self.reading_since.filter(|_| self.primary.phase == Phase::Stopping && !self.config.is_reader)?;
        let is_on_server = matches!(self.link, Link::Attached(_)) && !self.must_reopen_block;
        let is_idle = self.exchange.is_none() && !self.request.is_open && self.inbox.unsent().is_empty();
        let is_whole = self.status == Status::InBlock && self.block != Block::Lost;
        (is_on_server && is_idle && is_whole && self.can_be_carried()).then(|| since + IDLE_AFTER)
    }

    pub(super) fn suspend_if_due(&mut self, step: &mut Step<'_>) {
        if self.suspend_at().is_none_or(|at| step.now < at) {
            return;
        }
        if self.block == Block::Begun {
            self.suspend(step);
        } else {
            internal::run(&mut step.output.to_server, internal::HAS_ONLY_READ.as_bytes(), &[internal::NAME]);
            self.begin_exchange(Purpose::CheckBlock(false), step);
        }
    }

    pub(super) fn finish_block_check(&mut self, has_only_read: bool, status: Status, step: &mut Step<'_>) {
        if status != Status::InBlock {
            // The check has failed, and the client's block with it.
            (self.status, self.block) = (Status::Failed, Block::Lost);
        } else if has_only_read {
            return self.suspend(step);
        }
        self.reading_since = None;
    }

    fn suspend(&mut self, step: &mut Step<'_>) {
        (self.block, self.must_reopen_block) = (Block::Begun, true);
        self.block_reads.were_rolled_back = !self.block_reads.uses.is_empty();
        self.prepared.forget_portals();
        internal::run(&mut step.output.to_server, internal::ROLLBACK.as_bytes(), &[]);
        self.begin_exchange(Purpose::Reset, step);
    }
}
