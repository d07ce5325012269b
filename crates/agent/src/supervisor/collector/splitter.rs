//! Splits PostgreSQL's `jsonlog` into lines of bounded size.
//!
//! A statement may have a gigabyte. Each string is shortened by itself, so that a long one cannot hide the
//! fields that follow it.

const MAX_STRING: usize = 128 * 1024;
/// PostgreSQL's records have too few long strings to reach this.
const MAX_RECORD: usize = 8 * MAX_STRING;

pub(super) struct JsonLine {
    pub(super) json: String,
    pub(super) is_truncated: bool,
}

#[derive(Debug, Default, Clone, Copy)]
enum JsonPosition {
    #[default]
    BetweenStrings,
    InString,
    AfterBackslash,
    /// In a `\u` escape, of which this many digits are left.
    InDigits(u8),
}

#[derive(Debug, Default)]
pub(super) struct RecordSplitter {
    partial: Vec<u8>,
    position: JsonPosition,
    string_start: usize,
    is_skipping: bool,
    is_truncated: bool,
}

impl RecordSplitter {
    /// Returns the lines that `bytes` completes.
    pub(super) fn split(&mut self, bytes: &[u8]) -> Vec<JsonLine> {
        let mut lines = Vec::new();
        // Backends wait while the collector does, so pass over the rest of a long string quickly.
        let is_cut_off = self.is_skipping && matches!(self.position, JsonPosition::InString);
        if is_cut_off && !b"\"\\\n".iter().any(|special| bytes.contains(special)) {
            return lines;
        }
        for &byte in bytes {
            if byte == b'\n' {
                let Self { partial, is_truncated, .. } = std::mem::take(self);
                // Each database logs in its own encoding.
                lines.push(JsonLine { json: String::from_utf8_lossy(&partial).into_owned(), is_truncated });
            } else {
                self.push(byte);
            }
        }
        lines
    }

    fn push(&mut self, byte: u8) {
        use JsonPosition::{AfterBackslash, BetweenStrings, InDigits, InString};
        match self.position {
            BetweenStrings => self.string_start = self.partial.len(),
            InString => {
                self.is_skipping = byte != b'"' && self.partial.len() - self.string_start > MAX_STRING;
            }
            AfterBackslash | InDigits(_) => {}
        }
        self.position = match (self.position, byte) {
            (InString, b'"') => BetweenStrings,
            (InString, b'\\') => AfterBackslash,
            (AfterBackslash, b'u') => InDigits(4),
            (BetweenStrings, b'"') | (AfterBackslash | InDigits(..=1), _) => InString,
            (InDigits(left), _) => InDigits(left - 1),
            (unchanged, _) => unchanged,
        };
        if self.is_skipping || self.partial.len() >= MAX_RECORD {
            self.is_truncated = true;
        } else {
            self.partial.push(byte);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_string_that_is_cut_anywhere_leaves_the_other_fields_intact() {
        let tail = "\\\u{1}\n\",\"user\":\"postgres\\";
        for room in 0..40 {
            let message = "x".repeat(MAX_STRING - room) + tail;
            let text = format!("{}\n{{}}\n", json!({"message": message, "user": "alice"}));
            let mut splitter = RecordSplitter::default();
            let lines: Vec<_> = text.as_bytes().chunks(4099).flat_map(|it| splitter.split(it)).collect();
            let record: Value = serde_json::from_str(&lines[0].json).unwrap();
            assert_eq!(record["user"], "alice");
            assert!(message.starts_with(record["message"].as_str().unwrap()));
            assert_eq!(lines[0].is_truncated, record["message"] != message);
            assert!(lines[0].is_truncated || room >= tail.len());
            assert!(lines.len() == 2 && !lines[1].is_truncated);
        }
    }

    #[test]
    fn text_in_another_encoding_swallows_no_quote() {
        let lines = RecordSplitter::default().split(b"{\"message\":\"\xe4\\\"\xe4\"}\n");
        assert_eq!(lines[0].json, "{\"message\":\"\u{fffd}\\\"\u{fffd}\"}");
    }
}
