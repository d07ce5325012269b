//! Quotes names and literals for DDL, which cannot use bind parameters.

use postgres_protocol::escape::{escape_identifier, escape_literal};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentifierError {
    #[error("a name must not be empty")]
    Empty,
    /// PostgreSQL would silently truncate the name to 63 bytes, and so use a different name.
    #[error("the name {0:?} has more than 63 bytes")]
    TooLong(String),
    #[error("a NUL byte in a name or a text")]
    Nul,
}

/// The longest name in bytes (`NAMEDATALEN` - 1).
pub const NAME_BYTES: usize = 63;

/// Quotes a name. It is always quoted, so that upper case and reserved words work.
pub fn quote_identifier(name: &str) -> Result<String, IdentifierError> {
    if name.is_empty() {
        return Err(IdentifierError::Empty);
    }
    if name.len() > NAME_BYTES {
        return Err(IdentifierError::TooLong(name.to_owned()));
    }
    if name.contains('\0') {
        return Err(IdentifierError::Nul);
    }
    Ok(escape_identifier(name))
}

/// Quotes the name of a parameter, which may have several parts, such as `app.key`.
pub fn quote_parameter(name: &str) -> Result<String, IdentifierError> {
    Ok(name.split('.').map(quote_identifier).collect::<Result<Vec<_>, _>>()?.join("."))
}

/// Quotes a literal. The result is valid whether `standard_conforming_strings` is on or off.
pub fn quote_literal(text: &str) -> Result<String, IdentifierError> {
    if text.contains('\0') {
        return Err(IdentifierError::Nul);
    }
    Ok(escape_literal(text).trim_start().to_owned())
}

/// Splits a list such as `search_path` into its names, as PostgreSQL does. `None` if it is malformed.
pub fn split_names(list: &str) -> Option<Vec<String>> {
    if list.trim().is_empty() {
        return Some(Vec::new());
    }
    let mut is_quoted = false;
    let items = list.split(|character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    });
    let name = |item: &str| {
        if let Some(quoted) = item.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            return (!quoted.replace("\"\"", "").contains('"')).then(|| quoted.replace("\"\"", "\""));
        }
        let is_word = !item.is_empty() && !item.contains(|it: char| it == '"' || it.is_whitespace());
        is_word.then(|| item.to_ascii_lowercase())
    };
    items.map(str::trim).map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_literals_cannot_end_early() {
        assert_eq!(quote_identifier(r#"a"; DROP TABLE t; --"#).unwrap(), r#""a""; DROP TABLE t; --""#);
        assert_eq!(quote_literal("it's").unwrap(), "'it''s'");
        assert_eq!(quote_literal(r"a\'b").unwrap(), r"E'a\\''b'");
        assert_eq!(quote_identifier(""), Err(IdentifierError::Empty));
        assert_eq!(quote_identifier("a\0b"), Err(IdentifierError::Nul));
        assert!(matches!(quote_identifier(&"x".repeat(64)), Err(IdentifierError::TooLong(_))));
    }
}
