//! Provides the agent of the last release to tests on real servers.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::mount::{MountFlags, mount};

use crate::cache::{Cache, Key};
use crate::images::earlier;

/// With the value `all`, this environment variable makes every member of the layer agent run the release.
pub(super) const CHOICE: &str = "MATRIARCH_RELEASED_AGENT";
/// This environment variable tells the tests where the program is.
pub(crate) const PROGRAM: &str = "MATRIARCH_RELEASED_PROGRAM";

pub(crate) fn is_wanted_everywhere() -> bool {
    std::env::var(CHOICE).is_ok_and(|value| value == "all")
}

/// Returns the program. It comes from the image that the upgrade test uses, so the release is built once.
pub(crate) fn ensure(cache: &Cache) -> Result<PathBuf> {
    let [.., release] = earlier::RELEASES;
    let key = Key::new("released 1").with(release);
    let root = cache.ensure("servers", "released", &key, "", |root| {
        super::unpack_layer(&earlier::ensure(cache, release, "dev")?.join("image.tar"), root)
    })?;
    Ok(root.join("usr/local/bin/matriarch-agent"))
}

/// A released agent reads its service account from a fixed path, but all members of a test share `root`.
/// So that path leads into each process's working directory, where the test writes the member's files.
pub(super) fn link_service_accounts(root: &Path) -> Result<()> {
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    mount("tmpfs", root.join("run"), "tmpfs", flags, Some(c"mode=755")).context("mounting /run")?;
    let parent = root.join("run/secrets/kubernetes.io");
    fs_err::create_dir_all(&parent)?;
    std::os::unix::fs::symlink("/proc/self/cwd/service-account", parent.join("serviceaccount"))
        .context("linking the service account")
}
