//! Finds tests that cargo would never run. Targets without tests set `test` or `doctest` to false to save their build.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::{checkout, command};

#[derive(Deserialize)]
struct CargoWorkspace {
    packages: Vec<CargoPackage>,
}

#[derive(Deserialize)]
struct CargoPackage {
    targets: Vec<CargoTarget>,
}

#[derive(Deserialize)]
struct CargoTarget {
    kind: Vec<String>,
    src_path: PathBuf,
    test: bool,
    doctest: bool,
}

pub(super) fn find(tree: &Path) -> Result<Vec<String>> {
    let mut metadata = checkout::cargo(["metadata", "--format-version=1", "--no-deps"]);
    let workspace: CargoWorkspace = serde_json::from_str(&command::output(metadata.current_dir(tree))?)
        .context("reading what cargo metadata says")?;
    let mut offenders = Vec::new();
    for target in workspace.packages.into_iter().flat_map(|package| package.targets) {
        let is_library = target.kind == ["lib"];
        let files = match target.src_path.parent().filter(|_| is_library) {
            Some(directory) => super::files(directory)?,
            None => vec![target.src_path],
        };
        for file in files.iter().filter(|file| file.extension().is_some_and(|it| it == "rs")) {
            let text = std::fs::read_to_string(file)?;
            let unrun = [
                ("test", !target.test && text.contains("#[cfg(test)]")),
                (
                    "doctest",
                    is_library && !target.doctest && (text.contains("/// ```") || text.contains("//! ```")),
                ),
            ];
            for (key, _) in unrun.into_iter().filter(|(_, is_unrun)| *is_unrun) {
                offenders
                    .push(format!("{}: set `{key} = true` for its target in Cargo.toml", file.display()));
            }
        }
    }
    Ok(offenders)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn tests_in_a_target_without_tests_are_found() {
        let tree = tempfile::tempdir().unwrap();
        fs::create_dir(tree.path().join("src")).unwrap();
        fs::write(tree.path().join("src/lib.rs"), "/// ```\n#[cfg(test)]").unwrap();
        for (options, expected) in [("", 0), ("test = false\ndoctest = false", 2)] {
            fs::write(tree.path().join("Cargo.toml"), format!("[package]\nname = 'a'\n[lib]\n{options}"))
                .unwrap();
            assert_eq!(find(tree.path()).unwrap().len(), expected);
        }
    }
}
