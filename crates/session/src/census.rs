//! The result of [`crate::internal::CENSUS`]: a session's state as its server sees it.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits;
use crate::sql::{self, Dialect, Name};

/// `pg_settings` can list these as settings of the session, although they end with the transaction.
const OF_THE_TRANSACTION: [&[u8]; 3] =
    [b"transaction_isolation", b"transaction_read_only", b"transaction_deferrable"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Roles {
    pub session_user: Vec<u8>,
    pub role: Vec<u8>,
}

/// What exists only in a server process, and so keeps a session from being carried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holding {
    TemporaryObjects,
    AdvisoryLocks,
    Cursors,
    Channels,
}

#[derive(Debug, Default)]
pub(crate) struct Census {
    pub settings: BTreeMap<Name, Vec<u8>>,
    /// `None` until a census was taken, and after `DISCARD ALL`: then the roles are those of the login.
    pub roles: Option<Roles>,
    /// The `PREPARE` statements, or `None` for one that the lexer cannot cut out of its text.
    pub prepared: BTreeMap<Name, Option<Vec<u8>>>,
    pub holdings: BTreeSet<Holding>,
}

#[derive(Debug, Default)]
pub(crate) struct CensusReader {
    census: Census,
    /// The statements that were prepared with a Parse message.
    parsed: BTreeSet<Name>,
    /// The server defines these settings, so `pg_settings` has told whether the session set them.
    defined: BTreeSet<Name>,
    custom: Vec<(Name, Vec<u8>)>,
    size: usize,
}

impl CensusReader {
    /// Returns false if the census is too large to keep. Rows of other queries are ignored.
    pub(crate) fn read_row(&mut self, columns: &[&[u8]], dialect: Dialect) -> bool {
        let &[kind, name, value] = columns else { return true };
        self.size += name.len() + value.len();
        if self.size > limits::STATE {
            return false;
        }
        match kind {
            b"custom" => self.custom.push((name.to_vec(), value.to_vec())),
            b"role" => self.census.roles = Some(Roles { session_user: name.to_vec(), role: value.to_vec() }),
            b"parse" => drop(self.parsed.insert(name.to_vec())),
            b"prepare" => {
                let text = sql::find_prepare(value, name, dialect).map(<[u8]>::to_vec);
                self.census.prepared.insert(name.to_vec(), text);
            }
            b"holds" => {
                self.census.holdings.insert(match name {
                    b"temporary" => Holding::TemporaryObjects,
                    b"lock" => Holding::AdvisoryLocks,
                    b"cursor" => Holding::Cursors,
                    _ => Holding::Channels,
                });
            }
            source => {
                self.defined.insert(name.to_vec());
                if source == b"session" && !OF_THE_TRANSACTION.contains(&name) {
                    self.census.settings.insert(name.to_vec(), value.to_vec());
                }
            }
        }
        true
    }

    pub(crate) fn finish(mut self) -> (Census, BTreeSet<Name>) {
        let custom = self.custom.into_iter().filter(|(name, _)| !self.defined.contains(name));
        self.census.settings.extend(custom);
        (self.census, self.parsed)
    }
}
