//! Generates the CRDs from `crates/api`. Writes them to `crds/` and to the charts that install them.
//! Also generates the reference in the manual.

mod constants;
mod fields;
mod markdown;
mod metrics;
mod refused_parameters;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use crate::{checkout, command, tidy, workspace};

/// The directories for the generated CRDs. Each file is named after its resource's plural name.
const DIRECTORIES: [&str; 3] =
    ["crds", "charts/matriarch-crds/files", "charts/matriarch-operator/charts/matriarch-crds/files"];

const CHART: &str = "charts/matriarch-crds";
/// This is a copy of [`CHART`] and no link, because Flux and Git for Windows leave links out.
const SUBCHART: &str = "charts/matriarch-operator/charts/matriarch-crds";

const REFERENCE: &str = "docs/reference";

/// Generates the custom resource definitions and the reference.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Change nothing, and fail if a checked-in file differs from the generated one.
    #[arg(long)]
    check: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut generator = workspace::program("crd", "dev")?;
    let text = command::output(&mut generator).context("generating the definitions")?;
    let mut files = Vec::new();
    for definition in text.split("---\n").filter(|text| !text.is_empty()) {
        let name = definition.lines().find_map(|line| line.strip_prefix("  name: "));
        let name = name.and_then(|name| name.split('.').next()).context("a definition has no name")?;
        let copies =
            DIRECTORIES.map(|directory| checkout::root().join(directory).join(format!("{name}.yaml")));
        files.extend(copies.map(|path| (path, format!("---\n{definition}"))));
        files.push((reference_page(name), fields::page(&serde_yaml::from_str(definition)?)?));
    }
    ensure!(!files.is_empty(), "the generator printed no definition");
    files.extend(subchart_files()?);
    files.push((
        reference_page("conditions"),
        constants::conditions_page(&api_source("health/kinds.rs")?, &api_source("health/reasons.rs")?)?,
    ));
    files.push((
        reference_page("labels"),
        constants::labels_page(&(api_source("names/labels.rs")? + &api_source("names.rs")?))?,
    ));
    files.push((reference_page("metrics"), metrics::page()?));
    files.push((reference_page("parameters"), refused_parameters::page()));
    let of_chart = checkout::root().join("charts/matriarch-operator/files");
    files.extend(refused_parameters::chart_files().map(|(name, text)| (of_chart.join(name), text)));
    let mut stale = Vec::new();
    for (path, text) in files {
        if std::fs::read_to_string(&path).unwrap_or_default() == text {
            continue;
        }
        if arguments.check {
            stale.push(path.display().to_string());
            continue;
        }
        crate::files::write(&path, text)?;
        println!("{}", path.display());
    }
    ensure!(stale.is_empty(), "out of date, run `cargo xtask crd`: {}", stale.join(", "));
    Ok(ExitCode::SUCCESS)
}

/// Returns the files of [`CHART`] that are written by hand, with their paths in [`SUBCHART`].
fn subchart_files() -> Result<Vec<(PathBuf, String)>> {
    let (chart, mut copies) = (checkout::root().join(CHART), Vec::new());
    for path in tidy::files(&chart)? {
        let within = path.strip_prefix(&chart)?;
        if !within.starts_with("files") {
            copies.push((checkout::root().join(SUBCHART).join(within), fs_err::read_to_string(&path)?));
        }
    }
    Ok(copies)
}

fn reference_page(name: &str) -> PathBuf {
    checkout::root().join(REFERENCE).join(format!("{name}.md"))
}

fn api_source(file: &str) -> Result<String> {
    Ok(fs_err::read_to_string(checkout::root().join("crates/api/src").join(file))?)
}
