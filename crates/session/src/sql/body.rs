//! Finds changes of the session's state in the body of a function or of `DO`, and in the strings in it.
//!
//! A string may be prose, or one piece of a statement that is put together when the body runs. So a keyword
//! counts only if a statement can begin there and what follows fits it.

use super::control::{self, Target};
use super::cursor::Cursor;
use super::lexer::{Lexer, Syntax, Token};
use super::{Key, Kind, Statement, calls, set_config, utility};
use crate::deeds::Deeds;

/// Each level of strings in strings costs one more pass over the text.
const MAX_DEPTH: usize = 5;
/// A body with one of these words is more than a read.
const WRITING: [&str; 9] =
    ["insert", "update", "delete", "merge", "truncate", "copy", "create", "notify", "set"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Language {
    /// SQL or PL/pgSQL.
    Sql,
    /// Its comments and quotes are unknown, so all of its text is searched.
    Other,
}

impl Language {
    pub(crate) fn named(name: &[u8]) -> Self {
        if matches!(name, b"sql" | b"plpgsql") { Self::Sql } else { Self::Other }
    }
}

/// Which strings of a body are read as SQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Strings {
    All,
    /// Only those that are run as they stand. The others matter only to a body that runs computed SQL.
    Executed,
}

/// Returns the deeds, `custom_settings` and mentions of a stored function's body.
pub(crate) fn scan_body(text: &[u8], language: Language, strings: Strings) -> Statement {
    let mut found = Statement::plain(Kind::Read);
    let syntax = Syntax { standard_strings: true, ascii_safe: true, comments: language == Language::Sql };
    scan_code(Lexer::new(text, syntax), Piece { strings, ..Piece::BODY }, &mut found);
    found
}

/// Scans each string of a statement as a body.
pub(super) fn scan_strings(
    mut tokens: Lexer<'_>,
    language: Language,
    strings: Strings,
    found: &mut Statement,
) {
    let syntax = Syntax { comments: language == Language::Sql, ..tokens.syntax };
    loop {
        match tokens.read() {
            Token::String(body) => {
                _ = scan_code(Lexer::new(&body.decode(), syntax), Piece { strings, ..Piece::BODY }, found);
            }
            Token::End => return,
            _ => {}
        }
    }
}

/// How a text is embedded in the code around it.
#[derive(Clone, Copy)]
struct Piece {
    depth: usize,
    strings: Strings,
    /// It is appended to a piece that has begun a statement with a `SET` clause.
    follows_update: bool,
    /// Something is appended to it.
    is_continued: bool,
}

impl Piece {
    const BODY: Self = Self { depth: 0, strings: Strings::All, follows_update: false, is_continued: false };
}

/// Returns whether the text ends inside a statement that can have a `SET` clause.
fn scan_code(tokens: Lexer<'_>, piece: Piece, found: &mut Statement) -> bool {
    let is_cut = piece.depth > 0
        && (piece.is_continued || tokens.rest.last().is_some_and(|last| matches!(last, b' ' | b'.')));
    let mut cursor = Cursor::new(tokens);
    let (mut in_update, mut in_message) = (piece.follows_update, false);
    // Whether the last string, and any string so far, ended inside a statement with a `SET` clause.
    let (mut last_in_update, mut any_in_update) = (false, false);
    let mut in_ddl = false;
    if !tokens.syntax.comments {
        found.usage.add(Key::COMPUTED);
    }
    while cursor.advance() {
        let (previous, token) = (cursor.previous, cursor.token);
        found.usage.mention(token);
        match token {
            Token::Symbol(b';') => (in_update, in_message, in_ddl) = (false, false, false),
            Token::Symbol(b'(') if calls::is_call(&cursor) => _ = calls::record(&cursor, false, found),
            // The `%` in a message such as 'Set % rows' is no computed name.
            Token::String(_) if in_message => {}
            Token::String(_)
                if piece.strings == Strings::Executed && !previous.is_any(&["execute", "do"]) => {}
            // Other languages put strings in double quotes.
            Token::Quoted(_) if tokens.syntax.comments => {}
            Token::String(inner) | Token::Quoted(inner) => {
                let is_appended = matches!(previous, Token::Concatenation | Token::Symbol(b','));
                let inner_piece = Piece {
                    depth: piece.depth + 1,
                    strings: piece.strings,
                    follows_update: (last_in_update && previous == Token::Concatenation)
                        || (any_in_update && is_appended && inner.raw.starts_with(b" ")),
                    is_continued: matches!(
                        cursor.ahead.peek(),
                        Token::Concatenation | Token::Symbol(b'+' | b'.')
                    ),
                };
                last_in_update = scan_string(&inner.decode(), tokens.syntax, inner_piece, found);
                any_in_update |= last_in_update;
            }
            Token::Word(_) => {
                let may_begin = match previous {
                    Token::End => !piece.follows_update,
                    Token::Symbol(b';') => true,
                    // After a stray quote in another language, a string's text is outside of our strings.
                    Token::String(_) | Token::Quoted(_) | Token::Symbol(b'`' | b'{') => {
                        !tokens.syntax.comments && !in_update
                    }
                    _ => previous.is_any(&["begin", "then", "else", "loop"]),
                };
                if may_begin {
                    scan_statement(token, cursor.ahead, is_cut, found);
                    found.usage.note_ddl(token, cursor.ahead);
                    in_ddl |= token.is_any(&["create", "alter", "import"]);
                    in_message |= tokens.syntax.comments && token.is_any(&["raise", "assert"]);
                }
                in_update |= token.is_any(&["update", "alter"]);
                found.may_define |= in_ddl && utility::is_definition(&cursor);
                found.usage.deeds |= Deeds::WRITES.only_if(token.is_any(&WRITING));
                if token.is("execute") && executes_computed(cursor.ahead) {
                    found.usage.add(Key::COMPUTED);
                    // A statement that the body gets as a whole may be `SET ROLE`.
                    found.dirties |= !shows_command(cursor.ahead);
                }
            }
            _ => {}
        }
        found.dirties |= creates_session_object(previous, token) || (in_update && token.names("pg_settings"));
    }
    in_update
}

/// Whether what follows `EXECUTE` is an expression, and not a whole string or a part of another statement.
fn executes_computed(mut rest: Lexer<'_>) -> bool {
    match (rest.read(), rest.read()) {
        (Token::String(_), next) => next != Token::Symbol(b';') && !next.is_any(&["into", "using", "loop"]),
        (first, _) => !first.is_any(&["function", "procedure", "on"]),
    }
}

/// Whether the expression after `EXECUTE` spells out the first word of its statement, as `format('INSERT …')` does.
fn shows_command(mut rest: Lexer<'_>) -> bool {
    let text = loop {
        match rest.read() {
            Token::String(text) => break text,
            // Other languages put strings in double quotes.
            Token::Quoted(text) if !rest.syntax.comments => break text,
            Token::Symbol(b'(') => {}
            token if token.is("format") => {}
            _ => return false,
        }
    };
    text.raw.trim_ascii_start().first().is_some_and(u8::is_ascii_alphabetic)
}

fn scan_string(text: &[u8], syntax: Syntax, piece: Piece, found: &mut Statement) -> bool {
    if piece.depth <= MAX_DEPTH {
        return scan_code(Lexer::new(text, syntax), piece, found);
    }
    found.dirties = true;
    found.usage.add(Key::COMPUTED);
    let mentions = |word: &[u8]| text.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word));
    found.hides_setting |= mentions(b"set") || mentions(b"load");
    false
}

/// Whether two tokens in a row speak of a temporary object or a held cursor.
fn creates_session_object(first: Token<'_>, second: Token<'_>) -> bool {
    const TEMPORARY: [&str; 2] = ["temp", "temporary"];
    (first.is_any(&["create", "replace", "local", "global", "into"]) && second.is_any(&TEMPORARY))
        || (first.is_any(&TEMPORARY) && second.is_any(&["table", "view", "sequence", "recursive"]))
        || (first.names("pg_temp") && second == Token::Symbol(b'.'))
        || (first.is("with") && second.is("hold"))
}

/// Scans a statement that begins with `verb`. With `is_cut`, it may go on behind the end of the text.
fn scan_statement(verb: Token<'_>, mut rest: Lexer<'_>, is_cut: bool, found: &mut Statement) {
    let is_computed = |token| match token {
        // These begin the placeholders of `format` and of other languages.
        Token::Symbol(b'%' | b'{' | b'$') => true,
        Token::End => is_cut,
        _ => false,
    };
    if verb.is_any(&["set", "reset"]) {
        found.usage.deeds |= set_config::deeds_of_set(rest);
        let mut name = rest;
        if !name.accept(&["local"]) || name.peek() == Token::Symbol(b'.') {
            name.accept(&["session"]);
            let is_special = name.peek().is_any(&[
                "role",
                "authorization",
                "schema",
                "names",
                "constraints",
                "transaction",
            ]);
            if !is_special && is_computed(token_behind_name(name)) {
                // Whatever is reset, the census knows the names that have a value.
                found.hides_setting |= verb.is("set");
                found.dirties = true;
                return;
            }
        }
        if let Some(Target::Session(setting)) = control::read_target(&mut rest, verb.is("reset")) {
            found.dirties = true;
            found.add_setting(&setting);
        }
    } else if verb.is("load") {
        let file = rest.read();
        if matches!(file, Token::String(_)) || is_computed(file) {
            (found.dirties, found.loads) = (true, true);
        }
    } else if verb.is_any(&["listen", "unlisten", "prepare", "deallocate", "discard"]) {
        let object = rest.read();
        found.dirties |= object.is_name() || object == Token::Symbol(b'*') || is_computed(object);
    }
}

/// The token that follows a name with dots, or that stands in place of one of its parts.
fn token_behind_name(mut tokens: Lexer<'_>) -> Token<'_> {
    loop {
        let part = tokens.read();
        // A quoted name without an end is cut, like the text.
        if !part.is_name() || tokens.flaw.is_some() {
            return if part.is_name() { Token::End } else { part };
        }
        if !tokens.accept_symbol(b'.') {
            return tokens.read();
        }
    }
}
