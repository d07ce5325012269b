//! The proxy's own queries. The model knows them by their text, and `tests/proxy_faithful` runs them on real servers.

use std::fmt::Write;

use session::{functions, internal};

use super::statements::{Rows, boolean};
use super::{Backend, Durability, Store};
use crate::sql::FUNCTION_BODY;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Internal {
    Census,
    BeforeScan,
    Scan,
    HasOnlyRead,
    Set,
    ReadOnly,
    Ticket,
    EarlyTicket,
    Guard,
}

impl Internal {
    pub fn recognize(text: &str) -> Option<Self> {
        let known = [
            (internal::CENSUS, Self::Census),
            (functions::BEFORE_SCAN, Self::BeforeScan),
            (internal::HAS_ONLY_READ, Self::HasOnlyRead),
            (functions::SCAN, Self::Scan),
            (internal::TICKET, Self::Ticket),
            (internal::EARLY_TICKET, Self::EarlyTicket),
            (internal::GUARD, Self::Guard),
            (internal::SET, Self::Set),
            (internal::READ_ONLY, Self::ReadOnly),
        ];
        known.into_iter().find(|(known, _)| *known == text).map(|(_, internal)| internal)
    }

    pub(super) fn columns(self) -> usize {
        match self {
            Self::Census | Self::EarlyTicket => 3,
            Self::Ticket | Self::BeforeScan => 4,
            Self::Scan => 6,
            Self::Set | Self::ReadOnly | Self::HasOnlyRead | Self::Guard => 1,
        }
    }
}

fn row<const N: usize>(columns: [&str; N]) -> Vec<String> {
    columns.map(str::to_owned).into()
}

fn hex(text: &str) -> String {
    text.bytes().fold(String::new(), |mut digits, byte| {
        let _ = write!(digits, "{byte:02x}");
        digits
    })
}

fn scan(store: &Store, known: &str) -> Rows {
    let shows_calls = !store.hides_views || store.has_announced_stop || store.log.term().epoch > 1;
    let mark = &*format!("{}-{shows_calls}", store.has_function);
    let is_unlogged = store.durability == Durability::Unlogged;
    let catalog = [
        (store.has_function, "own", "enter", "sql", FUNCTION_BODY),
        (true, "own", "note_visit", "sql", "INSERT INTO ledger"),
        (!store.hides_views, "always", "writing_view", "note_visit", ""),
        (shows_calls, "expression", "notifying_view", "sql", "SELECT pg_notify('news', '')"),
        (
            shows_calls,
            "expression",
            "setting_view",
            "sql",
            "SELECT set_config('app.entered', 'viewed', false)",
        ),
        (is_unlogged, "unlogged", "ledger", "", ""),
    ];
    let changed = catalog.into_iter().filter(|(exists, ..)| *exists && known != mark);
    let rows = changed
        .map(|(_, kind, name, target, body)| row([kind, mark, &hex(name), &hex(target), "0", &hex(body)]));
    let dblink = store.has_dblink.then(|| row(["dblink", "", "", "", "", ""]));
    rows.chain(dblink).chain([row(["fingerprint", "", "", "", "", mark])]).collect()
}

impl Backend {
    pub(super) fn perform_internal(
        &mut self,
        internal: Internal,
        values: &[String],
        store: &mut Store,
    ) -> Rows {
        let value = |index: usize| values.get(index).map_or("", String::as_str);
        match internal {
            Internal::Census => self.census(value(0)),
            Internal::BeforeScan => vec![row([""; 4])],
            Internal::Scan => scan(store, value(0)),
            Internal::HasOnlyRead => {
                let has_cursor = self.portals.keys().any(|name| !name.is_empty() && name != value(0));
                vec![row([boolean(self.now.rows.is_empty() && !has_cursor)])]
            }
            Internal::Set => {
                match value(0) {
                    "session_authorization" => self.now.set("role", None),
                    "work_mem" if store.alters_setting => self.now.set("work_mem", Some("1MB")),
                    name => self.now.set(name, Some(value(1))),
                }
                vec![row([value(1)])]
            }
            Internal::Ticket | Internal::EarlyTicket => {
                let xid = self.xid(store).map_or_default(|xid| xid.to_string());
                let position = format!("0/{:X}", store.log.end());
                self.ticket_lacks_id = xid.is_empty();
                if store.logs_late {
                    store.log.add_other_record();
                }
                let durability = if store.durability == Durability::Lowered { "off" } else { "on" };
                let mut ticket = row([&xid, &position, durability, ""]);
                ticket.truncate(internal.columns());
                vec![ticket]
            }
            Internal::Guard => vec![row([""])],
            Internal::ReadOnly => {
                self.now.read_only = true;
                vec![row(["on"])]
            }
        }
    }

    /// Like a real server, it shows a custom setting only if it is asked for that name.
    fn census(&self, custom_names: &str) -> Rows {
        let mut rows = Rows::new();
        for (name, value) in self.now.settings.iter().filter(|(name, _)| *name != "role") {
            if !name.contains('.') {
                rows.push(row(["session", name, value]));
            } else if custom_names.split(',').any(|asked| asked == name) {
                rows.push(row(["custom", name, value]));
            }
        }
        rows.push(row(["role", self.now.setting("session_authorization"), self.now.setting("role")]));
        for (name, prepared) in self.prepared.iter().filter(|(name, _)| !name.is_empty()) {
            rows.push(
                prepared
                    .source
                    .as_ref()
                    .map_or(row(["parse", name, ""]), |source| row(["prepare", name, source])),
            );
        }
        let holdings = [
            ("temporary", self.now.temporary_table),
            ("lock", self.advisory_locks > 0),
            ("cursor", self.now.held_cursor),
            ("channel", self.listening),
        ];
        rows.extend(
            holdings.into_iter().filter(|(_, holds)| *holds).map(|(name, _)| row(["holds", name, ""])),
        );
        rows
    }
}
