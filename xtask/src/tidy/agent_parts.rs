//! Keeps the agent's parts apart, as `docs/development/architecture.md` describes them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

use super::sources;

const AGENT: &str = "crates/agent/src";
const MAX_MODULES: usize = 15;
/// Each feature has a folder at the agent's top level, because a common parent would only hide it.
const MAX_AGENT_PARTS: usize = 20;
const LOWER_PARTS: [&str; 2] = ["member", "reporting"];
const UPPER_PARTS: [&str; 6] = ["acts", "bootstrap", "delayed", "driver", "major_upgrade", "sites"];

pub(super) fn crowded_folders(tree: &Path) -> Result<Vec<String>> {
    let mut modules = BTreeMap::<_, usize>::new();
    let of = |folder| sources(&tree.join(folder));
    for mut file in [of(AGENT)?, of("crates/import/src")?, of("crates/postgres/src")?].concat() {
        if !["lib.rs", "main.rs", "tests.rs"].iter().any(|name| file.ends_with(name)) {
            file.pop();
            *modules.entry(file).or_default() += 1;
        }
    }
    modules
        .retain(|folder, count| *count > if folder.ends_with(AGENT) { MAX_AGENT_PARTS } else { MAX_MODULES });
    Ok(modules.iter().map(|(folder, count)| format!("{}: {count} modules", folder.display())).collect())
}

/// Finds the files of `member` and `reporting` that name a part which is built on them.
pub(super) fn upward_imports(tree: &Path) -> Result<Vec<String>> {
    let (agent, mut offenders) = (tree.join(AGENT), Vec::new());
    for file in sources(&agent)? {
        let module = file.with_extension("");
        if !LOWER_PARTS.iter().any(|part| module.starts_with(agent.join(part))) {
            continue;
        }
        let text = fs_err::read_to_string(&file)?;
        let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let code = code.join("\n");
        let depth = module.strip_prefix(&agent)?.components().count();
        let roots = ["crate::".to_owned(), "super::".repeat(depth)];
        let paths = roots.iter().flat_map(|root| code.split(root.as_str()).skip(1));
        if let Some(part) = paths.flat_map(first_names).find(|name| UPPER_PARTS.contains(name)) {
            offenders.push(format!("{}: {part}", file.display()));
        }
    }
    Ok(offenders)
}

/// Returns the first name of the path that `rest` begins with. For a list in braces, returns that of each entry.
fn first_names(rest: &str) -> impl Iterator<Item = &str> {
    let list = rest.strip_prefix('{').and_then(|list| list.split(';').next());
    let paths = list.map_or_else(|| vec![rest], |list| list.split(',').collect());
    paths
        .into_iter()
        .filter_map(|path| path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next())
}
