//! Loads images into the rig whose programs are for arm64. They claim the host's architecture, because
//! containerd would refuse them otherwise.

use std::process::Command;

use anyhow::{Context, Result};

use super::product::PRODUCTS;
use super::{Architecture, DEFAULT_MAJOR, archive, debian};
use crate::cache::Cache;
use crate::deploy::ImageNames;
use crate::{command, packages, rig};

const PRODUCT: &str = "rig.test/matriarch:arm64";
const POSTGRES: &str = "rig.test/pg-arm64:17";

pub(crate) fn load(cache: &Cache) -> Result<ImageNames> {
    let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for images")?;
    let [layer, root, product, postgres] =
        ["layer.tar", "root", "product.tar", "postgres.tar"].map(|name| scratch.path().join(name));

    let (built, _) = super::product(cache, Architecture::Arm64)?;
    let mut unpack = command::command("tar", ["--extract", "--wildcards", "--strip-components=1", "--file"]);
    command::output(unpack.arg(built).arg("*/layer.tar").current_dir(&scratch))?;
    let [ours, _] = &PRODUCTS;
    archive::write(PRODUCT, Architecture::HOST, &ours.config(), &layer, &product)?;

    let server = format!("postgresql-{DEFAULT_MAJOR}");
    let wanted = [&server, "base-files", "dash", "coreutils", "libc-bin"];
    packages::extract(cache, "trixie", Architecture::Arm64.name(), &wanted, &root)?;
    let mut pack = Command::new("tar");
    pack.args([
        "--create",
        "--exclude=./var/cache",
        "--exclude=*/libLLVM*",
        "--exclude=*/llvmjit*",
        "--file",
    ]);
    command::output(pack.arg(&layer).arg(".").current_dir(&root))?;
    archive::write(
        POSTGRES,
        Architecture::HOST,
        &debian::of_major(DEFAULT_MAJOR)?.config(),
        &layer,
        &postgres,
    )?;

    rig::load_images(cache, &[product, postgres])?;
    Ok(ImageNames {
        image: PRODUCT.to_owned(),
        postgres: vec![(DEFAULT_MAJOR.to_string(), POSTGRES.to_owned())],
    })
}
