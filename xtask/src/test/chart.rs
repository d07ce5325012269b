//! Lints the charts and renders them with each values file in `ci/`. Checks that bad values are refused.

mod rendered;

use std::ffi::OsString;
use std::fs;
use std::process::Command;

use anyhow::{Result, bail, ensure};

use super::case::{TestCase, Tier};
use crate::cache::Cache;
use crate::{checkout, command, deploy, golang, prometheus, tidy};

pub(super) fn tests() -> Result<Vec<TestCase>> {
    let alerts = TestCase::process("alerts", |_| {
        let mut promtool = command::command(prometheus::programs()?.join("promtool"), ["test", "rules"]);
        promtool.arg(checkout::root().join("tests/alerts/tests.yaml"));
        Ok(promtool)
    });
    let rights = TestCase::process("documented-rights", |_| checkout::xtask(["rights", "--check"]));
    // promtool needs Debian's package manager.
    let mut tests = vec![alerts.in_tier(Tier::Ci), rights, TestCase::function("from-git", render_from_git)];
    for chart in deploy::CHARTS {
        tests.push(TestCase::process(&format!("{chart}::lint"), |_| helm(&["lint", "--strict"], chart)));
        for (variant, values) in deploy::variants(chart)? {
            tests.push(TestCase::function(&format!("{chart}::{variant}"), move || {
                render(chart, &variant, &values)
            }));
        }
    }
    tests.extend(rendered::REFUSED.map(|(value, why)| {
        TestCase::function(&format!("refused::{value}"), move || {
            match command::output(&mut helm(&["template", "test", "--set", value], "matriarch-operator")?) {
                Err(error) if format!("{error:#}").contains("schema") => Ok(()),
                Err(error) => Err(error.context("refused, but not by the schema")),
                Ok(_) => bail!("accepted, {why}"),
            }
        })
    }));
    Ok(tests)
}

fn helm(arguments: &[&str], chart: &str) -> Result<Command> {
    let mut helm = command::command(golang::helm(&Cache::open()?)?, arguments);
    helm.arg(checkout::root().join("charts").join(chart));
    Ok(helm)
}

fn render(chart: &str, variant: &str, values: &[OsString]) -> Result<()> {
    let text = command::output(helm(&["template", "test", "--namespace", "test"], chart)?.args(values))?;
    ensure!(text.contains("kind:"), "renders nothing");
    let wrong = match variant {
        "as it is" if chart == "matriarch-operator" => rendered::missing_parts(&text),
        "namespaced-values.yaml" => rendered::cluster_wide_rights(&text),
        "openshift-values.yaml" => rendered::unfit_for_openshift(&text),
        "custom-values.yaml" if chart == "matriarch-operator" => rendered::missing_monitoring(&text),
        "digest-values.yaml" => rendered::images_without_digest(&text),
        _ => Vec::new(),
    };
    ensure!(wrong.is_empty(), wrong.join(", "));
    Ok(())
}

/// Flux leaves symbolic links out of a Git source, and Git for Windows also writes CRLF.
fn render_from_git() -> Result<()> {
    let (root, copy) = (checkout::root(), tempfile::tempdir()?);
    for file in tidy::files(&root.join("charts"))? {
        let target = copy.path().join(file.strip_prefix(&root)?);
        fs::create_dir_all(target.parent().unwrap_or(copy.path()))?;
        fs::copy(file, target)?;
    }
    let (helm, charts) = (golang::helm(&Cache::open()?)?, copy.path().join("charts"));
    let template =
        |chart: &str| command::output(command::command(&helm, ["template"]).arg(charts.join(chart)));
    for chart in deploy::CHARTS {
        let count = template(chart)?.matches("\nkind: CustomResourceDefinition\n").count();
        ensure!(
            count == tidy::files(&root.join("crds"))?.len(),
            "{chart} has {count} definitions without its links"
        );
    }
    fs::remove_dir_all(charts.join("matriarch-crds/files"))?;
    let is_refused =
        template("matriarch-crds").is_err_and(|error| format!("{error:#}").contains("no definitions"));
    ensure!(is_refused, "the chart does not say that its definitions are missing");

    let eol = checkout::git(&root, &["check-attr", "eol", "charts/matriarch-crds/files/postgresroles.yaml"])?;
    ensure!(eol.contains("eol: lf"), "Git may check out the chart with CRLF");
    Ok(())
}
