//! The image of the major version that a test upgrades to. xtask mounts it for tests with the tag `upgrades`, with
//! the test's `/tmp` inside. A process in one image cannot run the programs of the other.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::member::LocalMember;

#[derive(Clone)]
pub struct NextImage {
    pub major: u16,
    root: PathBuf,
}

impl NextImage {
    pub fn from_environment() -> Self {
        let root = PathBuf::from(std::env::var_os("MATRIARCH_NEXT_ROOT").expect("the tag `upgrades`"));
        let installed = fs::read_dir(root.join("usr/lib/postgresql")).unwrap().flatten();
        let major = installed.filter_map(|it| it.file_name().to_str()?.parse().ok()).max().unwrap();
        Self { major, root }
    }

    pub(crate) fn binaries(&self) -> PathBuf {
        format!("/usr/lib/postgresql/{}/bin", self.major).into()
    }

    /// How the test sees a path of a process in this image.
    pub(crate) fn path_from_outside(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap())
    }

    /// Runs the test's program in this image. `options` go to `unshare`.
    pub(crate) fn command(&self, directory: &Path, options: &[&str]) -> Command {
        let mut command = Command::new("/usr/bin/unshare");
        command.arg("--map-current-user").arg("--root").arg(&self.root).arg("--wd").arg(directory);
        command.args(options).arg(std::env::current_exe().unwrap());
        command
    }

    /// Starts a member's container `next`, which has its own PIDs.
    pub fn start_beside(&self, member: &LocalMember) -> RunningNext {
        let log = File::options().create(true).append(true).open(member.log_file()).unwrap();
        let mut command = self.command(Path::new("/"), &["--pid", "--mount-proc", "--kill-child"]);
        command.arg(api::names::NEXT_COMMAND).env_clear().env("PATH", "/usr/bin:/bin");
        command.env("MATRIARCH_VOLUME", member.layout.volume()).env("MATRIARCH_TLS_DIR", member.tls());
        RunningNext(
            command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap(),
        )
    }
}

/// Dropping this kills the container.
pub struct RunningNext(Child);

impl RunningNext {
    /// The PIDs, as the test sees them, and the names of the container's processes. Its PID 1 comes first.
    pub fn processes(&self) -> Vec<(i32, String)> {
        let Ok(namespace) = fs::read_link(format!("/proc/{}/ns/pid_for_children", self.0.id())) else {
            return Vec::new();
        };
        let describe = |entry: fs::DirEntry| {
            fs::read_link(entry.path().join("ns/pid")).ok().filter(|it| *it == namespace)?;
            let name = fs::read_to_string(entry.path().join("comm")).ok()?;
            Some((entry.file_name().to_str()?.parse().ok()?, name.trim().to_owned()))
        };
        fs::read_dir("/proc").unwrap().flatten().filter_map(describe).collect()
    }
}

impl Drop for RunningNext {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
