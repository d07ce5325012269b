//! `cargo xtask life`: prepares the rig for the test that keeps one cluster through drawn rounds.

use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::images::RIG_PROFILE;
use crate::rig::StartedRig;
use crate::{end_to_end, workspace};

/// A major upgrade needs these images.
pub(crate) const EXTRA_IMAGES: &str = "majors";

/// Arguments are passed on to `matriarch-e2e life`.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode> {
    workspace::forward_help("matriarch-e2e", "life", arguments)?;
    let mut program = workspace::program("matriarch-e2e", "dev")?;
    let _rig = StartedRig::unless_running(None, &[])?;
    program.envs(end_to_end::prepare(RIG_PROFILE)?).env("MATRIARCH_KEEP", "true");
    end_to_end::load_image(EXTRA_IMAGES)?;
    let status = program.arg("life").args(arguments).status().context("running the rounds")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
