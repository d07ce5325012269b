//! The proxy's own queries. The model knows them by their text, and `tests/proxy_faithful` runs them on real servers.

use std::fmt::Write;

use session::{functions, internal};

use super::statements::Rows;
use super::{Backend, Store};
use crate::sql::FUNCTION_BODY;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Internal {
    Census,
    Scan,
    Set,
    ReadOnly,
    Ticket,
}

impl Internal {
    pub fn recognize(text: &str) -> Option<Self> {
        let known = [
            (internal::CENSUS, Self::Census),
            (functions::SCAN, Self::Scan),
            (internal::TICKET, Self::Ticket),
            (internal::SET, Self::Set),
            (internal::READ_ONLY, Self::ReadOnly),
        ];
        known.into_iter().find(|(known, _)| *known == text).map(|(_, internal)| internal)
    }

    pub(super) fn columns(self) -> usize {
        match self {
            Self::Census | Self::Ticket => 3,
            Self::Scan => 5,
            Self::Set | Self::ReadOnly => 1,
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
            Internal::Scan => {
                let fingerprint = if store.has_function { "enter" } else { "none" };
                let mut rows = vec![row(["fingerprint", "", "", "", fingerprint])];
                rows.extend(store.has_dblink.then(|| row(["dblink", "", "", "", ""])));
                if store.has_function && value(0) != fingerprint {
                    rows.insert(0, row(["counted", &hex("enter"), &hex("sql"), "0", &hex(FUNCTION_BODY)]));
                }
                rows
            }
            Internal::Set => {
                match value(0) {
                    "session_authorization" => self.now.set("role", None),
                    "work_mem" if store.alters_setting => self.now.set("work_mem", Some("1MB")),
                    name => self.now.set(name, Some(value(1))),
                }
                vec![row([value(1)])]
            }
            Internal::Ticket => {
                let xid = self.xid(store).map(|xid| xid.to_string()).unwrap_or_default();
                vec![row([&xid, &format!("0/{:X}", store.log.end()), ""])]
            }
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
