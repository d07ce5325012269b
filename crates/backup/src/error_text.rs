//! Reduces pgBackRest's error output to one line.
//!
//! The full output contains warnings, retries and whole HTTP requests, and differs at each attempt. If a
//! status condition quoted the full output, the condition would change all the time.

/// Joins up to three parts: the error's first line, the line with its cause, and the store's error code.
pub(crate) fn summarise(text: &str) -> String {
    let text = text.find("ERROR: [").map_or(text, |start| &text[start..]);
    let mut lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("WARN: "));
    let first = lines.next().map_or_default(without_code);
    // If a line contains one of these phrases, the cause of the error follows in the next line.
    let has_cause =
        |line: &str| ["unable to load", "valid repository", "error(s)"].iter().any(|it| line.contains(it));
    let cause = lines.find(|line| !has_cause(line)).filter(|_| has_cause(first)).map(|line| {
        // These errors suggest a wrong encryption key. Replace the line, because it quotes garbled data.
        let is_garbled = ["FormatError", "CryptoError"].iter().any(|kind| line.contains(kind));
        if is_garbled { UNDECRYPTABLE } else { without_code(line.trim_start_matches("repo1: ")) }
    });
    let code = text.split_once("<Code>").and_then(|(_, rest)| Some(rest.split_once("</Code>")?.0));
    [Some(first), cause, code].into_iter().flatten().collect::<Vec<_>>().join(": ")
}

/// The cause that [`summarise`] reports when the encryption key appears to be wrong.
pub(crate) const UNDECRYPTABLE: &str = "it cannot be decrypted";

/// Removes a prefix such as `ERROR: [039]: ` or `[ProtocolError] `.
fn without_code(line: &str) -> &str {
    let code = line.trim_start_matches("ERROR: ").strip_prefix('[');
    code.and_then(|rest| rest.split_once(']')).map_or(line, |(_, rest)| rest).trim_matches([':', ' '])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_error_and_its_cause_are_left() {
        for (text, summary) in [
            (
                "WARN: old\nERROR: [049]: unable to connect\n  [HostConnectError] on 12 retries",
                "unable to connect",
            ),
            (
                "ERROR: [039]: HTTP request failed with 404 (Not Found):\n  *** Response Content ***:\n  <Code>NoSuchBucket</Code>",
                "HTTP request failed with 404 (Not Found): NoSuchBucket",
            ),
            (
                "[FormatError] unable to load info file 'a':\nFormatError: key/value found outside of section: ?x",
                "unable to load info file 'a': it cannot be decrypted",
            ),
            (
                "ERROR: [103]: unable to find a valid repository:\n  repo1: [HostConnectError] unable to connect",
                "unable to find a valid repository: unable to connect",
            ),
            ("odd", "odd"),
        ] {
            assert_eq!(summarise(text), summary);
        }
    }
}
