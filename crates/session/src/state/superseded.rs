//! Finds the `SET` statements that later ones have made needless.
//!
//! A statement that names a role or another object fails once that object is dropped. So it must not be repeated
//! on a new connection after the session has given the object up.

use crate::sql::{Name, needs_privilege};

/// The settings other than roles whose value must name an existing object. No other `SET` depends on them.
const NAMING_OBJECTS: [&[u8]; 4] = [
    b"default_table_access_method",
    b"default_tablespace",
    b"default_text_search_config",
    b"temp_tablespaces",
];

pub(super) fn names_object(setting: &[u8]) -> bool {
    NAMING_OBJECTS.contains(&setting)
}

/// Which of its roles a session has replaced, without having used their privileges for a setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Replaced {
    #[default]
    Nothing,
    Role,
    /// `SET SESSION AUTHORIZATION` resets the role too.
    RoleAndUser,
}

/// Removes the needless statements. Returns which of the roles from before the first statement are needless too.
pub(super) fn remove_from(changes: &mut Vec<(Name, Vec<u8>)>) -> Replaced {
    let mut later = Replaced::Nothing;
    for index in (0..changes.len()).rev() {
        let Some([(setting, _), rest @ ..]) = changes.get(index..) else { continue };
        let replaces = match &setting[..] {
            b"role" => Replaced::Role,
            b"session_authorization" => Replaced::RoleAndUser,
            _ => Replaced::Nothing,
        };
        let is_needless = match replaces {
            Replaced::Nothing => names_object(setting) && rest.iter().any(|(other, _)| other == setting),
            _ => replaces <= later,
        };
        if is_needless {
            changes.remove(index);
        } else {
            later = if needs_privilege(setting) { Replaced::Nothing } else { later.max(replaces) };
        }
    }
    later
}
