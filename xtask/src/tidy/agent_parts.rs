//! Keeps the agent's parts apart, as `docs/development/architecture.md` describes them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;

use super::sources;

const AGENT: &str = "crates/agent/src";
const MAX_MODULES: usize = 15;

pub(super) fn crowded_folders(tree: &Path) -> Result<Vec<String>> {
    let mut modules = BTreeMap::<_, usize>::new();
    for mut file in [sources(&tree.join(AGENT))?, sources(&tree.join("crates/postgres/src"))?].concat() {
        if !["lib.rs", "main.rs", "tests.rs"].iter().any(|name| file.ends_with(name)) {
            file.pop();
            *modules.entry(file).or_default() += 1;
        }
    }
    modules.retain(|_, count| *count > MAX_MODULES);
    Ok(modules.iter().map(|(folder, count)| format!("{}: {count} modules", folder.display())).collect())
}

pub(super) fn context_outside_acts(tree: &Path) -> Result<Vec<String>> {
    let (agent, mut offenders) = (tree.join(AGENT), Vec::new());
    for file in sources(&agent)? {
        let module = file.with_extension("");
        let may_take_it = ["acts", "driver"].iter().any(|part| module.starts_with(agent.join(part)));
        if !may_take_it && fs_err::read_to_string(&file)?.contains("acts::context") {
            offenders.push(file.display().to_string());
        }
    }
    Ok(offenders)
}
