//! Writes the tables of rights in `docs/security.md`: the rendered RBAC rules of the operator and of members,
//! each with its reason.
//!
//! To keep the page current, a rule without a reason is an error, and so is a reason without a rule.

mod reasons;

use std::fmt::Write as _;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::cache::Cache;
use crate::{checkout, command, golang, workspace};
use reasons::{Justification, MEMBER, OPERATOR};

const PAGE: &str = "docs/security.md";

/// Writes the tables of rights in `docs/security.md`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Change nothing, and fail if the page is out of date.
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RbacRule {
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
    verbs: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let path = checkout::root().join(PAGE);
    let current = fs_err::read_to_string(&path)?;
    let page = replace_table(&current, "members", &table(&member_rules()?, MEMBER)?)?;
    let page = replace_table(&page, "the operator", &table(&operator_rules()?, OPERATOR)?)?;
    if arguments.check {
        ensure!(page == current, "{PAGE} does not show the rights as they are; run `cargo xtask rights`");
    } else if page != current {
        fs_err::write(&path, page)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The Role that the operator makes for the members of a cluster.
fn member_rules() -> Result<Vec<RbacRule>> {
    let text =
        command::output(&mut workspace::example("member_role")?).context("rendering the members' Role")?;
    serde_json::from_str(&text).context("reading the members' Role")
}

/// The rules that the chart binds to the operator: its ClusterRole, and the Role for leader election.
fn operator_rules() -> Result<Vec<RbacRule>> {
    let helm = golang::helm(&Cache::open()?)?;
    let mut template = command::command(&helm, ["template", "matriarch-operator"]);
    let rendered = command::output(template.arg(checkout::root().join("charts/matriarch-operator")))?;
    rules_of(&rendered)
}

fn rules_of(rendered: &str) -> Result<Vec<RbacRule>> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
        #[serde(default)]
        rules: Vec<RbacRule>,
    }
    #[derive(Deserialize)]
    struct Metadata {
        #[serde(default)]
        labels: std::collections::BTreeMap<String, String>,
    }
    let mut rules = Vec::new();
    for text in rendered
        .split("\n---")
        .filter(|text| text.contains("\nkind: Role\n") || text.contains("\nkind: ClusterRole\n"))
    {
        let object: Object = serde_yaml::from_str(text).context("reading a rendered Role")?;
        // A role with an `aggregate-to-` label extends the roles of users. It grants the operator nothing.
        let aggregated = object.metadata.labels.keys().any(|key| key.contains("/aggregate-to-"));
        if !aggregated {
            rules.extend(object.rules);
        }
    }
    Ok(rules)
}

fn table(rules: &[RbacRule], reasons: &[Justification]) -> Result<String> {
    let mut out =
        String::from("| resources | verbs | names | why | what else limits it |\n|---|---|---|---|---|\n");
    let code = |all: &[String]| {
        let quoted: Vec<String> = all.iter().map(|one| format!("`{one}`")).collect();
        quoted.join(", ")
    };
    let mut used = Vec::new();
    for rule in rules {
        let key = format!("{}: {}", rule.resources.join(", "), rule.verbs.join(", "));
        let Some(reason) = reasons.iter().find(|reason| reason.rule == key) else {
            bail!("the right {key:?} has no reason; add one to xtask/src/rights/reasons.rs");
        };
        used.push(reason.rule);
        let names =
            if rule.resource_names.is_empty() { "all".to_owned() } else { code(&rule.resource_names) };
        let (resources, verbs) = (code(&rule.resources), rule.verbs.join(", "));
        let _ = writeln!(out, "| {resources} | {verbs} | {names} | {} | {} |", reason.why, reason.limit);
    }
    if let Some(unused) = reasons.iter().find(|reason| !used.contains(&reason.rule)) {
        bail!("there is no right {:?} any more; remove it from xtask/src/rights/reasons.rs", unused.rule);
    }
    Ok(out)
}

fn replace_table(page: &str, whose: &str, table: &str) -> Result<String> {
    let begin = format!("<!-- Rights of {whose}, written by `cargo xtask rights` -->\n");
    let end = format!("<!-- End of the rights of {whose} -->");
    let (before, rest) =
        page.split_once(&begin).with_context(|| format!("{PAGE} has no line {:?}", begin.trim()))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("{PAGE} has no line {end:?}"))?;
    Ok(format!("{before}{begin}\n{table}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RENDERED: &str = "---\nkind: ClusterRole\nmetadata:\n  name: a\nrules:\n  - apiGroups: [\"\"]\n    resources: [pods]\n    \
                            verbs: [get]\n---\nkind: ClusterRole\nmetadata:\n  name: b\n  labels:\n    \
                            rbac.authorization.k8s.io/aggregate-to-view: \"true\"\nrules:\n  - apiGroups: [\"\"]\n    \
                            resources: [nodes]\n    verbs: [get]\n---\nkind: Role\nmetadata:\n  name: c\nrules:\n  - \
                            apiGroups: [\"\"]\n    resources: [secrets]\n    resourceNames: [one]\n    verbs: [get, list]\n";
    const PODS: Justification = Justification { rule: "pods: get", why: "to see them", limit: "" };
    const SECRETS: Justification =
        Justification { rule: "secrets: get, list", why: "to read one", limit: "nothing" };

    #[test]
    fn every_rule_has_a_reason_and_every_reason_a_rule() {
        let rules = rules_of(RENDERED).unwrap();
        assert_eq!(rules.len(), 2, "not what is added to the roles of users");
        let table_of = |reasons: &[Justification]| table(&rules, reasons).map_err(|error| error.to_string());
        let all = table_of(&[PODS, SECRETS]).unwrap();
        assert!(all.ends_with("| `secrets` | get, list | `one` | to read one | nothing |\n"), "{all}");
        assert!(table_of(&[PODS]).unwrap_err().contains("secrets: get, list"));
        let unused = Justification { rule: "nodes: get", why: "", limit: "" };
        assert!(table_of(&[PODS, SECRETS, unused]).unwrap_err().contains("nodes: get"));
    }

    #[test]
    fn only_what_is_between_the_marks_changes() {
        let page = "a\n<!-- Rights of x, written by `cargo xtask rights` -->\nold\n<!-- End of the rights of x -->\nb\n";
        let new = replace_table(page, "x", "new\n").unwrap();
        assert_eq!(new, page.replace("old\n", "\nnew\n\n"));
        assert_eq!(replace_table(&new, "x", "new\n").unwrap(), new);
        assert!(replace_table(page, "y", "new").is_err());
    }
}
