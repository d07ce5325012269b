//! Renders the documented string constants and enums of `crates/api` as pages of the reference.

use std::fmt::Write as _;

use anyhow::{Context, Result, ensure};

use super::markdown::{GENERATED, cell, code};

pub(super) fn conditions_page(kinds: &str, reasons: &str) -> Result<String> {
    Ok(format!(
        "{GENERATED}\n# Condition types and reasons\n\nThe message of a condition says what to do, and [Conditions](../conditions.md) has more.\n\n## Types\n\n{}\n## Reasons of conditions and Events\n\n{}",
        table("type", &variants(kinds, "Kind")?)?,
        table("reason", &variants(reasons, "Reason")?)?
    ))
}

pub(super) fn labels_page(source: &str) -> Result<String> {
    let mut keys = constants(source);
    keys.retain(|key| {
        key.value == "role" || key.value.split_once('/').is_some_and(|(prefix, _)| prefix.contains('.'))
    });
    Ok(format!("{GENERATED}\n# Labels, annotations and finalizers\n\n{}", table("key", &keys)?))
}

struct Constant<'a> {
    name: &'a str,
    value: &'a str,
    comment: String,
}

fn constants(source: &str) -> Vec<Constant<'_>> {
    documented(source, |line| line.strip_prefix("pub const ")?.strip_suffix("\";")?.split_once(": &str = \""))
}

/// The variants of the enum `name`. The value of each is its name.
fn variants<'a>(source: &'a str, name: &str) -> Result<Vec<Constant<'a>>> {
    let body = source.split_once(&format!("pub enum {name} {{")).and_then(|(_, rest)| rest.split_once("\n}"));
    let (body, _) = body.with_context(|| format!("the enum {name} has moved"))?;
    Ok(documented(body, |line| line.strip_suffix(',').filter(|_| !line.starts_with("//")).map(|it| (it, it))))
}

/// Finds the lines from which `parse` takes a name and a value, each with the doc comment above it.
fn documented(source: &str, parse: fn(&str) -> Option<(&str, &str)>) -> Vec<Constant<'_>> {
    let (mut found, mut comment) = (Vec::new(), String::new());
    for line in source.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push_str(text);
            continue;
        }
        let comment = std::mem::take(&mut comment);
        if let Some((name, value)) = parse(line) {
            found.push(Constant { name, value, comment });
        }
    }
    found
}

fn table(heading: &str, constants: &[Constant<'_>]) -> Result<String> {
    ensure!(!constants.is_empty(), "no constant is a {heading}");
    let mut sorted: Vec<_> = constants.iter().collect();
    sorted.sort_by_key(|constant| constant.value);
    let mut table = format!("| {heading} | meaning |\n|---|---|\n");
    for constant in sorted {
        let mut meaning = without_rule_numbers(&constant.comment);
        for other in constants {
            meaning = meaning.replace(&format!("[`{}`]", other.name), &code(other.value));
        }
        writeln!(table, "| {} | {} |", code(constant.value), cell(&meaning))?;
    }
    Ok(table)
}

/// Removes references for developers, such as ` (K12)` and ` (§4 step 10)`.
fn without_rule_numbers(comment: &str) -> String {
    let is_rule = |text: &str| {
        let mut letters = text.chars();
        letters.next().is_some_and(|first| "§BIKP".contains(first))
            && letters.next().is_some_and(|it| it.is_ascii_digit())
    };
    let mut parts = comment.split(" (");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(')') {
            Some((inside, rest)) if is_rule(inside) => text.push_str(rest),
            _ => text.extend([" (", part]),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variants_are_listed_with_their_comments() {
        let kinds = "pub enum Kind {\n    /// Up (K1).\n    Ready,\n}\npub enum Need {\n    /// No.\n    Running,\n}\n";
        let reasons = "pub enum Reason {\n    // A group,\n    #[serde(other)]\n    /// One,\n    /// two.\n    Unknown,\n}\n";
        let page = conditions_page(kinds, reasons).unwrap();
        assert!(page.contains("|---|\n| `Ready` | Up. |\n\n"), "{page}");
        assert!(page.ends_with("|---|\n| `Unknown` | One, two. |\n"), "{page}");
    }

    #[test]
    fn keys_are_listed_with_their_comments_and_without_rule_numbers() {
        let source = "/// The cluster (its name).\npub const CLUSTER: &str = \"x.y/cluster\";\n/// A value.\npub const MASTER: &str = \"master\";\n\n\
                      /// Unlike\n/// [`CLUSTER`] (K2, K3).\npub const EPOCH: &str = \"x.y/epoch\";\n";
        let page = labels_page(source).unwrap();
        assert!(
            page.ends_with(
                "|\n| `x.y/cluster` | The cluster (its name). |\n| `x.y/epoch` | Unlike `x.y/cluster`. |\n"
            ),
            "{page}"
        );
    }
}
