//! Installs the charts of this checkout with Helm, on the rig or on the user's own Kubernetes cluster.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::{checkout, command, images};

pub(crate) const CHARTS: [&str; 2] = ["matriarch-crds", "matriarch-operator"];
/// The operator's chart, which includes the chart of the CRDs.
const OPERATOR: &str = "matriarch-operator";
/// The name of the Helm release. The chart's README uses the same name.
pub(crate) const RELEASE: &str = "matriarch";
pub(crate) const NAMESPACE: &str = "matriarch";

#[derive(Clone, Debug)]
pub(crate) enum DeployTarget {
    /// The rig, with its own `kubectl` and `helm`.
    Rig,
    /// The cluster of this kubeconfig, with the user's `kubectl` and `helm`.
    Own(PathBuf),
}

impl DeployTarget {
    pub(crate) fn kubectl<const N: usize>(&self, arguments: [&str; N]) -> Result<Command> {
        self.program("kubectl", arguments)
    }

    pub(crate) fn helm<const N: usize>(&self, arguments: [&str; N]) -> Result<Command> {
        self.program("helm", arguments)
    }

    fn program<const N: usize>(&self, program: &str, arguments: [&str; N]) -> Result<Command> {
        let mut command = match self {
            Self::Rig => checkout::xtask(["rig", program])?,
            Self::Own(kubeconfig) => {
                let mut command = Command::new(program);
                command.env("KUBECONFIG", kubeconfig);
                command
            }
        };
        command.args(arguments);
        Ok(command)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ImageNames {
    /// Image of the operator and the agent, with its tag or its digest.
    pub(crate) image: String,
    /// Images of PostgreSQL by major version.
    pub(crate) postgres: Vec<(String, String)>,
}

impl Default for ImageNames {
    fn default() -> Self {
        Self { image: "rig.test/matriarch:dev".to_owned(), postgres: images::references() }
    }
}

/// Installs the operator on the rig.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Build this git revision, and install its image and charts instead.
    #[arg(long)]
    revision: Option<String>,
    /// The Cargo profile for that revision.
    #[arg(long, default_value = "dev", requires = "revision")]
    profile: String,
}

pub(crate) fn command(arguments: &Arguments) -> Result<ExitCode> {
    if let Some(revision) = &arguments.revision {
        let names = ImageNames { image: images::earlier::REFERENCE.to_owned(), ..ImageNames::default() };
        install(&DeployTarget::Rig, &names, &images::earlier::load(revision, &arguments.profile)?)?;
    } else {
        run(&DeployTarget::Rig, &ImageNames::default())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Installs or upgrades the operator and its CRDs, and waits until the operator is ready.
///
/// Fails if the CRDs belong to another installation. Removing or adopting those CRDs could delete that
/// installation's PostgresClusters.
pub(crate) fn run(target: &DeployTarget, options: &ImageNames) -> Result<()> {
    install(target, options, &checkout::root())
}

fn install(target: &DeployTarget, options: &ImageNames, tree: &Path) -> Result<()> {
    refuse_foreign_definitions(target)?;
    let values = tempfile::NamedTempFile::new().context("making a file for the chart's values")?;
    fs_err::write(values.path(), values_of(options).to_string())?;
    let mut helm = target.helm(["upgrade", "--install", RELEASE])?;
    helm.arg(tree.join("charts").join(OPERATOR));
    helm.args(["--namespace", NAMESPACE, "--create-namespace", "--wait", "--timeout", "180s", "--values"]);
    helm.arg(values.path());
    command::run("helm upgrade --install matriarch", helm)?;
    // Every build has the same image tag, so the Deployment would not restart its pods by itself.
    let operator = ["--selector", "app.kubernetes.io/name=matriarch-operator", "--namespace", NAMESPACE];
    let mut restart = target.kubectl(["rollout", "restart", "deployment"])?;
    command::output(restart.args(operator)).context("restarting the operator")?;
    let mut status = target.kubectl(["rollout", "status", "deployment"])?;
    status.args(operator).args(["--timeout", "120s"]);
    command::run("wait for the operator", status)
}

/// Fails if the CRDs exist but do not belong to our Helm release.
fn refuse_foreign_definitions(target: &DeployTarget) -> Result<()> {
    const NAME: &str = "postgresclusters.matriarch.dev";
    let mut get =
        target.kubectl(["get", "customresourcedefinition", NAME, "--ignore-not-found", "--output=json"])?;
    let text = command::output(&mut get).context("asking for the definitions")?;
    if text.trim().is_empty() {
        return Ok(());
    }
    let definition: Value = serde_json::from_str(&text).context("reading the definitions")?;
    if definition["metadata"]["annotations"]["meta.helm.sh/release-name"] == RELEASE {
        return Ok(());
    }
    let clusters = command::output(&mut target.kubectl(["get", "postgresclusters", "--all-namespaces"])?)?;
    bail!(
        "{NAME} belongs to another installation and is left alone, because deleting it would delete every cluster.\n\
         Clusters that use it:\n{clusters}"
    )
}

fn values_of(options: &ImageNames) -> Value {
    let (named, digest) = options.image.split_once('@').unwrap_or((&options.image, ""));
    // In `host:5000/name`, the colon starts the registry's port, not a tag.
    let tagged = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (repository, tag) = tagged.unwrap_or((named, "latest"));
    let postgres: serde_json::Map<String, Value> =
        options.postgres.iter().map(|(major, image)| (major.clone(), Value::String(image.clone()))).collect();
    json!({
        "image": {"repository": repository, "tag": tag, "digest": digest, "pullPolicy": "IfNotPresent"},
        "postgresImages": postgres,
        "defaultMajor": 17,
    })
}

/// Lists the variants in which to render a chart, each as a name and Helm arguments. The first variant uses
/// the default values. Each file in the chart's `ci` directory adds another variant.
pub(crate) fn variants(chart: &str) -> Result<Vec<(String, Vec<std::ffi::OsString>)>> {
    let mut variants = vec![("as it is".to_owned(), Vec::new())];
    let directory = checkout::root().join("charts").join(chart).join("ci");
    if directory.exists() {
        for entry in fs_err::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            variants.push((name, vec!["--values".into(), entry.path().into()]));
        }
    }
    Ok(variants)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_charts_image_is_the_one_that_was_named() {
        for (image, repository, tag, digest) in [
            ("x/matriarch:1", "x/matriarch", "1", ""),
            ("x:5000/matriarch", "x:5000/matriarch", "latest", ""),
            ("x:5000/matriarch@sha256:5e", "x:5000/matriarch", "latest", "sha256:5e"),
            ("x/matriarch:1@sha256:5e", "x/matriarch", "1", "sha256:5e"),
        ] {
            let values = values_of(&ImageNames { image: image.to_owned(), postgres: Vec::new() });
            let expected = json!({"repository": repository, "tag": tag, "digest": digest});
            for part in ["repository", "tag", "digest"] {
                assert_eq!(values["image"][part], expected[part], "{part} of {image}");
            }
        }
    }
}
