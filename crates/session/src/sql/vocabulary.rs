//! Looks up the built-in functions and the keywords of the supported major versions.
//!
//! `cargo xtask vocabulary` writes both lists from real servers. They are sorted, with one name in a line.
//!
//! A function counts as built-in only if every version has it. Where a version lacks one, a user can define a
//! volatile function of that name.

use std::cmp::Ordering;

/// The functions that every version has. A name is marked if any function of that name may change something.
const FUNCTIONS: &[u8] = include_bytes!("functions.txt");
/// The keywords of any version. A keyword is marked if it can name a function in no version.
const KEYWORDS: &[u8] = include_bytes!("keywords.txt");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BuiltIn {
    ReadOnly,
    Volatile,
}

pub(super) fn built_in(name: &[u8]) -> Option<BuiltIn> {
    find_mark(FUNCTIONS, name).map(|is_marked| if is_marked { BuiltIn::Volatile } else { BuiltIn::ReadOnly })
}

pub(super) fn is_keyword(name: &[u8]) -> bool {
    find_mark(KEYWORDS, name).is_some()
}

pub(super) fn is_reserved(name: &[u8]) -> bool {
    find_mark(KEYWORDS, name) == Some(true)
}

/// Bisects the lines of `list`. Returns whether the line of `name` has a mark.
fn find_mark(mut list: &[u8], name: &[u8]) -> Option<bool> {
    while !list.is_empty() {
        let start = list[..list.len() / 2].iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let (before, rest) = list.split_at(start);
        let line = rest.split(|byte| *byte == b'\n').next()?;
        let listed = line.split(|byte| *byte == b' ').next()?;
        list = match name.cmp(listed) {
            Ordering::Equal => return Some(listed.len() < line.len()),
            Ordering::Less => before,
            Ordering::Greater => rest.get(line.len() + 1..)?,
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_found_and_nothing_between_lines() {
        for list in [FUNCTIONS, KEYWORDS] {
            for line in std::str::from_utf8(list).unwrap().lines() {
                let (name, mark) = line.split_once(' ').unwrap_or((line, ""));
                assert_eq!(find_mark(list, name.as_bytes()), Some(!mark.is_empty()), "{line}");
                assert_eq!(find_mark(list, format!("{name}$").as_bytes()), None);
            }
            assert_eq!((find_mark(list, b""), find_mark(list, b"~")), (None, None));
        }
    }
}
