//! Finds out whether a database's functions can change a session's state unseen.

use crate::sql::{Name, Statement};

/// One statement with one parameter, [`Findings::fingerprint`]. It is sent in the extended protocol, with the
/// client's role, `search_path` and encoding, and its columns arrive as text.
pub const SCAN: &str = "SELECT $1::pg_catalog.text";

/// What the scans of one database have found. It only grows, and its size is bounded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {}

/// What a write or an opaque statement can do through functions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reach {
    pub dirties: bool,
    pub hides_setting: bool,
}

impl Findings {
    /// Identifies the catalog that the last scan saw, so that the next one returns no bodies if it is the same.
    pub fn fingerprint(&self) -> &[u8] {
        b""
    }

    /// Adds a scan that has ended without an error. Returns whether it found more.
    pub fn add(&mut self, _scan: Scan) -> bool {
        false
    }

    pub fn reach(&self, _statement: &Statement) -> Reach {
        Reach::default()
    }

    /// The custom settings that function bodies set.
    pub fn custom_settings(&self) -> impl Iterator<Item = &Name> {
        [].iter()
    }
}

/// Reads the rows of [`SCAN`] one by one.
#[derive(Debug, Default)]
pub struct Scan {}

impl Scan {
    /// NULL arrives as an empty column.
    pub fn read_row(&mut self, _columns: &[&[u8]]) {}
}
