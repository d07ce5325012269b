//! Judges a name in front of a parenthesis.

use super::Statement;
use super::cursor::Cursor;
use super::lexer::{Lexer, Token};
use super::vocabulary::{self, BuiltIn};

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

/// Records the call on whose opening parenthesis the cursor is.
pub(super) fn record(cursor: &Cursor<'_>, found: &mut Statement) -> Effect {
    let Some(name) = cursor.previous.identifier() else { return Effect::None };
    let in_catalog = cursor.schema.is_none_or(|schema| schema.names("pg_catalog"));
    match vocabulary::built_in(&name).filter(|_| in_catalog) {
        Some(BuiltIn::ReadOnly) => return Effect::None,
        Some(BuiltIn::Volatile) => {}
        None => found.add_call(&name),
    }
    match &*name {
        b"set_config" => record_set_config(cursor.ahead, found),
        b"pg_advisory_lock"
        | b"pg_advisory_lock_shared"
        | b"pg_try_advisory_lock"
        | b"pg_try_advisory_lock_shared"
        | b"pg_advisory_unlock"
        | b"pg_advisory_unlock_shared"
        | b"pg_advisory_unlock_all" => found.dirties = true,
        // No census sees the state that these functions begin.
        b"pg_backup_start" | b"pg_replication_origin_session_setup" => found.make_state_unknown(),
        b"query_to_xml" | b"query_to_xml_and_xmlschema" | b"ts_stat" | b"ts_rewrite" => {
            found.dirties = true;
            return Effect::RunsText;
        }
        _ => {}
    }
    Effect::Writes
}

fn record_set_config(mut arguments: Lexer<'_>, found: &mut Statement) {
    if is_local(arguments) {
        return;
    }
    found.dirties = true;
    match (arguments.read(), read_behind_cast(&mut arguments, &["text", "varchar"])) {
        (Token::String(name), Token::Symbol(b',')) => found.add_setting(&name.decode().to_ascii_lowercase()),
        _ => found.make_state_unknown(),
    }
}

/// Whether the third argument is a literal `true`.
fn is_local(mut arguments: Lexer<'_>) -> bool {
    let (mut depth, mut commas) = (0_usize, 0);
    while commas < 2 {
        match arguments.read() {
            Token::Symbol(b'(' | b'[') => depth += 1,
            Token::Symbol(b')' | b']') if depth > 0 => depth -= 1,
            Token::Symbol(b',') if depth == 0 => commas += 1,
            Token::Symbol(b')' | b']') | Token::End => return false,
            // Looking beyond the next call would read nested calls again and again.
            token if token.names("set_config") => return false,
            _ => {}
        }
    }
    let is_true = match arguments.read() {
        Token::String(text) => ["t", "true", "on"].iter().any(|word| text.equals(word.as_bytes())),
        token => token.is("true"),
    };
    is_true && read_behind_cast(&mut arguments, &["bool", "boolean"]) == Token::Symbol(b')')
}

/// Reads a token, after skipping a cast to one of `types`.
fn read_behind_cast<'a>(tokens: &mut Lexer<'a>, types: &[&str]) -> Token<'a> {
    let token = tokens.read();
    if token != Token::Cast {
        return token;
    }
    let target = tokens.read();
    if types.iter().any(|name| target.names(name)) { tokens.read() } else { token }
}
