//! Writes the queries that tickets need, and reads their rows. A busy connection keeps them prepared, because planning
//! costs more than running them.

use crate::internal::{self, NAME};
use crate::message::{self, Fields, NO_TYPES, Target};
use crate::sql;
use crate::verdict::{Term, Ticket};

/// Short sessions gain nothing, and need not see the statement in `pg_prepared_statements`.
const KEEP_AFTER: u8 = 16;

#[derive(Debug, Clone, Copy)]
pub(crate) enum TicketQuery {
    Ticket,
    EarlyTicket,
    Savepoint,
    Guard,
}

impl TicketQuery {
    fn kept_name_and_text(self) -> (&'static [u8], &'static [u8]) {
        let (name, text) = match self {
            Self::Ticket => ("matriarch.dev/ticket", internal::TICKET),
            Self::EarlyTicket => ("matriarch.dev/early-ticket", internal::EARLY_TICKET),
            Self::Savepoint => ("matriarch.dev/savepoint", internal::SAVEPOINT),
            Self::Guard => ("matriarch.dev/guard", internal::GUARD),
        };
        (name.as_bytes(), text.as_bytes())
    }
}

/// What one server connection has of each query. After `DISCARD ALL` it begins anew, like a short session.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TicketQueries {
    uses: [u8; 4],
    is_prepared: [bool; 4],
}

impl TicketQueries {
    /// Call this when a Parse may have been skipped, or when something may have run `DEALLOCATE ALL`.
    pub(crate) fn doubt(&mut self) {
        self.is_prepared.fill(false);
    }

    /// Returns the number of messages. They also close the statement [`NAME`].
    pub(crate) fn write(&mut self, query: TicketQuery, out: &mut Vec<u8>) -> usize {
        let (index, (kept_name, text)) = (query as usize, query.kept_name_and_text());
        if self.uses[index] < KEEP_AFTER {
            self.uses[index] += 1;
            internal::run(out, text, &[]);
            return internal::MESSAGES;
        }
        let was_prepared = std::mem::replace(&mut self.is_prepared[index], true);
        message::close(out, Target::Statement, NAME);
        if !was_prepared {
            message::close(out, Target::Statement, kept_name);
            message::parse(out, kept_name, text, NO_TYPES);
        }
        message::bind(out, NAME, kept_name, &[]);
        message::execute(out, NAME);
        message::close(out, Target::Portal, NAME);
        if was_prepared { 4 } else { 6 }
    }
}

/// The answer to [`internal::TICKET`] or [`internal::EARLY_TICKET`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TicketRow {
    /// `None` for a transaction without an id.
    pub ticket: Option<Ticket>,
    /// The transaction has an id, and its commit would not wait for the standbys.
    pub is_unreplicated: bool,
}

impl TicketRow {
    /// `body` is that of a `DataRow`. Returns `None` if it is malformed.
    pub(crate) fn read(body: &[u8], term: Term) -> Option<Self> {
        let mut columns = Fields(body.get(2..)?);
        let mut next = || str::from_utf8(columns.value()?).ok();
        let (xid, lsn, durability) = (next()?, next()?, next()?);
        if xid.is_empty() {
            return Some(Self::default());
        }
        let (high, low) = lsn.split_once('/')?;
        let [high, low] = [high, low].map(|half| u32::from_str_radix(half, 16).ok().map(u64::from));
        Some(Self {
            ticket: Some(Ticket { term, xid: xid.parse().ok()?, lsn: high? << 32 | low? }),
            is_unreplicated: !sql::is_durable(durability.as_bytes()),
        })
    }
}
