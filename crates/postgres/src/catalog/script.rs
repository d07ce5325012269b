//! Splits users' SQL files into statements, which [`session`] runs one after the other.
//!
//! This module splits a file as psql does, but rejects features that only psql has. Each statement is sent
//! separately: statements that are sent together form one transaction, and `CREATE DATABASE` fails inside a
//! transaction. A file may contain passwords, so its text must never be logged. More tests are in
//! `tests/servers/script.rs`.

use std::fmt;

mod session;

pub use session::{RunError, ScriptSession};

#[derive(Clone, PartialEq, Eq)]
pub struct Script {
    statements: Vec<Statement>,
    contents: Contents,
}

/// Whether the file is secret. PostgreSQL's error messages may quote parts of a statement, so quoted text is
/// removed from the errors of a secret file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contents {
    Public,
    Secret,
}

/// One statement, without the comments before it and the semicolon after it.
#[derive(Clone, PartialEq, Eq)]
struct Statement {
    text: String,
    /// The line of the file on which the statement begins.
    line: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScriptError {
    #[error(
        "line {line}: psql's backslash commands, such as \\connect or \\i, do not work here, only SQL does: remove it"
    )]
    Backslash { line: usize },
    /// `COPY … FROM stdin`, whose data would follow in the file, or `COPY … TO stdout`.
    #[error(
        "line {line}: COPY with stdin or stdout does not work here: write INSERT, as pg_dump --inserts does"
    )]
    Copy { line: usize },
    #[error(
        "line {line}: ALTER SYSTEM does not last: use spec.postgres.parameters, ALTER DATABASE or ALTER ROLE"
    )]
    AlterSystem { line: usize },
    #[error("line {line}: the {what} that begins here does not end")]
    Open { line: usize, what: &'static str },
    #[error("line {line}: there is a NUL byte: save the file as UTF-8")]
    Nul { line: usize },
}

impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Script({} statements)", self.statements.len())
    }
}

impl Script {
    pub fn parse(text: &str, contents: Contents) -> Result<Self, ScriptError> {
        // Some editors begin a file with a byte order mark.
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut scanner = Scanner { text, at: 0, line: 1, in_statement: StatementState::default() };
        let mut statements = Vec::new();
        while let Some(statement) = scanner.statement()? {
            statements.push(statement);
        }
        Ok(Self { statements, contents })
    }
}

struct Scanner<'a> {
    text: &'a str,
    at: usize,
    line: usize,
    in_statement: StatementState,
}

#[derive(Default)]
struct StatementState {
    /// The first words of the statement, in lower case. They identify the kind of statement.
    words: Vec<String>,
    last_word: String,
    /// The number of open parentheses. A semicolon inside them, as in `CREATE RULE`, does not end the
    /// statement.
    parentheses: usize,
    /// The number of open `BEGIN ATOMIC` and `CASE` blocks in the body of a function.
    blocks: usize,
    /// `Some` if the previous token was an `E'…'` string, which allows backslash escapes. SQL joins strings
    /// that are separated by a line break. So if a `'…'` follows on a later line, it allows escapes too.
    after_escapes: Option<AfterEscapes>,
}

/// Whether a line break has followed an `E'…'` string. Only a string after a line break continues it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterEscapes {
    SameLine,
    FurtherLine,
}

/// Four words are enough to recognize `CREATE OR REPLACE FUNCTION`.
const LEADING_WORDS: usize = 4;

impl<'a> Scanner<'a> {
    /// Returns the next statement; `None` at the end of the file.
    fn statement(&mut self) -> Result<Option<Statement>, ScriptError> {
        self.in_statement = StatementState::default();
        let mut begin = None;
        while let Some(next) = self.rest().chars().next() {
            let (from, line) = (self.at, self.line);
            if self.skip_blank()? {
                continue;
            }
            if next == ';' && self.in_statement.parentheses == 0 && self.in_statement.blocks == 0 {
                self.advance(1);
                if let Some((begin, line)) = begin.take() {
                    return Ok(Some(self.cut(begin, from, line)));
                }
                continue;
            }
            if next == '\\' && begin.is_none() && self.skip_restrict() {
                continue;
            }
            self.token(next)?;
            begin.get_or_insert((from, line));
        }
        Ok(begin.map(|(begin, line)| self.cut(begin, self.at, line)))
    }

    fn cut(&self, begin: usize, end: usize, line: usize) -> Statement {
        Statement { text: self.text.get(begin..end).unwrap_or_default().trim_end().to_owned(), line }
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn advance(&mut self, bytes: usize) {
        let passed = self.rest().get(..bytes).unwrap_or(self.rest());
        let (lines, bytes) = (passed.matches('\n').count(), passed.len());
        self.line += lines;
        self.at += bytes;
    }

    /// Skips whitespace or a comment. True if there was one.
    fn skip_blank(&mut self) -> Result<bool, ScriptError> {
        let (rest, line) = (self.rest(), self.line);
        let blank = rest.len() - rest.trim_start_matches([' ', '\t', '\n', '\r', '\u{b}', '\u{c}']).len();
        if blank > 0 {
            self.advance(blank);
            if self.line > line
                && let Some(after) = &mut self.in_statement.after_escapes
            {
                *after = AfterEscapes::FurtherLine;
            }
            return Ok(true);
        }
        if rest.starts_with("--") {
            self.advance(rest.find('\n').unwrap_or(rest.len()));
            return Ok(true);
        }
        if rest.starts_with("/*") {
            let length = comment_length(rest).ok_or(ScriptError::Open { line, what: "comment" })?;
            self.advance(length);
            self.in_statement.after_escapes = None;
            return Ok(true);
        }
        Ok(false)
    }

    /// Skips a `\restrict` or `\unrestrict` line. `pg_dump` writes these lines to disable psql's backslash
    /// commands. They are not needed here, because all other backslash commands are rejected anyway.
    fn skip_restrict(&mut self) -> bool {
        let line = self.rest().lines().next().unwrap_or_default();
        let skips = line.starts_with("\\restrict ") || line.starts_with("\\unrestrict ");
        if skips {
            self.advance(line.len());
        }
        skips
    }

    fn token(&mut self, first: char) -> Result<(), ScriptError> {
        let (rest, line) = (self.rest(), self.line);
        let after_escapes = self.in_statement.after_escapes.take();
        let mut is_word = false;
        let length = match first {
            '\0' => return Err(ScriptError::Nul { line }),
            '\\' => return Err(ScriptError::Backslash { line }),
            '\'' => {
                let escapes = after_escapes == Some(AfterEscapes::FurtherLine);
                self.string_length(rest, 0, escapes)?
            }
            'e' | 'E' if rest.get(1..).is_some_and(|rest| rest.starts_with('\'')) => {
                self.string_length(rest, 1, true)?
            }
            '"' => quoted_length(rest, '"', false).ok_or(ScriptError::Open { line, what: "quoted name" })?,
            '$' => match dollar_tag(rest) {
                Some(tag) => {
                    let body = rest.get(tag.len()..).unwrap_or_default();
                    let end = body.find(tag).ok_or(ScriptError::Open { line, what: "dollar-quoted text" })?;
                    end + 2 * tag.len()
                }
                None => 1,
            },
            '(' => {
                self.in_statement.parentheses += 1;
                1
            }
            ')' => {
                self.in_statement.parentheses = self.in_statement.parentheses.saturating_sub(1);
                1
            }
            _ if begins_name(first) => {
                is_word = true;
                rest.find(|next| !continues_name(next)).unwrap_or(rest.len())
            }
            // Letters in a number, as in 1e5, belong to the same token.
            _ if first.is_ascii_digit() => {
                rest.find(|next: char| !next.is_ascii_alphanumeric() && next != '_').unwrap_or(rest.len())
            }
            _ => first.len_utf8(),
        };
        let token = rest.get(..length).unwrap_or_default();
        if token.contains('\0') {
            return Err(ScriptError::Nul { line });
        }
        if is_word {
            let word = token.to_ascii_lowercase();
            self.word(word)?;
        } else {
            self.in_statement.last_word.clear();
        }
        if matches!(first, 'e' | 'E' | '\'') && !is_word {
            let escapes = first != '\'' || after_escapes == Some(AfterEscapes::FurtherLine);
            self.in_statement.after_escapes = escapes.then_some(AfterEscapes::SameLine);
        }
        self.advance(length);
        Ok(())
    }

    fn string_length(&self, rest: &str, prefix: usize, escapes: bool) -> Result<usize, ScriptError> {
        let string = rest.get(prefix..).unwrap_or_default();
        let length = quoted_length(string, '\'', escapes);
        Ok(prefix + length.ok_or(ScriptError::Open { line: self.line, what: "quoted text" })?)
    }

    fn word(&mut self, word: String) -> Result<(), ScriptError> {
        let line = self.line;
        let state = &mut self.in_statement;
        if state.words.len() < LEADING_WORDS {
            state.words.push(word.clone());
        }
        let words: Vec<&str> = state.words.iter().map(String::as_str).collect();
        if words == ["alter", "system"] {
            return Err(ScriptError::AlterSystem { line });
        }
        let copies = words.first() == Some(&"copy") && state.parentheses == 0;
        if copies && matches!((state.last_word.as_str(), word.as_str()), ("from", "stdin") | ("to", "stdout"))
        {
            return Err(ScriptError::Copy { line });
        }
        let makes_function = matches!(
            words.as_slice(),
            ["create", "function" | "procedure", ..]
                | ["create", "or", "replace", "function" | "procedure", ..]
        );
        if makes_function && state.parentheses == 0 {
            match word.as_str() {
                "begin" => state.blocks += 1,
                "case" if state.blocks > 0 => state.blocks += 1,
                "end" => state.blocks = state.blocks.saturating_sub(1),
                _ => {}
            }
        }
        state.last_word = word;
        Ok(())
    }
}

/// The length of the block comment at the start of `text`, including nested comments; `None` if unclosed.
fn comment_length(text: &str) -> Option<usize> {
    let (mut depth, mut at) = (0_usize, 0);
    loop {
        let rest = text.get(at..)?;
        let next = rest.find(['/', '*'])?;
        let rest = rest.get(next..)?;
        at += next;
        if rest.starts_with("/*") {
            (depth, at) = (depth + 1, at + 2);
        } else if rest.starts_with("*/") {
            (depth, at) = (depth - 1, at + 2);
            if depth == 0 {
                return Some(at);
            }
        } else {
            at += 1;
        }
    }
}

/// The length of the quoted string or name at the beginning of `text`; `None` if it does not end.
fn quoted_length(text: &str, quote: char, escapes: bool) -> Option<usize> {
    let mut letters = text.char_indices().skip(1);
    while let Some((at, letter)) = letters.next() {
        if letter == '\\' && escapes {
            letters.next();
        } else if letter == quote {
            let after = at + 1;
            if !text.get(after..)?.starts_with(quote) {
                return Some(after);
            }
            letters.next();
        }
    }
    None
}

/// The tag `$…$` at the beginning of `text`.
fn dollar_tag(text: &str) -> Option<&str> {
    let name = text.strip_prefix('$')?;
    let end = name.find('$')?;
    let name = name.get(..end)?;
    let is_tag = name.chars().next().is_none_or(begins_name)
        && name.chars().all(|letter| continues_name(letter) && letter != '$');
    if is_tag { text.get(..end + 2) } else { None }
}

fn begins_name(letter: char) -> bool {
    letter.is_ascii_alphabetic() || letter == '_' || !letter.is_ascii()
}

fn continues_name(letter: char) -> bool {
    begins_name(letter) || letter.is_ascii_digit() || letter == '$'
}

#[cfg(test)]
mod tests;
