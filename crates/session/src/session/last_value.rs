//! Keeps the connection of an insert for a moment, if its client may ask for `lastval` next.
//!
//! Reading the value after each insert would fail without a sequence, and would not answer `currval`. Pinning
//! each session that has asked would pin every session of a PHP application.

use std::time::Duration;

use super::{Session, Step, requests};
use crate::habits::{Habit, Habits, Miss, Shape};
use crate::message::{self, Fields, Status};
use crate::sql::{Kind, Statement};
use crate::tags::frontend;

const PATIENCE: Duration = Duration::from_millis(500);
const PATIENCE_IF_RARE: Duration = Duration::from_millis(10);

/// The session's last statement that may have advanced a sequence.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum LastInsert {
    #[default]
    None,
    InTransaction(Shape),
    /// The session keeps its connection until this time.
    Waiting(Shape, Habit, Duration),
    Over(Shape),
}

impl LastInsert {
    pub(super) fn deadline(self) -> Option<Duration> {
        if let Self::Waiting(.., until) = self { Some(until) } else { None }
    }

    /// Whether the question is so likely that a switchover waits for it, as for the rest of a transaction.
    pub(super) fn is_unfinished(self) -> bool {
        matches!(self, Self::Waiting(_, Habit::Seen, _))
    }

    pub(super) fn follow(&mut self, statement: &Statement, habits: &mut Habits) {
        match *self {
            Self::Waiting(shape, ..) | Self::Over(shape) if statement.usage.reads_sequence => {
                habits.confirm(shape);
                *self = Self::Over(shape);
            }
            Self::InTransaction(shape) if statement.usage.reads_sequence => *self = Self::Over(shape),
            _ if !may_precede_question(statement) => self.give_up(Miss::OtherRequest, habits),
            _ => {}
        }
        if statement.usage.advances_sequence {
            *self = Self::InTransaction(Shape::of(statement));
        }
    }

    fn give_up(&mut self, miss: Miss, habits: &mut Habits) {
        if let Self::Waiting(shape, ..) = *self {
            habits.miss(shape, miss);
            *self = Self::Over(shape);
        }
    }
}

/// PHP's PDO sends a `DEALLOCATE` between the two.
fn may_precede_question(statement: &Statement) -> bool {
    statement.kind == Kind::Control && !statement.deallocates.is_empty()
}

impl Session {
    /// Call this at the end of a request.
    pub(super) fn wait_after_insert(&mut self, step: &Step<'_>) {
        let (LastInsert::InTransaction(shape), Status::Idle) = (self.last_insert, self.status) else {
            return;
        };
        let has_succeeded = !self.request.has_failed && !self.request.effects.rolls_back;
        self.last_insert = match step.database.habits.after(shape) {
            Some(habit) if has_succeeded && (self.loan.is_some() || habit == Habit::Seen) => {
                LastInsert::Waiting(
                    shape,
                    habit,
                    step.now + if habit == Habit::Rare { PATIENCE_IF_RARE } else { PATIENCE },
                )
            }
            _ => LastInsert::Over(shape),
        };
    }

    /// Ends the wait as soon as it is in vain, so that the client takes a new turn for its next request.
    pub(super) fn review_wait_after_insert(&mut self, step: &mut Step<'_>) {
        let Some(deadline) = self.last_insert.deadline() else { return };
        let unsent = self.inbox.unsent();
        let has_request = !self.request.is_open && unsent.len() >= requests::bytes_needed(unsent);
        if self.is_client_closed || has_request && !self.may_ask_for_last_value() {
            self.last_insert.give_up(Miss::OtherRequest, &mut step.database.habits);
        } else if step.now >= deadline {
            self.last_insert.give_up(Miss::Silence, &mut step.database.habits);
        }
    }

    fn may_ask_for_last_value(&self) -> bool {
        let fits = |statement: &Statement| statement.usage.reads_sequence || may_precede_question(statement);
        let Some((tag, body)) = message::take_message(&mut self.inbox.unsent()) else { return false };
        let mut fields = Fields(body);
        let first = fields.string();
        match tag {
            frontend::QUERY => fits(&self.classify(first)),
            frontend::PARSE => fits(&self.classify(fields.string())),
            frontend::BIND => {
                fields.name().and_then(|name| self.find_parsed(name)).is_some_and(|it| fits(&it.statement))
            }
            _ => matches!(tag, frontend::CLOSE | frontend::DESCRIBE),
        }
    }
}
