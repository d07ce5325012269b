//! Builds the images of the product and of the test client. Our programs are statically linked. The images
//! have no shell, and do not run as root.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use super::archive::{self, Config};
use super::{Architecture, pgbackrest, sbom};
use crate::cache::{Cache, Key};
use crate::{checkout, command};

pub(super) const UID: u32 = 65532;

/// A copy of `ha::rules::MARK`, because `ha` would be compiled once more for xtask alone.
const MARK_OF_SWITCHES: &str = "matriarch: the rules of the protocol can be switched off in this program";

pub(crate) struct Product {
    pub(crate) reference: &'static str,
    file: &'static str,
    /// Each program is built from the package of the same name.
    programs: &'static [&'static str],
    entrypoint: &'static str,
    has_pgbackrest: bool,
}

pub(crate) const PRODUCTS: [Product; 2] = [
    Product {
        reference: "rig.test/matriarch:dev",
        file: "matriarch",
        programs: &["matriarch-agent", "matriarch-operator", "matriarch-elector", "matriarch-proxy"],
        entrypoint: "/usr/local/bin/matriarch-operator",
        has_pgbackrest: true,
    },
    Product {
        reference: "rig.test/matriarch-client:dev",
        file: "matriarch-client",
        programs: &["matriarch-client"],
        entrypoint: "/usr/local/bin/matriarch-client",
        has_pgbackrest: false,
    },
];

/// Builds the programs and packs the images. Unchanged images come from the cache.
pub(crate) fn ensure(
    cache: &Cache,
    profile: &str,
    architecture: Architecture,
    products: &[&Product],
) -> Result<Vec<PathBuf>> {
    // A failed download must not waste the long compilation, of which a container's build keeps nothing.
    if products.iter().any(|product| product.has_pgbackrest) {
        pgbackrest::ensure(cache, architecture)?;
    }
    let directory = programs_for(architecture, profile, &[])?;
    products.iter().map(|product| product.pack(cache, architecture, &directory)).collect()
}

/// Builds the programs of all [`PRODUCTS`] and the programs in `more`. Returns the output directory.
pub(crate) fn programs(profile: &str, more: &[&str]) -> Result<PathBuf> {
    programs_for(Architecture::HOST, profile, more)
}

/// Builds only the proxy, as for a release. Returns the program.
pub(crate) fn released_proxy() -> Result<PathBuf> {
    Ok(build_static(Architecture::HOST, "release", &["matriarch-proxy"])?.join("matriarch-proxy"))
}

fn programs_for(architecture: Architecture, profile: &str, more: &[&str]) -> Result<PathBuf> {
    // Always build all programs. Cargo derives the features of shared dependencies from the selected
    // packages, so it would recompile those dependencies whenever the selection changed.
    let programs = all_programs();
    let directory = build_static(architecture, profile, &programs)?;
    for program in programs {
        let path = directory.join(program);
        let bytes = fs_err::read(&path)?;
        ensure!(
            !has_switches(&bytes),
            "{} can switch rules off: a package built with it enables the feature switchable-rules of ha or session",
            path.display()
        );
    }
    // Build `more` separately, so that the products do not get its test and benchmark features.
    if more.is_empty() { Ok(directory) } else { build_static(architecture, profile, more) }
}

fn all_programs() -> Vec<&'static str> {
    PRODUCTS.iter().flat_map(|product| product.programs).copied().collect()
}

impl Product {
    pub(super) fn config(&self) -> Config {
        Config {
            environment: vec!["PATH=/usr/local/bin".to_owned()],
            entrypoint: vec![self.entrypoint.to_owned()],
            user: format!("{UID}:{UID}"),
            directory: "/".to_owned(),
            ..Config::default()
        }
    }

    fn pack(&self, cache: &Cache, architecture: Architecture, directory: &Path) -> Result<PathBuf> {
        let config = self.config();
        let mut programs = Vec::new();
        for name in self.programs {
            programs.push(sbom::ShippedProgram { name, sha256: archive::sha256(&directory.join(name))? });
        }
        let pgbackrest = self.has_pgbackrest.then(|| pgbackrest::ensure(cache, architecture)).transpose()?;
        let packages = pgbackrest.as_ref().map_or_default(pgbackrest::PgbackrestBundle::packages);
        let bill = sbom::document(self.file, architecture, &programs, &all_programs(), packages)?;
        // The bill of materials contains the hashes of the programs and packages. So any change to a program
        // or package changes the cache key.
        let key = Key::new("product 3").with(self.reference).with(config.fingerprint()).with(&bill);
        cache.ensure("images", self.file, &key, sbom::SUFFIX, |path| Ok(fs_err::write(path, &bill)?))?;
        cache.ensure("images", self.file, &key, ".tar", |path| {
            archive::write_with_layer(cache, self.reference, architecture, &config, path, |tar| {
                for directory in
                    ["etc/", "usr/", "usr/local/", "usr/local/bin/", "usr/share/", "usr/share/sbom/"]
                {
                    tar.directory(directory, 0o755)?;
                }
                tar.directory("tmp/", 0o1777)?;
                tar.file(
                    "etc/passwd",
                    0o644,
                    format!("nobody:x:{UID}:{UID}:nobody:/:/nowhere\n").as_bytes(),
                )?;
                tar.file("etc/group", 0o644, format!("nobody:x:{UID}:\n").as_bytes())?;
                for program in self.programs {
                    tar.program(&format!("usr/local/bin/{program}"), &directory.join(program))?;
                }
                if let Some(pgbackrest) = &pgbackrest {
                    pgbackrest.add_to(tar)?;
                }
                tar.file(&format!("usr/share/sbom/{}{}", self.file, sbom::SUFFIX), 0o644, bill.as_bytes())
            })
        })
    }
}

/// Compiles programs for [`Architecture::rust_target`] and returns the directory they are in.
pub(crate) fn build_static(architecture: Architecture, profile: &str, programs: &[&str]) -> Result<PathBuf> {
    let mut build = checkout::cargo(["build", "--locked", "--profile", profile]);
    architecture.make_static(&mut build)?;
    for program in programs {
        build.args(["--package", program, "--bin", program]);
    }
    command::run(&format!("build {} ({profile}, {})", programs.join(", "), architecture.name()), build)?;

    let directory = if profile == "dev" { "debug" } else { profile };
    let directory = checkout::target_directory()?.join(architecture.rust_target()).join(directory);
    for program in programs {
        let path = directory.join(program);
        let bytes = fs_err::read(&path)?;
        ensure!(!is_dynamic(&bytes), "{} needs a loader, and some images have none", path.display());
    }
    Ok(directory)
}

/// Whether `program` was built with the feature `switchable-rules` of `ha` or `session`, which lets tests
/// disable rules. Both leave the same mark.
/// Any package in the same cargo build can enable that feature, so only the binary shows it reliably.
fn has_switches(program: &[u8]) -> bool {
    memchr::memmem::find(program, MARK_OF_SWITCHES.as_bytes()).is_some()
}

/// Whether an ELF file has a `PT_INTERP` program header (type 3). A truncated file counts as dynamic.
/// The offsets 0x20, 0x36 and 0x38 hold the position, entry size and entry count of the program header table.
fn is_dynamic(elf: &[u8]) -> bool {
    let number = |offset: usize, bytes: usize| -> Option<usize> {
        let field = elf.get(offset..offset.checked_add(bytes)?)?;
        field
            .iter()
            .rev()
            .try_fold(0_usize, |sum, byte| sum.checked_mul(256)?.checked_add(usize::from(*byte)))
    };
    let (Some(table), Some(size), Some(count)) = (number(0x20, 8), number(0x36, 2), number(0x38, 2)) else {
        return true;
    };
    (0..count).any(|index| number(table.saturating_add(index * size), 4).is_none_or(|kind| kind == 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_its_bill_of_materials_inside_and_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        // Use the client's image, because packing the product's image would download pgBackRest.
        let [_, product] = &PRODUCTS;
        for program in product.programs {
            std::fs::write(directory.path().join(program), program).unwrap();
        }
        let archive =
            product.pack(&Cache::at(directory.path()), Architecture::HOST, directory.path()).unwrap();
        let stem = archive.file_stem().unwrap().display();
        let beside = std::fs::read_to_string(archive.with_file_name(format!("{stem}.cdx.json"))).unwrap();
        let image = std::fs::read(&archive).unwrap();
        assert!(image.windows(beside.len()).any(|part| part == beside.as_bytes()));
        for program in product.programs {
            assert!(beside.contains(&archive::sha256(&directory.path().join(program)).unwrap()), "{program}");
        }
    }

    #[test]
    fn the_dockerfile_starts_the_image_in_the_same_way() {
        let Config { environment, entrypoint, user, directory, .. } = PRODUCTS[0].config();
        let expected = format!(
            "ENV {}\nUSER {user}\nWORKDIR {directory}\nENTRYPOINT {entrypoint:?}\n",
            environment.join(" ")
        );
        let dockerfile = std::fs::read_to_string(checkout::root().join("Dockerfile")).unwrap();
        assert!(dockerfile.ends_with(&expected), "the Dockerfile must end with:\n{expected}");
    }

    #[test]
    fn the_mark_of_switchable_rules_is_recognised() {
        assert!(has_switches(ha::rules::MARK.as_bytes()));
    }

    #[test]
    fn a_program_with_a_loader_is_dynamic() {
        assert!(is_dynamic(&std::fs::read("/bin/true").unwrap()));
        assert!(is_dynamic(b"short"));
    }
}
