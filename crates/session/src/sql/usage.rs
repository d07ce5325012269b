//! What a text uses. Every name counts, because a lexer cannot tell a table or a function from a column.

use smallvec::SmallVec;

use super::lexer::{Lexer, Token};
use super::set_config::SetConfig;
use crate::deeds::Deeds;

/// A text with more names counts as computed SQL, which can use anything.
const MAX_MENTIONS: usize = 4096;

/// A digest of a name without its schema. Names that share one count for each other, which is safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key(pub(crate) u32);

impl Key {
    /// Stands for casts and operators, which any statement can use without a name.
    pub(crate) const ANY: Self = Self::of(b" any");
    /// Stands for event triggers.
    pub(crate) const DDL: Self = Self::of(b" ddl");
    /// Stands for SQL that is put together while it runs.
    pub(crate) const COMPUTED: Self = Self::of(b" computed");

    /// FNV-1a of the bytes that PostgreSQL keeps. A statement is in the client's encoding and the catalog in the
    /// server's, so all names that are not ASCII have the same key.
    pub(crate) const fn of(name: &[u8]) -> Self {
        let (mut hash, mut index) = (0x811c_9dc5_u32, 0);
        while index < name.len() && index < 63 {
            if !name[index].is_ascii() {
                return Self(0);
            }
            hash = (hash ^ name[index].to_ascii_lowercase() as u32).wrapping_mul(0x0100_0193);
            index += 1;
        }
        Self(hash)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent findings")]
pub struct Usage {
    /// Sorted, and without repetitions.
    pub(crate) mentions: SmallVec<Key, 32>,
    /// Those for which a statement has no field of its own.
    pub(crate) deeds: Deeds,
    /// The calls of `set_config` whose effect depends on the parameters of a Bind.
    pub(crate) bound_settings: Vec<SetConfig>,
    /// The statement's kind, or the built-in function that changes the session, for messages.
    pub(crate) cause: &'static str,
    /// It creates, alters or drops something that is not temporary.
    pub(crate) changes_schema: bool,
    /// It calls a built-in function that a scan looks for in stored expressions.
    pub(crate) has_watched_call: bool,
    /// It would be a read, but calls functions that are not built in.
    pub(crate) only_calls: bool,
    /// It is one `CALL`, and only its procedure or a function can change the session.
    pub(crate) is_plain_call: bool,
    /// It has an `INSERT`, `UPDATE`, `DELETE` or `MERGE`.
    pub(crate) modifies: bool,
    /// It is an `INSERT`, or calls `nextval`.
    pub(crate) advances_sequence: bool,
    /// It calls `lastval` or `currval`.
    pub(crate) reads_sequence: bool,
}

impl Usage {
    pub(crate) fn has(&self, key: Key) -> bool {
        self.mentions.binary_search(&key).is_ok()
    }

    pub(super) fn add(&mut self, key: Key) {
        let key = if self.mentions.len() < MAX_MENTIONS { key } else { Key::COMPUTED };
        if let Err(place) = self.mentions.binary_search(&key) {
            self.mentions.insert(place, key);
        }
    }

    pub(super) fn mention(&mut self, token: Token<'_>) {
        match token {
            Token::Word(word) | Token::Label(word) => self.add(Key::of(word)),
            Token::Quoted(name) => self.add(Key::of(&name.decode())),
            _ => {}
        }
    }

    /// For a function such as `nextval`, whose first argument names a relation in a string.
    pub(super) fn mention_argument(&mut self, mut arguments: Lexer<'_>) {
        let Token::String(text) = arguments.read() else { return };
        let text = text.decode();
        let mut name = Lexer::new(&text, arguments.syntax);
        while !name.rest.is_empty() {
            self.mention(name.read());
        }
    }

    /// Notes a statement that begins with `verb`, if that is DDL.
    pub(super) fn note_ddl(&mut self, verb: Token<'_>, rest: Lexer<'_>) {
        let changes_schema = verb.is_any(&["create", "alter", "drop"]);
        if changes_schema || verb.is_any(&["grant", "revoke", "comment", "refresh", "reindex", "import"]) {
            self.add(Key::DDL);
        }
        self.changes_schema |= changes_schema && !rest.peek().is_any(&["temp", "temporary"]);
    }

    /// Covers two readings of one text.
    pub(super) fn extend(&mut self, other: Self) {
        other.mentions.iter().for_each(|key| self.add(*key));
        self.deeds |= other.deeds;
        self.bound_settings.extend(other.bound_settings);
        self.is_plain_call &= other.is_plain_call;
        self.changes_schema |= other.changes_schema;
        self.has_watched_call |= other.has_watched_call;
    }
}
