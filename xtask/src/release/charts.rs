//! Packages and pushes the charts, and renders them as one manifest for people without Helm.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Registry, VERSION};
use crate::deploy::{CHARTS, RELEASE};
use crate::{checkout, command};

pub(crate) const NAMESPACE: &str = "matriarch-system";
const REPOSITORY_LINE: &str = "\n  repository: matriarch\n";

pub(super) struct Charts {
    pub(super) crds: PathBuf,
    pub(super) operator: PathBuf,
}

/// The packaged chart of the operator has the published image as its default.
pub(super) fn package(helm: &Path, registry: &Registry, out: &Path) -> Result<Charts> {
    let scratch = tempfile::tempdir().context("making a directory for the charts")?;
    let mut copy = command::command("cp", ["--recursive"]);
    command::output(copy.arg(checkout::root().join("charts/.")).arg(scratch.path()))?;
    let values = scratch.path().join("matriarch-operator/values.yaml");
    let text = fs_err::read_to_string(&values)?;
    ensure!(text.contains(REPOSITORY_LINE), "the chart's values lack the line {REPOSITORY_LINE:?}");
    let published = format!("\n  repository: {}\n", registry.image());
    fs_err::write(values, text.replace(REPOSITORY_LINE, &published))?;
    for chart in CHARTS {
        command::output(
            Command::new(helm).arg("package").arg(scratch.path().join(chart)).arg("--destination").arg(out),
        )?;
    }
    let [crds, operator] = CHARTS.map(|chart| out.join(format!("{chart}-{VERSION}.tgz")));
    Ok(Charts { crds, operator })
}

pub(super) fn write_manifest(helm: &Path, chart: &Path, digest: &str, out: &Path) -> Result<PathBuf> {
    let mut template = command::command(helm, ["template", RELEASE, "--namespace", NAMESPACE]);
    let objects = command::output(template.arg(chart).arg(format!("--set=image.digest={digest}")))?;
    let text = format!(
        "# Matriarch {VERSION}. Install or upgrade it with: kubectl apply --server-side -f install.yaml\n\
         # Do not delete with this file: that removes the definitions, and with them every PostgresCluster.\n\
         apiVersion: v1\nkind: Namespace\nmetadata:\n  name: {NAMESPACE}\n{objects}"
    );
    let path = out.join("install.yaml");
    fs_err::write(&path, text)?;
    Ok(path)
}

pub(super) fn push(helm: &Path, charts: &Charts, registry: &Registry) -> Result<()> {
    for chart in [&charts.crds, &charts.operator] {
        let mut push = command::command(helm, ["push"]);
        push.arg(chart).arg(registry.charts()).args(registry.plain_http.then_some("--plain-http"));
        command::run(&format!("push {}", chart.display()), push)?;
    }
    Ok(())
}
