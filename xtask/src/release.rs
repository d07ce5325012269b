//! Makes a release: the image for both architectures, the charts, `install.yaml`, the plugin, bills of
//! materials and checksums. Everything is built before anything is pushed, and an interrupted release can be
//! repeated.

mod charts;
mod freshness;
mod image;
mod plugin;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};

use crate::cache::Cache;
use crate::images::{self, Architecture};
use crate::{command, golang, packages};

pub(crate) use charts::NAMESPACE;
pub(crate) const PLUGIN: &str = "kubectl-matriarch";
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Publish the image as REGISTRY/matriarch and the charts below REGISTRY/charts. Log in with Docker first.
    /// Without this, only check that the chart's PostgreSQL images are the newest minor versions.
    #[arg(long)]
    registry: Option<String>,
    /// The directory for the files of the release.
    #[arg(long, default_value = "target/dist")]
    out: PathBuf,
    /// Speak HTTP to the registry, without TLS.
    #[arg(long, requires = "registry")]
    plain_http: bool,
    /// Publish even if a PostgreSQL image is outdated.
    #[arg(long, requires = "registry")]
    allow_outdated: bool,
    /// The git tag that is released, which must be `v` and the version.
    #[arg(long, requires = "registry")]
    tag: Option<String>,
    /// Also attach the files to a new GitHub release of the tag. Needs `gh`.
    #[arg(long, requires = "tag")]
    github: bool,
    /// The URL below which the files of the release will be. The krew manifest names the plugin's archives there.
    #[arg(long, value_name = "URL", requires = "registry")]
    download_url: Option<String>,
    /// A cargo target directory with release builds of the plugin for macOS, on both processors.
    #[arg(long, value_name = "DIRECTORY", requires = "registry")]
    macos_plugin: Option<PathBuf>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let Some(registry) = &arguments.registry else { return freshness::check() };
    let registry = Registry::parse(registry, arguments.plain_http)?;
    if let Some(tag) = &arguments.tag {
        ensure!(*tag == format!("v{VERSION}"), "the tag is {tag}, but Cargo.toml has the version {VERSION}");
    }
    ensure!(
        freshness::check()? != ExitCode::FAILURE || arguments.allow_outdated,
        "a PostgreSQL image is outdated; correct it, or pass --allow-outdated"
    );
    let cache = Cache::open()?;
    packages::provide("skopeo", "skopeo")?;
    let helm = golang::helm(&cache)?;
    let out = &arguments.out;
    fs_err::create_dir_all(out)?;

    let bill_of = |it: Architecture| out.join(format!("matriarch-{VERSION}-{}.cdx.json", it.name()));
    let (digest, new_image) = provide_image(&cache, &registry, bill_of)?;
    let mut files = Architecture::ALL.map(bill_of).to_vec();
    let charts = charts::package(&helm, &registry, out)?;
    files.extend([charts.crds.clone(), charts.operator.clone()]);
    files.push(charts::write_manifest(&helm, &charts.operator, &digest, out)?);
    let plugins = plugin::programs(arguments.macos_plugin.as_deref())?;
    files.extend(plugin::pack(&plugins, arguments.download_url.as_deref(), out)?);
    files.push(write_checksums(&files, out)?);

    // The charts name the image, so it must be there first.
    if let Some(image) = new_image {
        image.push(&registry)?;
    }
    charts::push(&helm, &charts, &registry)?;
    if let (true, Some(tag)) = (arguments.github, &arguments.tag) {
        let mut create =
            command::command("gh", ["release", "create", tag, "--verify-tag", "--notes-file=CHANGELOG.md"]);
        create.args(&files);
        command::run("create the release on GitHub", create)?;
    }
    println!("{}:{VERSION}@{digest}", registry.image());
    println!("{}/matriarch-operator:{VERSION}", registry.charts());
    for file in &files {
        println!("{}", file.display());
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the image's digest, and the image itself unless an earlier attempt has pushed it. Writes its bills of
/// materials. The registry is asked first, so that a missing login shows before the long build.
fn provide_image(
    cache: &Cache,
    registry: &Registry,
    bill_of: impl Fn(Architecture) -> PathBuf,
) -> Result<(String, Option<image::Image>)> {
    let commit = image::clean_commit();
    if let Some(published) = image::Published::find(registry)?
        && published.is_of(commit.as_deref())?
    {
        eprintln!("✓ the image of this commit is published already, and is kept");
        for architecture in Architecture::ALL {
            fs_err::write(bill_of(architecture), published.bill(registry, architecture)?)?;
        }
        return Ok((published.digest, None));
    }
    let mut archives = Vec::new();
    for architecture in Architecture::ALL {
        let (archive, bill) = images::product(cache, architecture)?;
        fs_err::copy(bill, bill_of(architecture))?;
        archives.push((architecture, archive));
    }
    let image = image::Image::assemble(cache, &archives, commit.as_deref())?;
    Ok((image.digest.clone(), Some(image)))
}

struct Registry {
    /// A host, and perhaps a port and a path.
    prefix: String,
    plain_http: bool,
}

impl Registry {
    fn parse(text: &str, plain_http: bool) -> Result<Self> {
        // GitHub spells owners with capitals, which the name of an image must not have.
        let prefix = text.trim_start_matches("oci://").trim_end_matches('/').to_lowercase();
        let is_plain = prefix.chars().all(|it| it.is_ascii_alphanumeric() || "._-:/".contains(it));
        ensure!(
            is_plain && prefix.starts_with(|it: char| it.is_ascii_alphanumeric()) && !prefix.contains("//"),
            "{text:?} is no registry; write a host and a path without a scheme, such as registry.example/team"
        );
        Ok(Self { prefix, plain_http })
    }

    fn image(&self) -> String {
        format!("{}/matriarch", self.prefix)
    }

    fn charts(&self) -> String {
        format!("oci://{}/charts", self.prefix)
    }
}

fn write_checksums(files: &[PathBuf], out: &Path) -> Result<PathBuf> {
    let mut text = String::new();
    for file in files {
        writeln!(text, "{}  {}", images::sha256(file)?, file.file_name().unwrap_or_default().display())?;
    }
    let path = out.join("SHA256SUMS");
    fs_err::write(&path, text)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_registry_is_taken_as_people_write_it_or_refused() {
        for text in ["registry.example:5000/Team", "oci://registry.example:5000/team/"] {
            assert_eq!(Registry::parse(text, false).unwrap().image(), "registry.example:5000/team/matriarch");
        }
        for text in ["", "/team", "https://registry.example", "a b", "a\nb: c"] {
            assert!(Registry::parse(text, false).is_err(), "{text:?}");
        }
    }

    #[test]
    fn the_charts_have_the_version_of_the_programs() {
        for chart in crate::deploy::CHARTS {
            let path = crate::checkout::root().join("charts").join(chart).join("Chart.yaml");
            let chart: serde_yaml::Value = serde_yaml::from_str(&fs::read_to_string(path).unwrap()).unwrap();
            assert!(chart["version"] == VERSION && chart["appVersion"] == VERSION, "{chart:?}");
        }
    }
}
