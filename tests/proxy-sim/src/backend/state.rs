//! What a database and one of its sessions store.

use std::collections::BTreeMap;

use super::log::Log;
use crate::sql::Sql;

/// Stands in the ledger for a committed `NOTIFY`, so that it is judged like a row.
pub(super) const NOTIFICATION: u32 = u32::MAX;
/// The same for a notification from a view.
pub const VIEWS_NOTIFICATION: u32 = u32::MAX - 1;

/// What all sessions share. It outlives a run, except for the commits that a fault takes back.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Store {
    /// The committed rows of the table `ledger` and the notifications, in order.
    pub ledger: Vec<u32>,
    pub log: Log,
    pub has_function: bool,
    pub has_dblink: bool,
    /// The views are newer than the scans of the first run. No scan finds `writing_view`, as if each had failed.
    pub hides_views: bool,
    /// The scans of the first run find the other views from now on.
    pub has_announced_stop: bool,
    pub durability: Durability,
    /// Rows are logged only in their commit, as when a deferred trigger of an unlogged table writes them.
    pub logs_late: bool,
    pub added_columns: usize,
    /// The server accepts `set_config` for `work_mem` and keeps its own value, as a check hook can.
    pub alters_setting: bool,
}

/// What a change of run can do to the acknowledged rows of the ledger. The model keeps them, and checks instead that
/// their session ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Durability {
    #[default]
    Full,
    /// `synchronous_commit` is off, so a crash can lose them.
    Lowered,
    Unlogged,
}

/// A change of the schema that does not pass through the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Migration {
    CreateFunction,
    AddColumn,
}

impl Store {
    pub fn rows(&self) -> impl Iterator<Item = u32> {
        self.ledger.iter().copied().filter(|entry| Self::is_row(*entry))
    }

    pub fn is_row(entry: u32) -> bool {
        ![NOTIFICATION, VIEWS_NOTIFICATION].contains(&entry)
    }

    pub fn migrate(&mut self, migration: Migration) {
        match migration {
            Migration::CreateFunction => self.has_function = true,
            Migration::AddColumn => self.added_columns += 1,
        }
    }
}

/// What a rollback undoes.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent objects")]
pub(super) struct Undoable {
    pub(super) settings: BTreeMap<String, String>,
    pub(super) local_settings: BTreeMap<String, String>,
    pub(super) temporary_table: bool,
    pub(super) held_cursor: bool,
    /// Takes effect at the commit.
    pub(super) listen: Option<bool>,
    /// What the commit adds to the ledger for its notification.
    pub(super) notify: Option<u32>,
    pub(super) rows: Vec<u32>,
    pub(super) violates_constraint: bool,
    pub(super) read_only: bool,
}

impl Undoable {
    pub(super) fn setting(&self, name: &str) -> &str {
        let set = self.local_settings.get(name).or(self.settings.get(name));
        set.map_or(default_of(name), String::as_str)
    }

    pub(super) fn set(&mut self, name: &str, value: Option<&str>) {
        self.local_settings.remove(name);
        match value {
            Some(value) => self.settings.insert(name.to_owned(), value.to_owned()),
            None => self.settings.remove(name),
        };
    }

    pub(super) fn reset_all(&mut self) {
        self.settings.retain(|name, _| name == "role");
        self.local_settings.clear();
    }
}

fn default_of(setting: &str) -> &'static str {
    match setting {
        "work_mem" => "4MB",
        "application_name" => "sim",
        "role" => "none",
        "session_authorization" => "app",
        "client_encoding" => "UTF8",
        "standard_conforming_strings" => "on",
        _ => "",
    }
}

#[derive(Debug, Clone)]
pub(super) struct Prepared {
    pub(super) sql: Sql,
    /// The whole string that a `PREPARE` was part of.
    pub(super) source: Option<String>,
    /// [`Store::added_columns`] when it was prepared. `None` if the client was kept from learning its columns.
    pub(super) added_columns: Option<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct Portal {
    pub(super) sql: Sql,
    pub(super) values: Vec<String>,
    /// The rest of a result that was fetched in part.
    pub(super) rest: Option<Vec<Vec<String>>>,
}

#[derive(Debug, Clone)]
pub(super) struct Transaction {
    pub(super) start: Undoable,
    pub(super) savepoints: Vec<Undoable>,
    pub(super) xid: Option<u64>,
    pub(super) is_block: bool,
    pub(super) failed: bool,
}
