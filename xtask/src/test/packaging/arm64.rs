//! Runs the operator, the agent, PostgreSQL and pgBackRest for arm64 on the rig, under qemu-user.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use rustix::mount::MountFlags;
use serde_json::json;

use super::{empty_rig, kubectl, run_cluster};
use crate::cache::{Cache, Key};
use crate::deploy::{self, DeployTarget};
use crate::images::{self, Architecture};
use crate::packages;

const FORMATS: &str = "/proc/sys/fs/binfmt_misc";
const NAME: &str = "matriarch-arm64";
/// The magic number of ELF, and the machine `EM_AARCH64` at offset 18. The mask ignores what lies between.
const MAGIC: &str = r"\x7fELF\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xb7\x00";
const MASK: &str = r"\xff\xff\xff\xff\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xff\xff";

pub(super) fn run(cache: &Cache) -> Result<()> {
    let _emulator =
        (Architecture::HOST != Architecture::Arm64).then(|| Emulator::register(cache)).transpose()?;
    let _rig = empty_rig()?;
    deploy::run(&DeployTarget::Rig, &images::emulated::load(cache)?)?;
    run_cluster(json!({}))?;
    let version = kubectl([
        "exec",
        "pg-0",
        "--container=postgres",
        "--",
        "psql",
        "--username=postgres",
        "-Atc",
        "SELECT version(), current_setting('shared_preload_libraries')",
    ])?;
    println!("{}", version.trim());
    ensure!(version.contains("aarch64"), "the server is not for arm64");
    ensure!(version.contains("commit_guard.so"), "the server has not loaded the commit guard");
    Ok(())
}

/// While this exists, the kernel runs programs for arm64 with QEMU, also in containers.
struct Emulator;

impl Emulator {
    fn register(cache: &Cache) -> Result<Self> {
        let root = cache.ensure("tools", "qemu-user", &Key::new("trixie 1"), "", |root| {
            packages::extract(cache, "trixie", Architecture::HOST.name(), &["qemu-user"], root)
        })?;
        let register = Path::new(FORMATS).join("register");
        if !register.exists() {
            rustix::mount::mount("binfmt_misc", FORMATS, "binfmt_misc", MountFlags::empty(), None)
                .context("mounting binfmt_misc")?;
        }
        // A test that was killed has left its entry.
        drop(Self);
        // With `F` the kernel opens the emulator now, so containers need no copy. `P` keeps `argv[0]`.
        let entry = format!(":{NAME}:M::{MAGIC}:{MASK}:{}:FP", root.join("usr/bin/qemu-aarch64").display());
        fs::write(register, entry).context("registering qemu-user")?;
        Ok(Self)
    }
}

impl Drop for Emulator {
    fn drop(&mut self) {
        let _ = fs::write(Path::new(FORMATS).join(NAME), "-1");
    }
}
