//! Renders the parameters that users must not set, for the chart's admission policy and for the reference.

use parameters::{MINIMUMS, OWNED, OWNED_PREFIXES, REPLACED};

use super::markdown::GENERATED;

/// The owned names, and then the owned prefixes with a star.
fn patterns() -> impl Iterator<Item = String> {
    let is_covered = |name: &str| OWNED_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let names = OWNED.iter().filter(move |name| !is_covered(name)).map(ToString::to_string);
    names.chain(OWNED_PREFIXES.iter().map(|prefix| format!("{prefix}*")))
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.map(|line| line + "\n").collect()
}

/// Each file of the chart, with its text.
pub(super) fn chart_files() -> [(&'static str, String); 2] {
    let replaced = REPLACED.iter().map(|(name, field)| format!("{name}: {field}"));
    [("owned-parameters.txt", lines(patterns())), ("replaced-parameters.yaml", lines(replaced))]
}

pub(super) fn page() -> String {
    let replaced = lines(REPLACED.iter().map(|(name, field)| format!("| `{name}` | `spec.{field}` |")));
    let mut others: Vec<String> = patterns().filter(|name| parameters::replacement(name).is_none()).collect();
    others.sort();
    let others = lines(others.iter().map(|name| format!("- `{name}`")));
    let minimums = lines(MINIMUMS.iter().map(|(name, least)| format!("| `{name}` | {least} |")));
    format!(
        "{GENERATED}\n# Refused parameters\n\n\
        Durability, failovers, access and the log depend on these parameters, so the operator sets them. \
        It refuses them in `spec.postgres.parameters`, in upper or lower case.\n\n\
        ## Replaced by a field\n\n| parameter | [field](postgresclusters.md) |\n|---|---|\n{replaced}\n\
        ## Without a replacement\n\nA star stands for any ending.\n\n{others}\n\
        ## Allowed from a minimum\n\n| parameter | at least |\n|---|---|\n{minimums}"
    )
}
