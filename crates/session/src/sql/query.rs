//! Tells reads from writes.

use super::body::{self, Language, Strings};
use super::calls::{self, Effect};
use super::cursor::Cursor;
use super::lexer::{Lexer, Token};
use super::{Change, Kind, Statement};
use crate::deeds::Deeds;

const MODIFYING: [&str; 4] = ["insert", "update", "delete", "merge"];

/// Returns `None` if the statement is neither a query, nor a change of rows, `EXECUTE` or `NOTIFY`.
pub(super) fn classify(tokens: Lexer<'_>, found: &mut Statement) -> Option<Kind> {
    let mut cursor = Cursor::new(tokens);
    while cursor.advance() && cursor.token == Token::Symbol(b'(') {}
    let first = cursor.token;
    let mut modifies = first.is_any(&MODIFYING);
    let mut writes = modifies;
    if first.is("select") && only_unlocks_all(cursor.ahead) && cursor.previous == Token::End {
        found.changes.push(Change::UnlockAll);
        return Some(Kind::Control);
    } else if first.is("notify") {
        // It does what `pg_notify` does, and as an opaque statement it would cost a census each time.
        return Some(Kind::Write);
    } else if first.is("execute") {
        cursor.advance();
        found.uses_prepared.extend(cursor.token.identifier().map(|name| name.to_vec()));
        // The name in front of the parameters is not a function's.
        cursor = Cursor::new(cursor.ahead);
        (writes, found.dirties) = (true, true);
    } else if !modifies && !first.is_any(&["select", "values", "table", "with"]) {
        return None;
    }

    let (mut names_settings, mut runs_text, mut calls) = (false, false, false);
    let mut follows_verb = modifies;
    while cursor.advance() {
        let token = cursor.token;
        found.usage.mention(token);
        found.usage.advances_sequence |= follows_verb && token.is("into");
        // Rows change only in the outermost `WITH`. Elsewhere these keywords name columns.
        let is_verb = first.is("with") && token.is_any(&MODIFYING) && !begins_expression(cursor.previous);
        if is_verb {
            (writes, modifies) = (true, true);
        } else if token.is("into") && (!follows_verb || names_temporary_table(cursor.ahead)) {
            (writes, found.dirties) = (true, true);
            found.may_define |= cursor.ahead.peek().is("unlogged");
        } else if cursor.previous.is("for") && token.is_any(&["update", "share", "no", "key"]) {
            writes = true;
        } else if calls::is_call(&cursor) && !is_grammar(&cursor, modifies) {
            let effect = calls::record(&cursor, true, found);
            calls |= effect != Effect::None;
            runs_text |= effect == Effect::RunsText;
        } else {
            names_settings |= token.names("pg_settings");
        }
        follows_verb = is_verb;
    }
    found.usage.only_calls = calls && !writes && !found.dirties && found.usage.deeds == Deeds::NONE;
    found.usage.modifies |= modifies;
    writes |= calls;
    found.dirties |= writes && names_settings;
    found.usage.deeds |= Deeds::LOWERS_DURABILITY.only_if(modifies && names_settings);
    if runs_text {
        body::scan_strings(tokens, Language::Sql, Strings::All, found);
    }
    Some(if writes { Kind::Write } else { Kind::Read })
}

/// Whether the tokens behind `SELECT` are only a call of `pg_advisory_unlock_all`.
fn only_unlocks_all(mut tokens: Lexer<'_>) -> bool {
    let mut name = tokens.read();
    if name.names("pg_catalog") && tokens.accept_symbol(b'.') {
        name = tokens.read();
    }
    name.names("pg_advisory_unlock_all")
        && [Token::Symbol(b'('), Token::Symbol(b')'), Token::End].iter().all(|token| tokens.read() == *token)
}

/// Whether an expression or a name follows `token`, and never a statement.
fn begins_expression(token: Token<'_>) -> bool {
    match token {
        Token::Symbol(symbol) => !matches!(symbol, b'(' | b')'),
        _ => token.is_any(&["select", "as", "where", "and", "or"]),
    }
}

/// Whether the tokens behind `INTO` create a temporary table.
fn names_temporary_table(mut tokens: Lexer<'_>) -> bool {
    let first = tokens.read();
    let second = tokens.read();
    first.is_any(&["temp", "temporary", "local", "global"])
        && second.is_name()
        && !second.is_any(&["values", "select", "default", "as"])
}

/// Whether the tokens behind a parenthesis are the columns and the start of a query of `WITH`.
fn begins_common_table(mut tokens: Lexer<'_>) -> bool {
    while tokens.read().is_name() && tokens.accept_symbol(b',') {}
    if !tokens.accept_symbol(b')') || !tokens.accept(&["as"]) {
        return false;
    }
    let _ = tokens.accept(&["materialized"]) || tokens.accept(&["not", "materialized"]);
    // A function in `FROM` can be followed by `AS (values int)`.
    tokens.accept_symbol(b'(')
        && (tokens.accept(&["select"]) || (tokens.accept(&["values"]) && tokens.accept_symbol(b'(')))
}

/// Whether the name in front of the cursor's parenthesis is a table, alias, type or keyword, and no function.
fn is_grammar(cursor: &Cursor<'_>, modifies: bool) -> bool {
    /// Keywords that could name a function, with the keywords behind which they do not.
    const PHRASES: [(&[&str], &[&str]); 6] = [
        (&["group", "order", "partition"], &["by"]),
        (&["left", "right", "full", "inner", "outer", "cross", "natural"], &["join"]),
        (&["character", "char", "bit"], &["varying"]),
        (&["grouping"], &["sets"]),
        (&["fetch"], &["first", "next"]),
        (&["time"], &["zone"]),
    ];
    let (name, before) = (cursor.previous, cursor.before_name);
    before == Token::Cast
        || before.is_any(&["as", "into", "with", "recursive"])
        || name.is("operator")
        || PHRASES.iter().any(|(first, second)| before.is_any(first) && name.is_any(second))
        || (name.is_any(&["rollup", "cube"]) && before.is("by") && cursor.two_before_name.is("group"))
        || (before.is("ordinality") && cursor.two_before_name.is("with"))
        || (before == Token::Symbol(b',') && begins_common_table(cursor.ahead))
        // In a write, a mistake here could only hide an extension's function with one of these names.
        || (modifies && name.is_any(&["conflict", "set", "insert"]))
        // An argument can be a subquery only in parentheses of its own.
        || cursor.ahead.peek().is_any(&["select", "with"])
        || cursor.name_follows_operand()
}
