//! The field `runonserver` of a query: a range of PostgreSQL's versions, such as `>=15.0.0 <17.0.0 || 18.x`.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use anyhow::Context as _;

/// Each comes before those that it starts with.
const OPERATORS: [(&str, &[Ordering]); 9] = [
    (">=", &[Greater, Equal]),
    ("<=", &[Less, Equal]),
    ("!=", &[Less, Greater]),
    ("==", &[Equal]),
    (">", &[Greater]),
    ("<", &[Less]),
    ("!", &[Less, Greater]),
    ("=", &[Equal]),
    ("", &[Equal]),
];

/// Alternatives, in one of which all comparisons must hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VersionRange(Vec<Vec<Comparison>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Comparison {
    accepted: &'static [Ordering],
    /// Only the parts that are written are compared.
    parts: Vec<i32>,
}

impl VersionRange {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let alternatives = text.split("||").map(parse_comparisons).collect::<Option<_>>();
        alternatives
            .map(Self)
            .context("runonserver is no range of versions; write one like '>=15.0.0 <17.0.0'")
    }

    /// `version` is the value of `server_version_num`.
    pub(super) fn contains(&self, version: i32) -> bool {
        let own = [version / 10_000, version % 10_000, 0];
        let holds = |it: &Comparison| it.accepted.contains(&own.iter().take(it.parts.len()).cmp(&it.parts));
        self.0.iter().any(|all| all.iter().all(holds))
    }
}

fn parse_comparisons(text: &str) -> Option<Vec<Comparison>> {
    let (mut words, mut all) = (text.split_whitespace(), Vec::new());
    while let Some(word) = words.next() {
        let (rest, accepted) =
            OPERATORS.iter().find_map(|(sign, it)| Some((word.strip_prefix(sign)?, *it)))?;
        let version = if rest.is_empty() { words.next()? } else { rest };
        let parts = version.trim_end_matches(".x").splitn(3, '.').map(|it| it.parse().ok());
        all.push(Comparison { accepted, parts: parts.collect::<Option<_>>()? });
    }
    (!all.is_empty()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_compared_with_the_major_and_the_minor_version() {
        let has_17_2 = |text| VersionRange::parse(text).ok().map(|it| it.contains(170_002));
        for text in [">=14.0.0", ">= 17.2.0 <18", "<15.0.0 || 17.x", ">17.0.0", "<=17", "!=17.1.0"] {
            assert_eq!(has_17_2(text), Some(true), "{text}");
        }
        for text in ["<17.0.0", ">=12.0.0 <=17.0.0", ">=17.10.0", ">17.x", "!17.2.0"] {
            assert_eq!(has_17_2(text), Some(false), "{text}");
        }
        for text in [">=", "17 ||", "^17", "17.0.0.0"] {
            assert_eq!(has_17_2(text), None, "{text}");
        }
    }
}
