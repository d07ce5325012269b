//! Splits users' SQL files into statements, which [`ScriptSession`] runs one after the other.
//!
//! This module splits a file as psql does, but rejects features that only psql has. Each statement is sent
//! separately: statements that are sent together form one transaction, and `CREATE DATABASE` fails inside a
//! transaction. A file may contain passwords, so its text must never be logged. More tests are in
//! `tests/servers/script.rs`.

use std::fmt;

use ::session::sql::{Lexeme, LexemeKind};

mod session;

pub use self::session::{RunError, ScriptSession};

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
}

/// Four words are enough to recognize `CREATE OR REPLACE FUNCTION`.
const LEADING_WORDS: usize = 4;

impl<'a> Scanner<'a> {
    /// Returns the next statement; `None` at the end of the file.
    fn statement(&mut self) -> Result<Option<Statement>, ScriptError> {
        self.in_statement = StatementState::default();
        let mut begin = None;
        while let Some(lexeme) = Lexeme::first_in(self.rest()) {
            let (from, line) = (self.at, self.line);
            if !lexeme.is_closed {
                let what = match lexeme.kind {
                    LexemeKind::Blank => "comment",
                    LexemeKind::QuotedName => "quoted name",
                    LexemeKind::DollarString => "dollar-quoted text",
                    _ => "quoted text",
                };
                return Err(ScriptError::Open { line, what });
            }
            if lexeme.text == "\\" && begin.is_none() && self.skip_restrict() {
                continue;
            }
            self.advance(lexeme.text);
            if lexeme.kind == LexemeKind::Blank {
                continue;
            }
            if lexeme.text == ";" && self.in_statement.parentheses == 0 && self.in_statement.blocks == 0 {
                if let Some((begin, line)) = begin.take() {
                    return Ok(Some(self.cut(begin, from, line)));
                }
                continue;
            }
            self.token(lexeme, line)?;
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

    fn advance(&mut self, passed: &str) {
        self.line += passed.matches('\n').count();
        self.at += passed.len();
    }

    /// Skips a `\restrict` or `\unrestrict` line. `pg_dump` writes these lines to disable psql's backslash
    /// commands. They are not needed here, because all other backslash commands are rejected anyway.
    fn skip_restrict(&mut self) -> bool {
        let line = self.rest().lines().next().unwrap_or_default();
        let skips = line.starts_with("\\restrict ") || line.starts_with("\\unrestrict ");
        if skips {
            self.advance(line);
        }
        skips
    }

    fn token(&mut self, token: Lexeme<'_>, line: usize) -> Result<(), ScriptError> {
        let state = &mut self.in_statement;
        match token.text {
            "\\" => return Err(ScriptError::Backslash { line }),
            "(" => state.parentheses += 1,
            ")" => state.parentheses = state.parentheses.saturating_sub(1),
            text if text.contains('\0') => return Err(ScriptError::Nul { line }),
            text if token.kind == LexemeKind::Word => return self.word(text.to_ascii_lowercase(), line),
            _ => {}
        }
        self.in_statement.last_word.clear();
        Ok(())
    }

    fn word(&mut self, word: String, line: usize) -> Result<(), ScriptError> {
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

#[cfg(test)]
mod tests;
