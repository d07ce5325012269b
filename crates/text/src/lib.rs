//! Fits lists, errors and text from outside into a status, a log or a terminal.

use std::borrow::Borrow;

mod report;

pub use report::report;

/// Escapes the characters that would control a terminal or reverse the direction of the text around them.
pub fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// The longest beginning of `text` that has at most `bytes` and ends between characters.
pub fn first_bytes(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// Cuts a text that has more than `bytes`, and ends it with an ellipsis.
pub fn shorten(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    format!("{}…", first_bytes(text, bytes.saturating_sub('…'.len_utf8())))
}

/// Joins the first `most` names and counts the others: "a, b and 3 more".
pub fn name_some<S: Borrow<str>>(names: &[S], most: usize) -> String {
    match names.split_at_checked(most) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Leaves at most `most` entries. The last one then counts those that are gone: "and 3 more".
pub fn shorten_list(entries: &mut Vec<String>, most: usize) {
    if entries.len() > most {
        let gone = entries.split_off(most.saturating_sub(1)).len();
        entries.push(format!("and {gone} more"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!([first_bytes("äöü", 5), first_bytes("abc", 5)], ["äö", "abc"]);
        assert_eq!([shorten("äöü", 5), shorten("äöü", 6)], ["ä…", "äöü"]);
    }

    #[test]
    fn only_the_names_beyond_the_limit_are_counted() {
        let named = [2, 3, 4].map(|most| name_some(&["a", "b", "c"], most));
        assert_eq!(named, ["a, b and 1 more", "a, b, c", "a, b, c"]);
    }
}
