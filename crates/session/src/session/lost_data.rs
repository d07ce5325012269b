//! Ends a session that would otherwise go on without data that it may rely on.
//!
//! On a direct connection, the end of the session is the only sign of such a loss. None of this keeps a connection
//! from returning to its pool.

use std::rc::Rc;

use super::{Link, Session, Step};
use crate::failure::Failure;
use crate::io::{Phase, RunId};
use crate::obstacle::Obstacle;
use crate::rules::Rule;

#[derive(Debug, Default)]
pub(super) struct Exposure {
    /// An unlogged table or sequence that the session may have used.
    pub unlogged_table: Option<Rc<str>>,
    /// `synchronous_commit` may have been lowered. Only a ticket tells for certain.
    pub may_lower_durability: bool,
    /// The run that has acknowledged a commit without its standbys.
    pub unreplicated_on: Option<RunId>,
}

impl Session {
    /// Call this at the end of a request.
    pub(super) fn note_durability(&mut self) {
        let (effects, exposure) = (&self.request.effects, &mut self.exposure);
        if self.request.is_unreplicated || effects.may_commit && exposure.may_lower_durability {
            exposure.unreplicated_on = Some(self.last_run);
        }
    }

    /// What the session loses with its run, as far as that is known yet.
    pub(super) fn lost_data(&self) -> Option<Obstacle> {
        if let Some(table) = self.exposure.unlogged_table.as_ref().filter(|_| self.holds(Rule::UnloggedEnds))
        {
            return Some(Obstacle::UnloggedTable(Rc::clone(table)));
        }
        let kept = self.primary.continuity;
        if self.primary.phase == Phase::Closed || !self.holds(Rule::LostCommitsEnd) {
            None
        } else if self.last_run < kept.replicated_since {
            Some(Obstacle::LostCommits)
        } else {
            self.exposure
                .unreplicated_on
                .filter(|run| *run < kept.all_since)
                .map(|_| Obstacle::LoweredDurability)
        }
    }

    /// Also ends an idle session, so that its client's pool finds out.
    pub(super) fn end_if_data_is_lost(&mut self, step: &mut Step<'_>) {
        let is_between_runs = matches!(self.link, Link::Detached | Link::Attaching(_) | Link::Restoring(_));
        if !is_between_runs || self.primary.run == self.last_run {
            return;
        }
        match self.lost_data() {
            Some(obstacle) => self.end(&Failure::NotCarried(obstacle), step),
            // A run opens only when its standbys have all that it has inherited.
            None if self.primary.phase == Phase::Open => self.exposure.unreplicated_on = None,
            None => {}
        }
    }
}
