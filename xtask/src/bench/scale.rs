//! `bench scale`: measures the release build of the operator against a control plane without nodes.

use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::cache::Cache;
use crate::rig::{CONTROL_PLANE_RIG, StartedRig};
use crate::{checkout, images, workspace};

/// Starts the control plane if necessary, and runs the benchmark. An interrupted run is resumed.
pub(super) fn run(arguments: &[String]) -> Result<ExitCode> {
    workspace::forward_help("matriarch-bench", "scale", arguments)?;
    let programs = images::programs("release", &["matriarch-bench"])?;
    let mut program = Command::new(programs.join("matriarch-bench"));
    program.current_dir(checkout::root()).arg("scale").args(arguments);
    if super::is_offline(arguments) {
        return super::run_program(&mut program);
    }
    let _rig = StartedRig::unless_running(Some(CONTROL_PLANE_RIG), &["--nodes", "0"])?;
    let home = Cache::open()?.path(CONTROL_PLANE_RIG);
    program
        .env("MATRIARCH_OPERATOR", programs.join("matriarch-operator"))
        .env("MATRIARCH_API_SERVER_KUBECONFIG", home.join("kubeconfig"))
        .env("MATRIARCH_HELM", home.join("bin/helm"));
    super::run_program(&mut program)
}
