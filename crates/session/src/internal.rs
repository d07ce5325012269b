//! The statements that the proxy runs on a client's connection.
//!
//! They run with the client's `search_path`, so every name and operator is qualified. They use the extended
//! protocol under a reserved name, because a simple Query would destroy the client's unnamed statement.

use std::sync::LazyLock;

use crate::message::{self, NO_TYPES, Target};

/// The name of the proxy's own statement and portal.
pub const NAME: &[u8] = b"matriarch.dev/proxy";

/// Reads a session's state as rows of kind, name and value. `$1` lists custom settings, separated by commas.
pub const CENSUS: &str = "\
SELECT source, name, setting FROM pg_catalog.pg_settings \
WHERE source OPERATOR(pg_catalog.=) 'session' \
OR name OPERATOR(pg_catalog.=) ANY (pg_catalog.string_to_array($1::pg_catalog.text, ',')) \
UNION ALL SELECT 'custom', name, pg_catalog.current_setting(name, true) \
FROM pg_catalog.unnest(pg_catalog.string_to_array($1::pg_catalog.text, ',')) AS name \
WHERE pg_catalog.current_setting(name, true) IS NOT NULL \
UNION ALL SELECT 'role', session_user::pg_catalog.text, pg_catalog.current_setting('role') \
UNION ALL SELECT CASE WHEN from_sql THEN 'prepare' ELSE 'parse' END, name, \
CASE WHEN from_sql THEN statement END FROM pg_catalog.pg_prepared_statements \
UNION ALL SELECT 'holds', 'temporary', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_depend \
WHERE refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass::pg_catalog.oid \
AND refobjid OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()) \
UNION ALL SELECT 'holds', 'lock', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_locks \
WHERE locktype OPERATOR(pg_catalog.=) 'advisory' AND pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid()) \
UNION ALL SELECT 'holds', 'cursor', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE is_holdable) \
UNION ALL SELECT 'holds', 'channel', NULL WHERE EXISTS (SELECT FROM pg_catalog.pg_listening_channels())";

/// Reads a ticket. It also makes sure that the warning of a commit without its standbys is not hidden (P2).
pub const TICKET: &str = "\
SELECT pg_catalog.pg_current_xact_id_if_assigned(), pg_catalog.pg_current_wal_insert_lsn(), \
pg_catalog.current_setting('synchronous_commit'), \
CASE WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' \
THEN pg_catalog.set_config('client_min_messages', 'warning', true) END";

/// Reads a ticket in the middle of a block, where no setting may change. It takes the place of the client's write in
/// `pg_stat_activity`, so it begins with an explanation.
pub const EARLY_TICKET: &str = "\
/* matriarch_proxy ran this after a write of the client, whose transaction is still open */ \
SELECT pg_catalog.pg_current_xact_id_if_assigned(), pg_catalog.pg_current_wal_insert_lsn(), \
pg_catalog.current_setting('synchronous_commit')";

/// Fails if the transaction has an id, and otherwise changes the same setting as [`TICKET`]. Plain SQL cannot raise an
/// error, so it asks for a setting whose name explains the error in the server's log. With `exit_on_error`, that
/// error would end the session; [`UNDO_GUARD`] restores the setting.
pub const GUARD: &str = "\
SELECT CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL \
THEN CASE WHEN pg_catalog.set_config('exit_on_error', 'off', true) IS NOT NULL \
THEN pg_catalog.current_setting('matriarch_proxy reads the id of this transaction, and then commits it') END \
WHEN pg_catalog.current_setting('client_min_messages') OPERATOR(pg_catalog.=) 'error' \
THEN pg_catalog.set_config('client_min_messages', 'warning', true) END";
/// Precedes [`GUARD`], so that the transaction survives its error.
pub const SAVEPOINT: &str = "SAVEPOINT \"matriarch.dev/guard\"";
pub const UNDO_GUARD: &str = "ROLLBACK TO \"matriarch.dev/guard\"";

/// Whether the open block can begin anew unnoticed. `$1` is [`NAME`]. The proxy itself follows the unnamed portal.
pub const HAS_ONLY_READ: &str = "\
SELECT pg_catalog.current_setting('transaction_isolation') OPERATOR(pg_catalog.=) 'read committed' \
AND pg_catalog.pg_current_xact_id_if_assigned() IS NULL \
AND NOT EXISTS (SELECT FROM pg_catalog.pg_cursors \
WHERE name OPERATOR(pg_catalog.<>) '' AND name OPERATOR(pg_catalog.<>) $1::pg_catalog.text) \
AND NOT EXISTS (SELECT FROM pg_catalog.pg_locks WHERE pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid() \
AND locktype OPERATOR(pg_catalog.<>) 'virtualxid' AND mode OPERATOR(pg_catalog.<>) 'AccessShareLock')";

/// Removes what another session has left on a connection of a pool, except for prepared statements.
pub const RESET: &str = "SET SESSION AUTHORIZATION DEFAULT;RESET ROLE;RESET ALL;CLOSE ALL;UNLISTEN *;\
SELECT pg_catalog.pg_advisory_unlock_all();DISCARD SEQUENCES;DISCARD TEMP";
/// Also removes those.
pub const DISCARD: &str = "DISCARD ALL;";

pub const SET: &str = "SELECT pg_catalog.set_config($1, $2, false)";
/// Unlike `SET TRANSACTION`, this gives no warning outside a block.
pub const READ_ONLY: &str = "SELECT pg_catalog.set_config('transaction_read_only', 'on', true)";
pub const BEGIN: &str = "BEGIN";
pub const ROLLBACK: &str = "ROLLBACK";
/// A syntax error, which fails the server's transaction when the client gets an error from the proxy.
pub const FAIL: &str = "matriarch_proxy fails this transaction after a change of primary";

/// The number of messages that [`run`] writes.
pub(crate) const MESSAGES: usize = 6;

/// Writes the messages that run one statement, without a Sync.
pub(crate) fn run(out: &mut Vec<u8>, text: &[u8], parameters: &[&[u8]]) {
    // An error in an earlier statement has left the name taken.
    message::close(out, Target::Statement, NAME);
    message::parse(out, NAME, text, NO_TYPES);
    message::bind(out, NAME, NAME, parameters);
    message::execute(out, NAME);
    message::close(out, Target::Portal, NAME);
    message::close(out, Target::Statement, NAME);
}

/// Writes [`RESET`] and the messages of `script` as a transaction without a Sync. Returns the number of messages.
pub(crate) fn reset_in_pipeline(out: &mut Vec<u8>, script: &[u8]) -> usize {
    static START: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut out = Vec::new();
        [BEGIN].into_iter().chain(RESET.split(';')).for_each(|text| run_unnamed(&mut out, text));
        out
    });
    let before = out.len();
    out.extend_from_slice(&START);
    out.extend_from_slice(script);
    run_unnamed(out, "COMMIT");
    let mut written = &out[before..];
    std::iter::from_fn(|| message::take_message(&mut written)).count()
}

/// Cheaper than [`run`], for a connection whose unnamed statement no session needs.
fn run_unnamed(out: &mut Vec<u8>, text: &str) {
    message::parse(out, b"", text.as_bytes(), NO_TYPES);
    message::bind(out, NAME, b"", &[]);
    message::execute(out, NAME);
    message::close(out, Target::Portal, NAME);
}

/// Writes one message that the server answers with an error.
pub(crate) fn fail(out: &mut Vec<u8>) {
    message::parse(out, NAME, FAIL.as_bytes(), NO_TYPES);
}
