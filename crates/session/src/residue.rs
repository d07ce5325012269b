//! What earlier sessions have left on a server connection of a pool.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use crate::database::{Database, ScanNumber};
use crate::deeds::Deeds;
use crate::prepared::{Columns, Parsed, SharedName};
use crate::sql::Name;
use crate::ticket_query::TicketQueries;

/// The state that a session expects on a connection.
#[derive(Debug, Clone, Default)]
pub struct Wish {
    /// The messages that give a new connection this state. `None` for the state of the login.
    pub(crate) script: Option<Rc<[u8]>>,
    /// Its address stands for the last time that the session wrote.
    pub(crate) last_write: Option<Rc<()>>,
}

/// The default is that of a new connection.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Residue {
    pub(crate) state: Wish,
    pub was_used: bool,
    /// It may have a statement under a name that a client has chosen.
    pub(crate) is_spoiled: bool,
    /// A reset or a restore has failed on it.
    pub(crate) is_broken: bool,
    pub(crate) has_failed_scan: bool,
    /// The last scan that [`Self::review_findings`] has seen.
    pub(crate) reviewed: ScanNumber,
    pub(crate) ticket_queries: TicketQueries,
    /// The statements that all sessions share.
    pub(crate) statements: BTreeMap<SharedName, Shared>,
}

/// One text can give other types before and after a table was changed, so sessions must compare those.
#[derive(Debug, Clone)]
pub(crate) enum Shared {
    /// From this Parse of a client.
    Of(Weak<Parsed>),
    /// With a digest of the parameters' types.
    Described(u64, Columns),
}

impl Shared {
    /// A statement that holds the time of its Parse must not serve a client that prepares the same text
    /// later.
    pub(crate) fn parsed_again(parsed: &Rc<Parsed>, types: u64, columns: Columns) -> Self {
        if parsed.may_depend_on_parse_time() {
            Self::Of(Rc::downgrade(parsed))
        } else {
            Self::Described(types, columns)
        }
    }

    pub(crate) fn serves(&self, parsed: &Rc<Parsed>) -> bool {
        match self {
            Self::Of(origin) => origin.as_ptr() == Rc::as_ptr(parsed),
            Self::Described(types, columns) => {
                (parsed.described_types.get(), parsed.columns.get()) == (Some(*types), Some(*columns))
            }
        }
    }
}

impl Residue {
    /// Whether a session with this wish can use the connection as it is.
    pub fn suits(&self, wish: &Wish) -> bool {
        self.state.script == wish.script && !self.has_foreign_write(wish) && !self.is_spoiled
    }

    pub(crate) fn needs_reset(&self, wish: &Wish) -> bool {
        self.state.script.is_some() || self.has_foreign_write(wish) || self.is_spoiled
    }

    /// A write may have set state unseen. Even the session's own is outdated if it has written elsewhere since,
    /// or `lastval` would be wrong.
    fn has_foreign_write(&self, wish: &Wish) -> bool {
        self.state
            .last_write
            .as_ref()
            .map(Rc::as_ptr)
            .is_some_and(|ours| wish.last_write.as_ref().map(Rc::as_ptr) != Some(ours))
    }

    /// Earlier reads count as another session's write, if a scan has found since that something can set state.
    pub(crate) fn review_findings(&mut self, database: &Database) {
        let seen = std::mem::replace(&mut self.reviewed, database.last_finished_scan());
        let surprises =
            if self.was_used && seen != self.reviewed { database.surprises_since(seen) } else { &[] };
        if surprises.iter().any(|surprise| surprise.reach.deeds.has(Deeds::STATE)) {
            self.state.last_write = Some(Rc::new(()));
        }
    }

    /// Forgets the statements that a census did not find, for example because a function removed them.
    pub(crate) fn remove_missing(&mut self, found: &BTreeSet<Name>) {
        self.statements.retain(|name, _| found.contains(&name.bytes()[..]));
    }
}
