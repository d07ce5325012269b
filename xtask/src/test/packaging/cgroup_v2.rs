//! What the guest of [`super::guest`] runs: the rig and the demonstration on a machine with cgroup v2.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::guest::{PARTS, PASSED, SHARED};
use crate::cache::Cache;
use crate::deploy::ImageNames;
use crate::{checkout, command, demo, images};

const GROUPS: &str = "/sys/fs/cgroup";

pub(crate) fn run() -> Result<ExitCode> {
    let (shared, rig) = (Path::new(SHARED), Cache::open()?.path("rig"));
    let outcome = steps(shared, &rig);
    for logs in ["state/log", "state/node1/log", "last-log"] {
        let _ = command::succeeds(command::command("cp", ["-rL"]).arg(rig.join(logs)).arg(shared));
    }
    outcome?;
    fs::write(shared.join(PASSED), "").context("reporting to the host")?;
    Ok(ExitCode::SUCCESS)
}

fn steps(shared: &Path, rig: &Path) -> Result<()> {
    let step = |command: &mut Command| -> Result<()> {
        let output = File::options().create(true).append(true).open(shared.join("output"))?;
        let name = command::describe(command);
        eprintln!("{:?}", command.get_args().take(3).collect::<Vec<_>>());
        let status = command.stdout(output.try_clone()?).stderr(output).status()?;
        ensure!(status.success(), "{name}: {status}");
        Ok(())
    };
    ensure!(Path::new(GROUPS).join("cgroup.controllers").exists(), "the guest does not have cgroup v2 alone");
    step(&mut command::command("uname", ["-sr"]))?;
    step(checkout::xtask(["rig", "up", "--nodes=1", "--parts"])?.arg(shared.join(PARTS)))?;
    // systemd then sets up its groups anew, as after the installation of a package.
    step(&mut command::command("systemctl", ["daemon-reload"]))?;

    // The rig counts as somebody's own Kubernetes here, because the images need not be built.
    let mut demo = checkout::xtask(["demo", "--image", &ImageNames::default().image])?;
    demo.args(["--client-image", demo::CLIENT_IMAGE, "--postgres-image", &images::default_postgres()]);
    demo.arg("--kubeconfig").arg(rig.join("kubeconfig"));
    step(demo.env("PATH", format!("{}:{}", rig.join("bin").display(), std::env::var("PATH")?)))?;
    let mut ready =
        checkout::xtask(["rig", "kubectl", "wait", "postgrescluster/pg", "--for=condition=Ready"])?;
    step(ready.args(["--namespace", demo::NAMESPACE, "--timeout=5m"]))?;

    for (action, state) in [("freeze", "frozen 1"), ("thaw", "frozen 0")] {
        step(&mut checkout::xtask(["rig", "node", action, "1"])?)?;
        let failure = format!("the pods do not {action}");
        command::wait_until(Duration::from_secs(60), Duration::from_millis(200), &failure, || {
            let events = fs::read_to_string(Path::new(GROUPS).join("matriarch-rig-node1/cgroup.events"))?;
            Ok(events.lines().any(|line| line == state) && events.contains("populated 1"))
        })?;
    }
    step(&mut checkout::xtask(["rig", "node", "kill", "1"])?)?;
    // This fails if a process or a group remains.
    step(&mut checkout::xtask(["rig", "down"])?)
}
