//! Finds out whether a database's functions can change a session's state unseen.
//!
//! Any write can reach the database's own functions, through a trigger, a default or another function. An
//! extension's function, and one written in C, counts only where a statement, a trigger or a counted body names it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::BitOrAssign;

use crate::sql::{self, Language, Name, Statement};

/// One statement with one parameter, [`Findings::fingerprint`]. It is sent in the extended protocol, with the
/// client's role, `search_path` and encoding, and its columns arrive as text. A row is shorter than 1 MiB.
pub const SCAN: &str = include_str!("functions/scan.sql");

// Beyond any of these limits, the state of a session that writes is unknown.
/// [`SCAN`] sends a little more than this of a longer body.
const MAX_BODY: usize = 4 << 20;
const MAX_NAMED: usize = 16 << 10;
const MAX_CALLS: usize = 64 << 10;
const MAX_CUSTOM_SETTINGS: usize = 512;

const MAX_FINGERPRINT: usize = 4096;

/// What the scans of one database have found. It only grows, and its size is bounded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    fingerprint: Vec<u8>,
    /// What every write can do.
    counted: Reach,
    /// The functions that can do something, and count only where they are named.
    named: BTreeMap<Name, Reach>,
    custom_settings: BTreeSet<Name>,
}

/// What a write or an opaque statement can do through functions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reach {
    pub dirties: bool,
    pub hides_setting: bool,
    /// The database has `dblink` or a foreign table, whose work on other servers can outlast a rollback.
    pub commits_elsewhere: bool,
}

impl Reach {
    const UNKNOWN: Self = Self { dirties: true, hides_setting: true, commits_elsewhere: false };
}

impl BitOrAssign for Reach {
    fn bitor_assign(&mut self, other: Self) {
        self.dirties |= other.dirties;
        self.hides_setting |= other.hides_setting;
        self.commits_elsewhere |= other.commits_elsewhere;
    }
}

impl Findings {
    /// Identifies the catalog that the last scan saw, so that the next one returns no bodies if it is the same.
    pub fn fingerprint(&self) -> &[u8] {
        &self.fingerprint
    }

    /// Adds a scan that has ended without an error. Returns whether it found more.
    pub fn add(&mut self, mut scan: Scan) -> bool {
        scan.finish_function();
        scan.spread_to_callers();
        let before = (self.counted, self.custom_settings.len());
        let mut has_grown = false;
        self.counted |= scan.counted;
        for (name, reach) in scan.named {
            let known = self.named.get(&name).copied();
            if !extend_reach(&mut self.named, &name, reach) {
                self.counted |= Reach::UNKNOWN;
            }
            has_grown |= self.named.get(&name).copied() != known;
        }
        for name in &scan.counted_calls {
            self.counted |= self.reach_of(name);
        }
        for name in scan.custom_settings {
            if !insert_bounded(&mut self.custom_settings, name, MAX_CUSTOM_SETTINGS) {
                self.counted |= Reach::UNKNOWN;
            }
        }
        self.fingerprint = scan.fingerprint;
        has_grown || before != (self.counted, self.custom_settings.len())
    }

    pub fn reach(&self, statement: &Statement) -> Reach {
        let mut reach = self.counted;
        for name in &statement.calls {
            reach |= self.reach_of(name);
        }
        reach
    }

    /// The custom settings that function bodies set.
    pub fn custom_settings(&self) -> impl Iterator<Item = &Name> {
        self.custom_settings.iter()
    }

    fn reach_of(&self, name: &[u8]) -> Reach {
        self.named.get(key(name)).copied().unwrap_or_default()
    }
}

/// Reads the rows of [`SCAN`] one by one.
#[derive(Debug, Default)]
pub struct Scan {
    fingerprint: Vec<u8>,
    /// The function whose body may go on in the next row.
    function: Option<Function>,
    counted: Reach,
    counted_calls: BTreeSet<Name>,
    named: BTreeMap<Name, Reach>,
    /// Pairs of a called name and the function of `named` that calls it.
    named_calls: BTreeSet<(Name, Name)>,
    custom_settings: BTreeSet<Name>,
}

#[derive(Debug)]
struct Function {
    is_counted: bool,
    name: Name,
    language: Name,
    body: Vec<u8>,
}

impl Scan {
    /// NULL arrives as an empty column.
    pub fn read_row(&mut self, columns: &[&[u8]]) {
        if self.try_row(columns).is_none() {
            self.counted |= Reach::UNKNOWN;
        }
    }

    fn try_row(&mut self, columns: &[&[u8]]) -> Option<()> {
        let [kind, name, language, part, body] = *columns else { return None };
        match kind {
            b"fingerprint" if body.len() <= MAX_FINGERPRINT => self.fingerprint = body.to_vec(),
            b"dblink" => self.counted.commits_elsewhere = true,
            b"counted" | b"named" => {
                if part == b"0" {
                    self.finish_function();
                    self.function = Some(Function {
                        is_counted: kind == b"counted",
                        name: key(&decode_hex(name)?).to_vec(),
                        language: decode_hex(language)?,
                        body: Vec::new(),
                    });
                }
                let function = self.function.as_mut()?;
                if function.body.len() < MAX_BODY {
                    function.body.extend(decode_hex(body)?);
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn finish_function(&mut self) {
        let Some(function) = self.function.take() else { return };
        let mut fits = true;
        let reach = if matches!(&*function.language, b"c" | b"internal") {
            // Only volatile ones are sent. What they keep in their own memory is not carried.
            Reach { dirties: true, ..Reach::default() }
        } else if function.body.len() >= MAX_BODY {
            Reach::UNKNOWN
        } else {
            let found = sql::scan_body(&function.body, Language::named(&function.language));
            for name in found.custom_settings {
                fits &= insert_bounded(&mut self.custom_settings, name, MAX_CUSTOM_SETTINGS);
            }
            for called in found.calls.iter().map(|name| key(name).to_vec()) {
                fits &= if function.is_counted {
                    insert_bounded(&mut self.counted_calls, called, MAX_CALLS)
                } else {
                    insert_bounded(&mut self.named_calls, (called, function.name.clone()), MAX_CALLS)
                };
            }
            Reach {
                dirties: found.dirties,
                hides_setting: found.hides_setting || found.loads,
                ..Reach::default()
            }
        };
        if function.is_counted {
            self.counted |= reach;
        } else {
            fits &= extend_reach(&mut self.named, &function.name, reach);
        }
        if !fits {
            self.counted |= Reach::UNKNOWN;
        }
    }

    /// Gives each function of `named` the reach of those that it calls. A reach can grow only twice.
    fn spread_to_callers(&mut self) {
        let mut pending: Vec<Name> = self.named.keys().cloned().collect();
        while let Some(called) = pending.pop() {
            let reach = self.named.get(&called).copied().unwrap_or_default();
            let from_called = self.named_calls.range((called.clone(), Name::new())..);
            for (_, caller) in from_called.take_while(|(name, _)| *name == called) {
                let known = self.named.get(caller).copied();
                if !extend_reach(&mut self.named, caller, reach) {
                    self.counted |= Reach::UNKNOWN;
                } else if self.named.get(caller).copied() != known {
                    pending.push(caller.clone());
                }
            }
        }
    }
}

/// A statement is in the client's encoding and the catalog in the server's, so all names that are not ASCII
/// count as the same one.
fn key(name: &[u8]) -> &[u8] {
    if name.is_ascii() { name } else { b"\x80" }
}

/// Returns `false` if there is no room for another name.
fn extend_reach(named: &mut BTreeMap<Name, Reach>, name: &[u8], reach: Reach) -> bool {
    if reach == Reach::default() {
        return true;
    }
    let fits = named.len() < MAX_NAMED || named.contains_key(name);
    if fits {
        *named.entry(name.to_vec()).or_default() |= reach;
    }
    fits
}

/// Returns `false` if there is no room for another item.
fn insert_bounded<T: Ord>(set: &mut BTreeSet<T>, item: T, limit: usize) -> bool {
    let fits = set.len() < limit || set.contains(&item);
    if fits {
        set.insert(item);
    }
    fits
}

fn decode_hex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    digits
        .chunks(2)
        .map(|pair| match *pair {
            [high, low] => u8::try_from(digit(high)? << 4 | digit(low)?).ok(),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_makes_no_sense_leaves_the_state_unknown() {
        let rows: [&[&[u8]]; 3] =
            [&[b"counted"], &[b"counted", b"66", b"63", b"1", b""], &[b"named", b"6", b"63", b"0", b""]];
        for row in rows {
            let (mut findings, mut scan) = (Findings::default(), Scan::default());
            scan.read_row(row);
            assert!(findings.add(scan));
            assert_eq!(findings.reach(&Statement::plain(sql::Kind::Write)), Reach::UNKNOWN);
        }
    }
}
