//! Decodes strings and names.

use std::borrow::Cow;
use std::ops::Deref;

use super::lexer::continuation;

/// PostgreSQL cuts longer names.
const MAX_NAME: usize = 63;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Escapes {
    None,
    Backslash,
    /// `U&`, with its escape character.
    Unicode(u8),
}

/// A string or a quoted name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Literal<'a> {
    /// The text between the outer delimiters.
    pub(super) raw: &'a [u8],
    /// `None` for a dollar-quoted string.
    pub(super) quote: Option<u8>,
    pub(super) escapes: Escapes,
}

impl<'a> Literal<'a> {
    /// Whether the value is `name`, which has no quotes or escapes.
    pub(super) fn equals(&self, name: &[u8]) -> bool {
        if self.escapes == Escapes::None { self.raw == name } else { *self.decode() == *name }
    }

    pub(super) fn identifier(&self) -> Identifier {
        Identifier::verbatim(&self.decode())
    }

    /// The value, which is never longer than the text. An escape that the server refuses gives any bytes.
    pub(super) fn decode(&self) -> Cow<'a, [u8]> {
        let Some(quote) =
            self.quote.filter(|quote| self.escapes != Escapes::None || self.raw.contains(quote))
        else {
            return Cow::Borrowed(self.raw);
        };
        let mut value = Vec::with_capacity(self.raw.len());
        let mut rest = self.raw;
        while let [first, after @ ..] = rest {
            rest = if *first == b'\\' && self.escapes == Escapes::Backslash {
                decode_backslash(after, &mut value)
            } else if *first != quote {
                value.push(*first);
                after
            } else if let Some(after) = after.strip_prefix(&[quote]) {
                value.push(quote);
                after
            } else {
                continuation(after).unwrap_or(after)
            };
        }
        match self.escapes {
            Escapes::Unicode(escape) => Cow::Owned(decode_unicode(&value, escape)),
            Escapes::None | Escapes::Backslash => Cow::Owned(value),
        }
    }
}

/// Decodes what follows a backslash, and returns the rest.
fn decode_backslash<'a>(text: &'a [u8], value: &mut Vec<u8>) -> &'a [u8] {
    let (code, rest) = match text {
        [b'u', digits @ ..] => return decode_code_point(digits, 4, value),
        [b'U', digits @ ..] => return decode_code_point(digits, 8, value),
        [b'x', digits @ ..] if digits.first().is_some_and(u8::is_ascii_hexdigit) => {
            read_number(digits, 16, 2)
        }
        [b'0'..=b'7', ..] => read_number(text, 8, 3),
        [b'b', rest @ ..] => (0x08, rest),
        [b't', rest @ ..] => (0x09, rest),
        [b'n', rest @ ..] => (0x0a, rest),
        [b'v', rest @ ..] => (0x0b, rest),
        [b'f', rest @ ..] => (0x0c, rest),
        [b'r', rest @ ..] => (0x0d, rest),
        [other, rest @ ..] => (u32::from(*other), rest),
        [] => return text,
    };
    value.push(code.to_le_bytes()[0]);
    rest
}

fn decode_unicode(mut rest: &[u8], escape: u8) -> Vec<u8> {
    let mut value = Vec::with_capacity(rest.len());
    while let [first, after @ ..] = rest {
        rest = match after {
            _ if *first != escape => {
                value.push(*first);
                after
            }
            [second, after @ ..] if *second == escape => {
                value.push(escape);
                after
            }
            [b'+', digits @ ..] => decode_code_point(digits, 6, &mut value),
            digits => decode_code_point(digits, 4, &mut value),
        };
    }
    value
}

/// Appends a character in UTF-8. Half of a surrogate pair gives the replacement character.
fn decode_code_point<'a>(digits: &'a [u8], length: usize, value: &mut Vec<u8>) -> &'a [u8] {
    let (code, rest) = read_number(digits, 16, length);
    let character = char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER);
    value.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    rest
}

/// Reads at most `length` digits, which must fit into 32 bits.
fn read_number(mut rest: &[u8], radix: u32, length: usize) -> (u32, &[u8]) {
    let mut number = 0;
    for _ in 0..length {
        let Some((first, after)) = rest.split_first() else { break };
        let Some(digit) = char::from(*first).to_digit(radix) else { break };
        (number, rest) = (number * radix + digit, after);
    }
    (number, rest)
}

/// A name as PostgreSQL stores it, without an allocation.
pub(super) struct Identifier {
    bytes: [u8; MAX_NAME],
    length: usize,
}

impl Identifier {
    pub(super) fn folded(word: &[u8]) -> Self {
        let mut identifier = Self::verbatim(word);
        identifier.bytes.make_ascii_lowercase();
        identifier
    }

    fn verbatim(name: &[u8]) -> Self {
        let mut length = name.len().min(MAX_NAME);
        // The server cuts between characters. Text that is valid UTF-8 hardly is in another encoding.
        if length < name.len()
            && let Ok(text) = std::str::from_utf8(name)
        {
            length = text.floor_char_boundary(length);
        }
        let mut bytes = [0; MAX_NAME];
        bytes[..length].copy_from_slice(&name[..length]);
        Self { bytes, length }
    }
}

impl Deref for Identifier {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}
