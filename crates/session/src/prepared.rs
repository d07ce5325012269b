//! The statements that a client has prepared with Parse messages, and the portals that it has bound to them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use crate::limits;
use crate::message::{self, Fields, Target};
use crate::sql::{Name, Statement};

/// A digest of the names and types of a statement's columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Columns(u64);

impl Columns {
    /// `body` is that of a `RowDescription`, or the empty one of `NoData`.
    pub(crate) fn read(body: &[u8]) -> Self {
        let (mut fields, mut hasher) = (Fields(body.get(2..).unwrap_or_default()), DefaultHasher::new());
        while let (Some(name), Some(column)) = (fields.string(), fields.bytes(18)) {
            // As for PostgreSQL, the column's table and the format may change.
            (name, &column[6..16]).hash(&mut hasher);
        }
        Self(hasher.finish())
    }
}

/// Names a statement on a connection of a pool, by a digest of its text, its types and the session's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SharedName(u64);

impl SharedName {
    pub(crate) fn bytes(self) -> [u8; 26] {
        let mut name = *b"matriarch/0000000000000000";
        for (digit, shift) in name.iter_mut().rev().zip((0..64).step_by(4)) {
            *digit = b"0123456789abcdef"[(self.0 >> shift & 15) as usize];
        }
        name
    }
}

pub(crate) fn digest(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[derive(Debug)]
pub(crate) struct Parsed {
    pub name: Name,
    pub statement: Rc<Statement>,
    /// `None` if the Parse cannot be sent again.
    text: RefCell<Option<Rc<[u8]>>>,
    /// The parameters' types. A new server must use those that the client was told.
    pub types: RefCell<Vec<u8>>,
    /// The columns that the client was told.
    pub columns: Cell<Option<Columns>>,
    /// A digest of `types`, once a server has described them.
    pub described_types: Cell<Option<u64>>,
    pub is_on_server: Cell<bool>,
    pub was_bound: Cell<bool>,
    /// Of the text and the types, if sessions share the statement.
    pub digest: Cell<Option<u64>>,
    /// Its name on the current connection, if that is not the client's.
    pub shared_name: Cell<Option<SharedName>>,
}

impl Parsed {
    pub(crate) fn new(
        name: &[u8],
        text: Option<Rc<[u8]>>,
        types: &[u8],
        statement: Rc<Statement>,
    ) -> Rc<Self> {
        Rc::new(Self {
            name: name.to_vec(),
            statement,
            text: RefCell::new(text),
            types: RefCell::new(types.to_vec()),
            columns: Cell::new(None),
            is_on_server: Cell::new(true),
            was_bound: Cell::new(false),
            described_types: Cell::new(None),
            digest: Cell::new(None),
            shared_name: Cell::new(None),
        })
    }

    /// Keeps the name that the statement has on this connection already. `settings` is a digest of those.
    pub(crate) fn choose_shared_name(&self, settings: u64) -> Option<SharedName> {
        let name = self.shared_name.get().or(self.digest.get().map(|text| SharedName(text ^ settings)));
        self.shared_name.set(name);
        name
    }

    pub(crate) fn size(&self) -> usize {
        self.text.borrow().as_ref().map_or(0, |text| text.len())
    }

    /// Whether the text may have a literal such as `'now'`, which PostgreSQL replaces by the time of the
    /// Parse. The word counts outside of literals too, because a false match only costs another Parse.
    pub(crate) fn may_depend_on_parse_time(&self) -> bool {
        const WORDS: [&[u8]; 4] = [b"now", b"today", b"tomorrow", b"yesterday"];
        let Some(text) = &*self.text.borrow() else { return true };
        let mut pieces = text.split_inclusive(|byte| !byte.is_ascii_alphabetic());
        pieces.any(|piece| {
            piece.split_last().is_some_and(|(next, word)| {
                *next != b'(' && WORDS.iter().any(|it| word.eq_ignore_ascii_case(it))
            })
        })
    }

    pub(crate) fn copy_text(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(self.text.borrow().as_deref().unwrap_or_default());
    }

    /// Writes Close and Parse. Returns false, and writes nothing, if the text was not kept.
    pub(crate) fn write_again(&self, name: &[u8], out: &mut Vec<u8>) -> bool {
        let Some(text) = &*self.text.borrow() else { return false };
        message::close(out, Target::Statement, name);
        message::parse(out, name, text, &self.types.borrow());
        true
    }
}

#[derive(Debug, Default)]
pub(crate) struct Prepared {
    statements: BTreeMap<Name, Rc<Parsed>>,
    size: usize,
    /// Spares most sessions the search for a statement without its text.
    may_lack_texts: bool,
    unnamed_portal: Option<Rc<Parsed>>,
    portals: BTreeMap<Name, Rc<Parsed>>,
}

impl Prepared {
    pub(crate) fn statement(&self, name: &[u8]) -> Option<&Rc<Parsed>> {
        self.statements.get(name)
    }

    /// Beyond the limit, the text is dropped. The rest is a fraction of what the server keeps for a statement.
    pub(crate) fn insert(&mut self, parsed: Rc<Parsed>) {
        self.remove(&parsed.name);
        if self.size + parsed.size() > limits::STATE {
            parsed.text.take();
        }
        self.may_lack_texts |= parsed.text.borrow().is_none();
        self.size += parsed.size();
        self.statements.insert(parsed.name.clone(), parsed);
    }

    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.size -= self.statements.remove(name).map_or(0, |parsed| parsed.size());
    }

    /// `DEALLOCATE ALL` spares the unnamed statement.
    pub(crate) fn remove_named(&mut self) {
        self.retain(|parsed| parsed.name.is_empty());
    }

    /// Forgets the statements that a census did not find, for example because a function removed them.
    pub(crate) fn remove_missing(&mut self, found: &BTreeSet<Name>) {
        self.retain(|parsed| {
            parsed.name.is_empty()
                || parsed.digest.get().is_some()
                || !parsed.is_on_server.get()
                || found.contains(&parsed.name)
        });
    }

    /// Forgets the texts that the server would now read differently.
    pub(crate) fn forget_texts(&mut self, is_affected: impl Fn(&[u8]) -> bool) {
        self.may_lack_texts = true;
        self.retain(|parsed| {
            parsed.text.borrow_mut().take_if(|text| is_affected(text));
            true
        });
    }

    fn retain(&mut self, keep: impl Fn(&Parsed) -> bool) {
        self.statements.retain(|_, parsed| keep(parsed));
        self.size = self.statements.values().map(|parsed| parsed.size()).sum();
    }

    /// Hardly a client binds the unnamed statement twice. If one does, it is told to prepare it again.
    pub(crate) fn has_all_texts(&self) -> bool {
        let is_spent = |parsed: &Parsed| parsed.name.is_empty() && parsed.was_bound.get();
        !self.may_lack_texts || self.statements.values().all(|it| it.text.borrow().is_some() || is_spent(it))
    }

    pub(crate) fn portal(&self, name: &[u8]) -> Option<&Rc<Parsed>> {
        if name.is_empty() { self.unnamed_portal.as_ref() } else { self.portals.get(name) }
    }

    pub(crate) fn set_portal(&mut self, name: &[u8], parsed: Option<Rc<Parsed>>) {
        match parsed {
            _ if name.is_empty() => self.unnamed_portal = parsed,
            Some(parsed) => drop(self.portals.insert(name.to_vec(), parsed)),
            None => drop(self.portals.remove(name)),
        }
    }

    pub(crate) fn forget_portals(&mut self) {
        self.unnamed_portal = None;
        self.portals.clear();
    }

    pub(crate) fn leave_server(&mut self) {
        self.forget_portals();
        for parsed in self.statements.values() {
            parsed.is_on_server.set(false);
            parsed.shared_name.set(None);
        }
    }
}
