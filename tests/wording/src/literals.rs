//! Collects the string literals of Rust sources that can be part of a message for users.
//!
//! That is every literal of more than one word, except in comments, tests and logs.

use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Files and directories that are not part of a released program.
const NOT_RELEASED: [&str; 5] = ["tests", "tests.rs", "fixtures.rs", "simulator", "examples"];
/// Logs are also for developers. `awaited!` defines the codes of wait reasons, which users do not get.
const SKIPPED_MACROS: [&str; 6] = ["trace", "debug", "info", "warn", "error", "awaited"];
const SKIPPED_ATTRIBUTES: [&str; 3] = ["doc", "allow", "expect"];

/// Returns each message with the path of its file.
pub(crate) fn messages_below(path: &Path) -> Vec<(String, String)> {
    if NOT_RELEASED.iter().any(|name| path.ends_with(name)) {
        return Vec::new();
    }
    if path.is_dir() {
        return path.read_dir().unwrap().flat_map(|entry| messages_below(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return Vec::new();
    }
    let tokens = std::fs::read_to_string(path).unwrap().parse().unwrap();
    messages(tokens).into_iter().map(|text| (path.display().to_string(), text)).collect()
}

fn messages(tokens: TokenStream) -> Vec<String> {
    let tokens: Vec<_> = tokens.into_iter().collect();
    let (mut found, mut is_test_item) = (Vec::new(), false);
    for (index, token) in tokens.iter().enumerate() {
        let before = |steps| index.checked_sub(steps).map_or_default(|at| tokens[at].to_string());
        match token {
            TokenTree::Literal(literal) => found.push(literal.to_string()),
            TokenTree::Punct(mark) if mark.as_char() == ';' => is_test_item = false,
            TokenTree::Group(group) => {
                let first = group.stream().into_iter().next().map_or_default(|it| it.to_string());
                let is_skipped = match group.delimiter() {
                    Delimiter::Bracket => {
                        is_test_item |= group.to_string().replace(' ', "") == "[cfg(test)]";
                        SKIPPED_ATTRIBUTES.contains(&first.as_str())
                    }
                    Delimiter::Brace if std::mem::take(&mut is_test_item) => true,
                    _ => before(1) == "!" && SKIPPED_MACROS.contains(&before(2).as_str()),
                };
                if !is_skipped {
                    found.extend(messages(group.stream()));
                }
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
    found.retain(|text| text.contains(' '));
    found
}

#[test]
fn messages_are_found_but_comments_logs_and_tests_are_not() {
    let source = r#"
        /// A comment.
        #[error("an error")]
        struct Failed;
        #[cfg(test)]
        pub(crate) mod tests { const TEXT: &str = "a test"; }
        mod inner { fn act() { tracing::error!("a log"); ensure!(is("name"), "a check"); } }
    "#;
    assert_eq!(messages(source.parse().unwrap()), [r#""an error""#, r#""a check""#]);
}
