//! Writes the bill of materials of a product image as CycloneDX JSON.
//!
//! The list of crates comes from `cargo tree`, which selects the same crates and features as the build.
//! Procedural macros, build dependencies and test dependencies are not shipped, so they are left out. The
//! checksums come from Cargo.lock. The document has no date, so the same programs always give the same text.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Architecture;
use super::pgbackrest::Package;
use crate::{checkout, command};

/// Image scanners recognize a bill of materials by this file name suffix.
pub(super) const SUFFIX: &str = ".cdx.json";
const CYCLONEDX_VERSION: &str = "1.6";

pub(super) struct ShippedProgram<'a> {
    /// The name of both the program and its package.
    pub(super) name: &'a str,
    /// In hexadecimal.
    pub(super) sha256: String,
}

/// A crate's name and version.
type Crate = (String, String);

#[derive(Default)]
struct DependencyTree {
    licenses: BTreeMap<Crate, String>,
    dependencies: BTreeMap<Crate, BTreeSet<Crate>>,
}

/// Returns the bill of materials of an image that contains `programs` and Debian's `packages`. `all` names
/// every package that cargo built in the same run, because together they determine the features of dependencies.
pub(super) fn document(
    image: &str,
    architecture: Architecture,
    programs: &[ShippedProgram<'_>],
    all: &[&str],
    packages: &[Package],
) -> Result<String> {
    let mut cargo = checkout::cargo([
        "tree",
        "--locked",
        "--target",
        architecture.rust_target(),
        "--edges=normal,no-proc-macro",
    ]);
    cargo
        .args(["--prefix=depth", "--format=|{p}|{l}"])
        .args(all.iter().flat_map(|name| ["--package", *name]));
    let tree = DependencyTree::read(&command::output(&mut cargo)?)?;
    let lock = fs_err::read_to_string(checkout::root().join("Cargo.lock"))?;
    let checksums = checksums(&lock);
    let rustc = command::output(&mut command::command("rustc", ["--version"]))?;
    let rust = rustc.split_whitespace().nth(1).context("rustc names no version")?;

    let used = tree.crates_of(programs);
    let mut components = vec![json!({
        "type": "library", "bom-ref": "rust", "name": "rust", "version": rust,
        "description": "The standard library, with the C library that comes with it",
        "cpe": format!("cpe:2.3:a:rust-lang:rust:{rust}:*:*:*:*:*:*:*"),
    })];
    for package in &used {
        let (name, version) = package;
        let program = programs.iter().find(|program| program.name == name);
        let mut component = json!({
            "type": if program.is_some() { "application" } else { "library" },
            "bom-ref": reference(package, &checksums), "name": name, "version": version,
        });
        if let Some(license) = tree.licenses.get(package).filter(|license| !license.is_empty()) {
            // `/` is an older notation for `OR`, and is not valid in an SPDX expression.
            component["licenses"] = json!([{"expression": license.replace('/', " OR ")}]);
        }
        if let Some(sha256) = program.map(|program| &program.sha256).or_else(|| checksums.get(package)) {
            component["hashes"] = json!([{"alg": "SHA-256", "content": sha256}]);
        }
        if checksums.contains_key(package) {
            component["purl"] = reference(package, &checksums).into();
        }
        components.push(component);
    }
    let top = used.iter().filter(|(name, _)| programs.iter().any(|program| program.name == name));
    let mut top: Vec<String> = top.map(|package| reference(package, &checksums)).collect();
    top.push("rust".to_owned());
    let of_crates = used.iter().map(|package| {
        let below = tree.dependencies.get(package).into_iter().flatten();
        let below: Vec<String> = below.map(|package| reference(package, &checksums)).collect();
        json!({"ref": reference(package, &checksums), "dependsOn": below})
    });
    let mut dependencies: Vec<Value> = of_crates.collect();
    for package in packages {
        let encode = |text: &str| text.replace('+', "%2B").replace(':', "%3A").replace('~', "%7E");
        let purl = format!(
            "pkg:deb/debian/{}@{}?arch={}",
            encode(&package.name),
            encode(&package.version),
            architecture.name()
        );
        components.push(json!({
            "type": "library", "bom-ref": purl, "name": package.name, "version": package.version, "purl": purl,
            "hashes": [{"alg": "SHA-256", "content": package.sha256}],
        }));
        dependencies.push(json!({"ref": purl, "dependsOn": []}));
        top.push(purl);
    }
    dependencies.insert(0, json!({"ref": "image", "dependsOn": top}));
    let document = json!({
        "bomFormat": "CycloneDX", "specVersion": CYCLONEDX_VERSION, "version": 1,
        "metadata": {"component": {"type": "container", "bom-ref": "image", "name": image,
                                   "version": env!("CARGO_PKG_VERSION")}},
        "components": components,
        "dependencies": dependencies,
    });
    Ok(document.to_string())
}

/// Returns a crate's `bom-ref`. That is `name@version` for a workspace crate, and otherwise the package URL.
fn reference(package: &Crate, checksums: &BTreeMap<Crate, String>) -> String {
    let (name, version) = package;
    if checksums.contains_key(package) {
        format!("pkg:cargo/{name}@{}", version.replace('+', "%2B"))
    } else {
        format!("{name}@{version}")
    }
}

impl DependencyTree {
    /// Parses lines such as `2|serde v1.0.229 (…)|MIT OR Apache-2.0 (*)`. The first number is the depth.
    fn read(text: &str) -> Result<Self> {
        let mut tree = Self::default();
        let mut path: Vec<Crate> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let read = || {
                let (depth, rest) = line.split_once('|')?;
                let (package, license) = rest.split_once('|')?;
                let mut words = package.split_whitespace();
                let package = (words.next()?.to_owned(), words.next()?.strip_prefix('v')?.to_owned());
                Some((depth.parse::<usize>().ok()?, package, license.trim_end_matches(" (*)").trim()))
            };
            let (depth, package, license) =
                read().with_context(|| format!("cannot parse this line of cargo tree: {line}"))?;
            path.truncate(depth);
            if let Some(parent) = path.last() {
                tree.dependencies.entry(parent.clone()).or_default().insert(package.clone());
            }
            tree.licenses.insert(package.clone(), license.to_owned());
            path.push(package);
        }
        Ok(tree)
    }

    /// Returns the programs' own crates and their transitive dependencies.
    fn crates_of(&self, programs: &[ShippedProgram<'_>]) -> BTreeSet<Crate> {
        let ours = |(name, _): &&Crate| programs.iter().any(|program| program.name == name);
        let mut pending: Vec<&Crate> = self.licenses.keys().filter(ours).collect();
        let mut found = BTreeSet::new();
        while let Some(package) = pending.pop() {
            if found.insert(package.clone()) {
                pending.extend(self.dependencies.get(package).into_iter().flatten());
            }
        }
        found
    }
}

/// The checksums in Cargo.lock. Crates of this workspace have none.
fn checksums(lock: &str) -> BTreeMap<Crate, String> {
    let package = |text: &str| {
        let field = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = \""))?;
            line.strip_suffix('"').map(str::to_owned)
        };
        Some(((field("name")?, field("version")?), field("checksum")?))
    };
    lock.split("[[package]]").filter_map(package).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(programs: &[&str], all: &[&str], packages: &[Package]) -> Value {
        let programs: Vec<ShippedProgram<'_>> =
            programs.iter().map(|name| ShippedProgram { name, sha256: "5".repeat(64) }).collect();
        serde_json::from_str(&document("test", Architecture::HOST, &programs, all, packages).unwrap())
            .unwrap()
    }

    fn names(document: &Value) -> BTreeSet<&str> {
        let components = document["components"].as_array().unwrap();
        components.iter().map(|component| component["name"].as_str().unwrap()).collect()
    }

    /// Checks the CycloneDX rules without a validator crate. Such a crate would enable more features in
    /// shared dependencies, and cargo would then build the entire workspace a second time.
    #[test]
    fn a_document_is_valid() {
        let programs = ["matriarch-agent", "matriarch-operator"];
        let packages =
            [("libssl3t64", "3.6.5-1"), ("zlib1g", "1:1.3.dfsg+really1.3.2-4")].map(|(name, version)| {
                Package { name: name.to_owned(), version: version.to_owned(), sha256: "7".repeat(64) }
            });
        let document = of(&programs, &programs, &packages);
        assert!(names(&document).contains("zlib1g"));
        assert_eq!((&document["bomFormat"], &document["specVersion"]), (&json!("CycloneDX"), &json!("1.6")));
        assert!(document["version"].as_u64() >= Some(1));
        let components = document["components"].as_array().unwrap();
        let image = &document["metadata"]["component"];
        let all: Vec<&Value> = components.iter().chain([image]).collect();
        let refs: BTreeSet<&str> = all.iter().map(|it| it["bom-ref"].as_str().unwrap()).collect();
        assert_eq!(refs.len(), all.len(), "a reference means one component");
        for component in all {
            let kind = component["type"].as_str().unwrap();
            assert!(["application", "container", "library"].contains(&kind), "{component}");
            assert!(component["name"].is_string() && component["version"].is_string(), "{component}");
            for hash in component["hashes"].as_array().into_iter().flatten() {
                let digits = hash["content"].as_str().unwrap();
                assert!(digits.len() == 64 && digits.chars().all(|it| it.is_ascii_hexdigit()), "{component}");
            }
            for license in component["licenses"].as_array().into_iter().flatten() {
                let words = license["expression"].as_str().unwrap();
                assert!(words.chars().all(|it| it.is_alphanumeric() || "-.() ".contains(it)), "{component}");
            }
        }
        let mut described = BTreeSet::new();
        for dependency in document["dependencies"].as_array().unwrap() {
            assert!(described.insert(dependency["ref"].as_str().unwrap()), "{dependency} comes twice");
            let on = dependency["dependsOn"].as_array().unwrap();
            assert!(on.iter().all(|it| refs.contains(it.as_str().unwrap())), "{dependency}");
        }
        assert!(described.is_subset(&refs));
    }

    #[test]
    fn crates_have_the_versions_of_the_lock_file_and_those_of_tests_are_missing() {
        let document = of(&["matriarch-agent"], &["matriarch-agent"], &[]);
        let lock = std::fs::read_to_string(checkout::root().join("Cargo.lock")).unwrap();
        for name in ["tokio", "rustls", "kube"] {
            let components = document["components"].as_array().unwrap();
            let component = components.iter().find(|component| component["name"] == name).unwrap();
            let version = component["version"].as_str().unwrap();
            assert!(
                lock.contains(&format!("name = \"{name}\"\nversion = \"{version}\"\n")),
                "{name} {version}"
            );
            assert_eq!(component["purl"], format!("pkg:cargo/{name}@{version}"));
            assert!(lock.contains(component["hashes"][0]["content"].as_str().unwrap()));
        }
        let names = names(&document);
        for (name, why) in [
            ("matriarch-loopback", "tests alone use it"),
            ("tempfile", "tests alone use it"),
            ("syn", "it only runs in the compiler"),
            ("matriarch-operator", "it is another program"),
        ] {
            assert!(lock.contains(&format!("name = \"{name}\"\n")), "{name} is in no lock file");
            assert!(!names.contains(name), "{name}: {why}");
        }
    }

    #[test]
    fn a_program_built_beside_others_brings_its_own_crates_alone() {
        let document = of(&["matriarch-elector"], &["matriarch-agent", "matriarch-elector"], &[]);
        let names = names(&document);
        assert!(names.contains("matriarch-elector") && names.contains("matriarch-ha"));
        assert!(!names.contains("matriarch-agent") && !names.contains("matriarch-postgres"));
    }
}
