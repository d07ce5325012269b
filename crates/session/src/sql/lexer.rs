//! Splits text into tokens at the same places as PostgreSQL's scanner, for every text that the server accepts.

use super::literal::{Escapes, Identifier, Literal};

#[derive(Debug, Clone, Copy)]
pub(super) struct Syntax {
    pub(super) standard_strings: bool,
    pub(super) ascii_safe: bool,
    /// False for a function body in a language in which `--` and `/*` may mean something else.
    pub(super) comments: bool,
}

/// Why the tokens of a text cannot be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flaw {
    /// A string, quoted name or comment has no end.
    Unterminated,
    /// The tokens depend on where the characters of the client's encoding begin.
    Ambiguous,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A keyword or an unquoted name.
    Word(&'a [u8]),
    /// An unquoted name in a place where no keyword has a meaning. Only a `Cursor` tells it from a word.
    Label(&'a [u8]),
    Quoted(Literal<'a>),
    String(Literal<'a>),
    Number,
    /// Such as `$1`, without the dollar sign.
    Parameter(&'a [u8]),
    /// `::`
    Cast,
    /// `||`
    Concatenation,
    Symbol(u8),
    End,
}

impl Token<'_> {
    pub(super) fn is(&self, keyword: &str) -> bool {
        matches!(self, Self::Word(word) if word.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    pub(super) fn is_any(&self, keywords: &[&str]) -> bool {
        keywords.iter().any(|keyword| self.is(keyword))
    }

    pub(super) fn is_name(&self) -> bool {
        matches!(self, Self::Word(_) | Self::Label(_) | Self::Quoted(_))
    }

    /// Whether this is the name `name`, quoted or not.
    pub(super) fn names(&self, name: &str) -> bool {
        match self {
            Self::Word(word) | Self::Label(word) => word.eq_ignore_ascii_case(name.as_bytes()),
            Self::Quoted(literal) => literal.equals(name.as_bytes()),
            _ => false,
        }
    }

    pub(super) fn identifier(&self) -> Option<Identifier> {
        match self {
            Self::Word(word) | Self::Label(word) => Some(Identifier::folded(word)),
            Self::Quoted(literal) => Some(literal.identifier()),
            _ => None,
        }
    }
}

/// A place in a text. A copy looks ahead.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lexer<'a> {
    pub(super) rest: &'a [u8],
    pub(super) syntax: Syntax,
    pub(super) flaw: Option<Flaw>,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8], syntax: Syntax) -> Self {
        Self { rest: text, syntax, flaw: None }
    }

    pub(super) fn peek(mut self) -> Token<'a> {
        self.read()
    }

    /// Reads the next tokens only if they are all of `keywords`.
    pub(super) fn accept(&mut self, keywords: &[&str]) -> bool {
        let mut ahead = *self;
        let matches = keywords.iter().all(|keyword| ahead.read().is(keyword));
        if matches {
            *self = ahead;
        }
        matches
    }

    pub(super) fn accept_symbol(&mut self, symbol: u8) -> bool {
        let mut ahead = *self;
        let matches = ahead.read() == Token::Symbol(symbol);
        if matches {
            *self = ahead;
        }
        matches
    }

    pub(super) fn read(&mut self) -> Token<'a> {
        let mut token = self.read_plain();
        if let Token::Quoted(literal) | Token::String(literal) = &mut token
            && let Escapes::Unicode(escape) = &mut literal.escapes
        {
            let mut ahead = *self;
            if ahead.read_plain().is("uescape")
                && let Token::String(chosen) = ahead.read_plain()
                && let [byte] = *chosen.decode()
            {
                *escape = byte;
                *self = ahead;
            }
        }
        token
    }

    fn read_plain(&mut self) -> Token<'a> {
        self.skip_blanks();
        let plain = if self.syntax.standard_strings { Escapes::None } else { Escapes::Backslash };
        match self.rest {
            [] => Token::End,
            [b'\'', ..] => Token::String(self.read_quoted(1, b'\'', plain)),
            [b'"', ..] => Token::Quoted(self.read_quoted(1, b'"', Escapes::None)),
            [b'e' | b'E', b'\'', ..] => Token::String(self.read_quoted(2, b'\'', Escapes::Backslash)),
            [b'n' | b'N', b'\'', ..] => Token::String(self.read_quoted(2, b'\'', plain)),
            [b'b' | b'B' | b'x' | b'X', b'\'', ..] => {
                Token::String(self.read_quoted(2, b'\'', Escapes::None))
            }
            [b'u' | b'U', b'&', b'\'', ..] => {
                Token::String(self.read_quoted(3, b'\'', Escapes::Unicode(b'\\')))
            }
            [b'u' | b'U', b'&', b'"', ..] => {
                Token::Quoted(self.read_quoted(3, b'"', Escapes::Unicode(b'\\')))
            }
            [b'$', b'0'..=b'9', ..] | [b'0'..=b'9', ..] => self.read_value(),
            [b'$', ..] => self.read_dollar(),
            [b':', b':', ..] => self.skip(2, Token::Cast),
            [b'|', b'|', ..] => self.skip(2, Token::Concatenation),
            [first, ..] if starts_name(*first) => self.read_word(),
            [first, ..] => self.skip(1, Token::Symbol(*first)),
        }
    }

    /// Skips white space and comments.
    pub(super) fn skip_blanks(&mut self) {
        loop {
            match self.rest {
                [first, rest @ ..] if is_space(*first) => self.rest = rest,
                [b'-', b'-', ..] if self.syntax.comments => self.rest = skip_line(self.rest),
                [b'/', b'*', rest @ ..] if self.syntax.comments => self.skip_comment(rest),
                _ => return,
            }
        }
    }

    fn skip_comment(&mut self, mut rest: &'a [u8]) {
        let mut depth = 1_usize;
        while depth > 0 {
            (depth, rest) = match rest {
                [b'/', b'*', rest @ ..] => (depth + 1, rest),
                [b'*', b'/', rest @ ..] => (depth - 1, rest),
                [_, rest @ ..] => (depth, rest),
                [] => {
                    self.note(Flaw::Unterminated);
                    break;
                }
            };
        }
        self.rest = rest;
    }

    fn read_word(&mut self) -> Token<'a> {
        let word = self.take(run_length(self.rest, |byte| continues_name(byte) || byte == b'$'));
        // The later bytes of a character are 0x30 or above in every encoding of PostgreSQL.
        if !self.syntax.ascii_safe
            && word.last().is_some_and(|last| !last.is_ascii())
            && self.rest.first().is_some_and(|next| *next >= 0x30)
        {
            self.note(Flaw::Ambiguous);
        }
        Token::Word(word)
    }

    /// A letter behind a number belongs to it, as in `1e3` and `0xF`, or is a syntax error.
    fn read_value(&mut self) -> Token<'a> {
        let is_parameter = self.take(1) == b"$";
        let digits = self.take(run_length(self.rest, continues_name));
        if !is_parameter && self.rest.starts_with(b".") && !self.rest.starts_with(b"..") {
            self.take(1);
            self.take(run_length(self.rest, continues_name));
        }
        if is_parameter { Token::Parameter(digits) } else { Token::Number }
    }

    fn read_dollar(&mut self) -> Token<'a> {
        let length = 1 + run_length(self.rest.get(1..).unwrap_or_default(), continues_name);
        if self.rest.get(length) != Some(&b'$') {
            return self.skip(1, Token::Symbol(b'$'));
        }
        let delimiter = self.take(length + 1);
        if !self.syntax.ascii_safe && !delimiter.is_ascii() {
            self.note(Flaw::Ambiguous);
        }
        let end = memchr::memmem::find(self.rest, delimiter);
        Token::String(self.finish_literal(end, delimiter.len(), None, Escapes::None))
    }

    fn read_quoted(&mut self, opening: usize, quote: u8, escapes: Escapes) -> Literal<'a> {
        self.take(opening);
        let special = if escapes == Escapes::Backslash { b'\\' } else { quote };
        let mut rest = self.rest;
        let end = loop {
            let Some(offset) = memchr::memchr2(quote, special, rest) else { break None };
            let (_, found) = rest.split_at(offset);
            rest = match found {
                [b'\\', after @ ..] => {
                    let previous = self.rest.iter().nth_back(found.len());
                    if !self.syntax.ascii_safe && previous.is_some_and(|byte| !byte.is_ascii()) {
                        self.note(Flaw::Ambiguous);
                    }
                    after.get(1..).unwrap_or_default()
                }
                [_, next, after @ ..] if *next == quote => after,
                _ => match found.strip_prefix(b"'").filter(|_| self.syntax.comments).and_then(continuation) {
                    Some(after) => after,
                    None => break Some(self.rest.len() - found.len()),
                },
            };
        };
        self.finish_literal(end, 1, Some(quote), escapes)
    }

    fn finish_literal(
        &mut self,
        end: Option<usize>,
        closing: usize,
        quote: Option<u8>,
        escapes: Escapes,
    ) -> Literal<'a> {
        if end.is_none() {
            self.note(Flaw::Unterminated);
        }
        let raw = self.take(end.unwrap_or(usize::MAX));
        self.take(closing);
        Literal { raw, quote, escapes }
    }

    /// The first flaw explains the later ones.
    fn note(&mut self, flaw: Flaw) {
        self.flaw.get_or_insert(flaw);
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length.min(self.rest.len()));
        self.rest = rest;
        taken
    }

    fn skip(&mut self, length: usize, token: Token<'a>) -> Token<'a> {
        self.take(length);
        token
    }
}

/// A token, a comment or white space, for callers that split SQL by rules of their own.
#[derive(Debug, Clone, Copy)]
pub struct Lexeme<'a> {
    pub kind: LexemeKind,
    pub text: &'a str,
    /// False if its closing delimiter is missing.
    pub is_closed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LexemeKind {
    /// White space or a comment.
    Blank,
    Word,
    QuotedName,
    String,
    DollarString,
    Other,
}

impl<'a> Lexeme<'a> {
    /// The first one in `text`, with `standard_conforming_strings` on. `None` if the text is empty.
    pub fn first_in(text: &'a str) -> Option<Self> {
        let syntax = Syntax { standard_strings: true, ascii_safe: true, comments: true };
        let mut lexer = Lexer::new(text.as_bytes(), syntax);
        let mut kind = LexemeKind::Blank;
        match lexer.rest {
            [first, rest @ ..] if is_space(*first) => lexer.rest = rest,
            [b'-', b'-', ..] => lexer.rest = skip_line(lexer.rest),
            [b'/', b'*', rest @ ..] => lexer.skip_comment(rest),
            _ => {
                kind = match lexer.read_plain() {
                    Token::End => return None,
                    Token::Word(_) => LexemeKind::Word,
                    Token::Quoted(_) => LexemeKind::QuotedName,
                    Token::String(Literal { quote: None, .. }) => LexemeKind::DollarString,
                    Token::String(_) => LexemeKind::String,
                    _ => LexemeKind::Other,
                };
            }
        }
        Some(Self { kind, text: text.get(..text.len() - lexer.rest.len())?, is_closed: lexer.flaw.is_none() })
    }
}

/// If a string goes on in a later line, returns what follows the quote that opens it again.
pub(super) fn continuation(mut rest: &[u8]) -> Option<&[u8]> {
    let mut has_newline = false;
    loop {
        match rest {
            [b'\'', after @ ..] => return has_newline.then_some(after),
            [b'-', b'-', ..] => rest = skip_line(rest),
            [first, after @ ..] if is_space(*first) => {
                has_newline |= matches!(first, b'\n' | b'\r');
                rest = after;
            }
            _ => return None,
        }
    }
}

fn skip_line(text: &[u8]) -> &[u8] {
    memchr::memchr2(b'\n', b'\r', text).and_then(|end| text.get(end..)).unwrap_or_default()
}

fn run_length(text: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    text.iter().position(|byte| !belongs(*byte)).unwrap_or(text.len())
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn starts_name(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

fn continues_name(byte: u8) -> bool {
    starts_name(byte) || byte.is_ascii_digit()
}
