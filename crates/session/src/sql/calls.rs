//! Judges a name in front of a parenthesis.

use super::cursor::Cursor;
use super::lexer::Token;
use super::vocabulary::{self, BuiltIn};
use super::{Key, Statement, set_config};
use crate::deeds::Deeds;

/// What a call may do beside returning a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Writes,
    /// It runs one of its arguments as SQL.
    RunsText,
}

/// Whether the cursor is on a parenthesis behind a name that the grammar allows for a function.
pub(super) fn is_call(cursor: &Cursor<'_>) -> bool {
    cursor.token == Token::Symbol(b'(')
        && match cursor.previous {
            Token::Word(_) => {
                cursor.previous.identifier().is_some_and(|name| !vocabulary::is_reserved(&name))
            }
            other => other.is_name(),
        }
}

const ADVISORY: [&str; 7] = [
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
    "pg_advisory_unlock",
    "pg_advisory_unlock_shared",
    "pg_advisory_unlock_all",
];
/// No census sees the state that these can begin, and no reset ends it. A slot can be temporary.
const LASTING: [&str; 8] = [
    "pg_backup_start",
    "pg_replication_origin_session_setup",
    "pg_create_physical_replication_slot",
    "pg_create_logical_replication_slot",
    "pg_copy_physical_replication_slot",
    "pg_copy_logical_replication_slot",
    "dblink_connect",
    "dblink_connect_u",
];
/// A scan looks for these in stored expressions, and for those of the two lists above.
const WATCHED: [&str; 9] = [
    "pg_notify",
    "set_config",
    "setseed",
    "query_to_xml",
    "query_to_xml_and_xmlschema",
    "ts_stat",
    "ts_rewrite",
    "txid_current",
    "pg_current_xact_id",
];

/// Records the call on whose opening parenthesis the cursor is. With `is_bound`, its parameters come from a Bind.
pub(super) fn record(cursor: &Cursor<'_>, is_bound: bool, found: &mut Statement) -> Effect {
    let Some(name) = cursor.previous.identifier() else { return Effect::None };
    let in_catalog = cursor.schema.is_none_or(|schema| schema.names("pg_catalog"));
    match vocabulary::built_in(&name).filter(|_| in_catalog) {
        Some(BuiltIn::ReadOnly) => return Effect::None,
        Some(BuiltIn::Volatile) => found.usage.deeds |= Deeds::WRITES,
        None => found.add_call(&name),
    }
    let usage = &mut found.usage;
    let find = |list: &[&'static str]| list.iter().copied().find(|known| *known.as_bytes() == *name);
    usage.has_watched_call |=
        [&WATCHED[..], &ADVISORY, &LASTING].into_iter().any(|list| find(list).is_some());
    match &*name {
        b"set_config" => set_config::record(cursor.ahead, is_bound, found),
        b"setseed" => (usage.deeds, usage.cause) = (usage.deeds | Deeds::SEEDS, "setseed"),
        b"lastval" | b"currval" => usage.reads_sequence = true,
        b"nextval" | b"setval" => {
            usage.advances_sequence = true;
            usage.mention_argument(cursor.ahead);
        }
        b"table_to_xml" | b"table_to_xml_and_xmlschema" => usage.mention_argument(cursor.ahead),
        b"query_to_xml" | b"query_to_xml_and_xmlschema" | b"ts_stat" | b"ts_rewrite" => {
            found.dirties = true;
            usage.add(Key::COMPUTED);
            return Effect::RunsText;
        }
        _ => {
            if let Some(name) = find(&ADVISORY) {
                (found.dirties, usage.cause) = (true, name);
            } else if let Some(name) = find(&LASTING) {
                (found.dirties, found.loads, usage.cause) = (true, true, name);
            }
        }
    }
    Effect::Writes
}
