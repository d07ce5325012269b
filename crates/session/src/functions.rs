//! Finds out what a statement can do through the functions and tables of its database.
//!
//! A function counts where something can call it: a statement that names it, a counted body, or an object that
//! depends on it, such as a trigger, a default, a view or a policy. An unlogged table counts in the same way, and so
//! does the expression of such an object if it calls a built-in function like `set_config` itself.
//!
//! The lexer cannot tell tables from columns, but a false match costs only a census, a pinned connection or a
//! session. Counting every function for every write would let one unused function end pooling. An event
//! trigger that reports definitions would need a superuser's object in each database.

mod graph;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use crate::deeds::Deeds;
use crate::sql::{Key, Kind, Name, Statement};
use scan::Buckets;
pub use scan::{BEFORE_SCAN, SCAN, Scan};

/// A function that sets a further one leaves the state unknown.
const MAX_CUSTOM_SETTINGS: usize = 512;

/// A name in a read or in a write. Only a write fires triggers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Use(u32);

impl Use {
    const fn new(key: Key, writes: bool) -> Self {
        Self(key.0 << 1 | writes as u32)
    }

    pub(crate) fn as_write(self) -> Self {
        Self(self.0 | 1)
    }

    pub(crate) fn all_in(statement: &Statement) -> impl Iterator<Item = Self> {
        let writes = matches!(statement.kind, Kind::Write | Kind::Opaque) && !statement.usage.only_calls;
        let any = matches!(statement.kind, Kind::Read | Kind::Write | Kind::Opaque).then_some(Key::ANY);
        statement.usage.mentions.iter().copied().chain(any).map(move |key| Self::new(key, writes))
    }
}

/// What a use of a name can do, and through what.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reach {
    pub deeds: Deeds,
    /// It leads to computed SQL.
    pub computes: bool,
    /// A function, or the owner of a stored expression, with the weightiest of [`Deeds::STATE`].
    pub function: Option<Rc<str>>,
    pub unlogged_table: Option<Rc<str>>,
}

impl Reach {
    fn of(name: &[u8], deeds: Deeds) -> Self {
        // The name goes into messages, whose encoding may be another.
        let shown = |with| deeds.has(with).then(|| name.escape_ascii().to_string().into());
        Self {
            deeds,
            computes: false,
            function: shown(Deeds::STATE),
            unlogged_table: shown(Deeds::USES_UNLOGGED),
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        if other.deeds & Deeds::STATE > self.deeds & Deeds::STATE {
            self.function.clone_from(&other.function);
        }
        if self.unlogged_table.is_none() {
            self.unlogged_table.clone_from(&other.unlogged_table);
        }
        self.deeds |= other.deeds;
        self.computes |= other.computes;
    }
}

/// What the last scan of one database has found.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    buckets: Rc<Buckets>,
    is_complete: bool,
    objects: BTreeSet<Key>,
    reaches: BTreeMap<Use, Reach>,
    /// It only grows, because a session keeps a setting when its function is dropped.
    custom_settings: BTreeSet<Name>,
    commits_elsewhere: bool,
    /// The guard has stopped a commit. The server logs each such error, so no session uses the guard until a scan finds
    /// another catalog.
    pub(crate) has_missed_write: bool,
    /// The unlogged tables that scans treat as logged ones.
    disposable: String,
}

/// The uses that can do more than before a scan.
#[derive(Debug, Default)]
pub struct News(pub(crate) BTreeMap<Use, Reach>);

impl News {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Findings {
    /// Scans will not count these tables, each a schema and a name, as unlogged. That includes their partitions and
    /// their own sequences.
    pub fn with_disposable_tables<'a>(tables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self { disposable: scan::encode_tables(tables), ..Self::default() }
    }

    /// Writes the messages of a scan, without a Sync.
    pub fn begin_scan(&self, out: &mut Vec<u8>) -> Scan {
        Scan::begin(Rc::clone(&self.buckets), &self.disposable, out)
    }

    /// Takes over a scan that has ended without an error.
    pub fn finish_scan(&mut self, scan: Scan) -> News {
        self.commits_elsewhere = scan.commits_elsewhere;
        let known_settings = self.custom_settings.len();
        let reaches = match scan.finish() {
            Some(buckets) if self.is_complete && buckets.keys().eq(self.buckets.keys()) => {
                return News::default();
            }
            Some(buckets) => self.adopt(buckets),
            None => {
                self.is_complete = false;
                let unknown = Reach { deeds: Deeds::DIRTIES | Deeds::LOADS, ..Reach::default() };
                self.reaches
                    .clone()
                    .into_iter()
                    .chain([false, true].map(|writes| (Use::new(Key::ANY, writes), unknown.clone())))
                    .collect()
            }
        };
        let before = std::mem::replace(&mut self.reaches, reaches);
        // The earlier censuses have not asked for a new setting.
        let outdated = Deeds::DIRTIES.only_if(self.custom_settings.len() > known_settings);
        let what_is_new = |(used, reach): (&Use, &Reach)| {
            let known = before.get(used).map_or(Deeds::NONE, |reach| reach.deeds.without(outdated));
            let deeds = reach.deeds.without(known) & Deeds::LASTING;
            (deeds != Deeds::NONE).then(|| (*used, Reach { deeds, ..reach.clone() }))
        };
        News(self.reaches.iter().filter_map(what_is_new).collect())
    }

    fn adopt(&mut self, buckets: Buckets) -> BTreeMap<Use, Reach> {
        (self.buckets, self.is_complete, self.has_missed_write) = (Rc::new(buckets), true, false);
        let buckets: Vec<_> = self.buckets.values().map(Rc::as_ref).collect();
        let objects = || buckets.iter().flat_map(|bucket| &bucket.objects);
        self.objects = objects().map(|object| object.key).collect();
        for name in objects().flat_map(|object| &object.custom_settings) {
            if self.custom_settings.len() < MAX_CUSTOM_SETTINGS {
                self.custom_settings.insert(name.clone());
            }
        }
        graph::spread(&buckets, &self.objects, &self.custom_settings)
    }

    pub fn reach(&self, statement: &Statement) -> Reach {
        self.reach_of(Use::all_in(statement))
    }

    pub(crate) fn reach_of(&self, uses: impl IntoIterator<Item = Use>) -> Reach {
        let mut reach = Reach::default();
        uses.into_iter().filter_map(|used| self.reaches.get(&used)).for_each(|found| reach.add(found));
        reach
    }

    /// Whether this use has [`Deeds::NEEDS_QUERY`], or is one of a built-in view that notices the extended protocol.
    pub(crate) fn needs_query(&self, used: Use) -> bool {
        /// They would list the portal and the statement that stand for the Query.
        const LISTS: [Use; 2] =
            [Use::new(Key::of(b"pg_cursors"), true), Use::new(Key::of(b"pg_prepared_statements"), true)];
        /// Its rule for `UPDATE` is a `SELECT`.
        const SETTINGS: Use = Use::new(Key::of(b"pg_settings"), true);
        LISTS.contains(&used.as_write())
            || used == SETTINGS
            || self.reaches.get(&used).is_some_and(|reach| reach.deeds.has(Deeds::NEEDS_QUERY))
    }

    /// Whether the database has `dblink` or a foreign table, whose work on other servers can outlast a rollback.
    pub fn commits_elsewhere(&self) -> bool {
        self.commits_elsewhere
    }

    /// The custom settings that function bodies set.
    pub fn custom_settings(&self) -> impl Iterator<Item = &Name> {
        self.custom_settings.iter()
    }

    pub(crate) fn has_object(&self, key: Key) -> bool {
        self.objects.contains(&key)
    }

    pub(crate) fn has_reach(&self, used: Use) -> bool {
        self.reaches.contains_key(&used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_makes_no_sense_leaves_the_state_unknown() {
        let rows: [&[&[u8]]; 4] = [
            &[b"own"],
            &[b"own", b"m", b"66", b"63", b"1", b""],
            &[b"extension", b"m", b"6", b"63", b"0", b""],
            &[b"fingerprint", b"", b"", b"", b"", b"m"],
        ];
        for row in rows {
            let (mut findings, mut scan) = (Findings::default(), Scan::default());
            scan.read_row(row);
            assert!(!findings.finish_scan(scan).is_empty());
            assert!(findings.reach(&Statement::plain(Kind::Write)).deeds.has(Deeds::LOADS));
        }
    }
}
