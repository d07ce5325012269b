//! What earlier sessions have left on a server connection of a pool.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::limits;
use crate::prepared::{Columns, SharedName};
use crate::sql::Name;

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
pub struct Residue {
    pub(crate) state: Wish,
    /// It has statements under names that clients have chosen.
    pub(crate) has_client_names: bool,
    /// It has something that no session expects.
    pub(crate) is_spoiled: bool,
    /// The statements that all sessions share, with their columns if those are known.
    pub(crate) statements: BTreeMap<SharedName, Option<Columns>>,
}

impl Residue {
    /// Whether a session with this wish can use the connection as it is.
    pub fn suits(&self, wish: &Wish) -> bool {
        self.state.script == wish.script && !self.has_foreign_write(wish) && !self.is_spoiled()
    }

    pub(crate) fn needs_reset(&self, wish: &Wish) -> bool {
        self.state.script.is_some() || self.has_foreign_write(wish) || self.is_spoiled()
    }

    pub(crate) fn needs_deallocation(&self) -> bool {
        self.has_client_names || self.is_spoiled()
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

    fn is_spoiled(&self) -> bool {
        self.is_spoiled || self.statements.len() > limits::SHARED_STATEMENTS
    }

    /// Forgets the statements that a census did not find, for example because a function removed them.
    pub(crate) fn remove_missing(&mut self, found: &BTreeSet<Name>) {
        self.statements.retain(|name, _| found.contains(&name.bytes()[..]));
    }
}
