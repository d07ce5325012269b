//! Prepares `matriarch-e2e`, the program that runs the end-to-end tests and benchmarks.

pub(crate) mod life;

use std::ffi::OsString;

use anyhow::Result;

use crate::deploy::{self, DeployTarget};
use crate::{checkout, command, packages, rig, workspace};

/// Loads the images of this checkout into the running rig, and installs the charts. Returns the environment
/// variables that the program needs.
pub(crate) fn prepare(profile: &str) -> Result<[(&'static str, OsString); 3]> {
    packages::provide("psql", "postgresql-client")?;
    packages::provide("tmux", "tmux")?;
    let plugin = workspace::program(crate::release::PLUGIN, "dev")?;
    command::run(
        "build the images and load them",
        checkout::xtask(["images", "load", "--profile", profile])?,
    )?;
    load_image("s3")?;
    deploy::run(&DeployTarget::Rig, &deploy::ImageNames::default())?;
    Ok([
        ("MATRIARCH_PLUGIN", plugin.get_program().into()),
        ("MATRIARCH_XTASK", checkout::own_program()?.into()),
        ("KUBECONFIG", rig::kubeconfig()?.into()),
    ])
}

/// Builds an optional image and loads it into the rig. `image` is a value for `cargo xtask images --extra`.
pub(crate) fn load_image(image: &str) -> Result<()> {
    let load = checkout::xtask(["images", "load", "--extra", image])?;
    command::run(&format!("build the image for {image} and load it"), load)
}
