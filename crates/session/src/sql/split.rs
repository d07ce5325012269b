//! Splits a text into statements.

use super::lexer::{Flaw, Lexer, Syntax, Token};

/// Yields each statement that is not empty, from its first token to its last one.
pub(super) struct Splitter<'a> {
    tokens: Lexer<'a>,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(text: &'a [u8], syntax: Syntax) -> Self {
        Self { tokens: Lexer::new(text, syntax) }
    }

    /// The first flaw in the statements that were yielded.
    pub(super) fn flaw(&self) -> Option<Flaw> {
        self.tokens.flaw
    }

    /// Reads a statement and its semicolon. Returns how many bytes follow the statement's last token.
    fn read_statement(&mut self) -> usize {
        let mut behind = self.tokens.rest.len();
        let mut token = self.tokens.read();
        let is_routine = token.is("create") && creates_routine(self.tokens);
        // The actions of a rule are in parentheses, and a routine can have a `BEGIN ATOMIC` body.
        let (mut depth, mut in_body) = (0_usize, false);
        let mut previous = Token::End;
        loop {
            match token {
                Token::End => return behind,
                Token::Symbol(b';') if depth == 0 && !in_body => return behind,
                Token::Symbol(b'(') => depth += 1,
                Token::Symbol(b')') => depth = depth.saturating_sub(1),
                // Only the body's own `END` stands where a statement could begin.
                _ if in_body => in_body = !(token.is("end") && previous == Token::Symbol(b';')),
                _ if is_routine && depth == 0 && previous.is("begin") && token.is("atomic") => {
                    in_body = !self.tokens.peek().is("end");
                }
                _ => {}
            }
            behind = self.tokens.rest.len();
            (previous, token) = (token, self.tokens.read());
        }
    }
}

impl<'a> Iterator for Splitter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        loop {
            self.tokens.skip_blanks();
            let start = self.tokens.rest;
            if start.is_empty() {
                return None;
            }
            let length = start.len() - self.read_statement();
            if length > 0 {
                return start.get(..length);
            }
        }
    }
}

/// Whether the tokens behind `CREATE` define a function or a procedure.
pub(super) fn creates_routine(mut tokens: Lexer<'_>) -> bool {
    tokens.accept(&["or", "replace"]);
    tokens.read().is_any(&["function", "procedure"])
}
