//! Builds the template, a containerd state directory with all base images unpacked. Every rig node starts
//! with a copy, because importing gigabytes on each node would take most of the rig's start time.
//!
//! A copy has hard links to the template's blobs and symbolic links to its layers. That is safe, because
//! a node only reads them and deletes only its own links. containerd's databases are copied instead of
//! linked, because containerd modifies them in place.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::cache::{Cache, Key};
use crate::command::{self, Server};
use crate::golang::RigPrograms;

/// How long containerd may take to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn ensure(cache: &Cache, programs: &RigPrograms, archives: &[PathBuf]) -> Result<PathBuf> {
    let mut key = Key::new("template 1").with(programs.for_nodes()?.containerd.to_string_lossy().as_bytes());
    for archive in archives {
        // The archive's name contains the hash of its inputs, so the path can stand in for the contents.
        key = key.with(archive.to_string_lossy().as_bytes());
    }
    cache.ensure("template", "containerd", &key, "", |directory| {
        fs_err::create_dir_all(directory)?;
        let server = Containerd::start(cache, programs, directory)?;
        for archive in archives {
            let mut import = Command::new(programs.for_nodes()?.containerd.join("ctr"));
            import.arg("--address").arg(&server.socket);
            import.args(["--namespace", "k8s.io", "images", "import"]).arg(archive);
            let name = archive.file_name().unwrap_or_default().to_string_lossy();
            command::run(&format!("unpack {name}"), import)?;
        }
        server.stop()
    })
}

/// Gives a node its own copy of the template, unless it already has one.
pub(crate) fn copy(template: &Path, node: &Path) -> Result<()> {
    if node.join("io.containerd.metadata.v1.bolt").exists() {
        return Ok(());
    }
    let partial = node.with_extension("partial");
    crate::cache::remove(&partial)?;
    crate::cache::remove(node)?;
    copy_below(template, &partial)?;
    Ok(fs_err::rename(&partial, node)?)
}

fn copy_below(from: &Path, to: &Path) -> Result<()> {
    fs_err::create_dir(to)?;
    for entry in fs_err::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        let is_directory = entry.file_type()?.is_dir();
        if is_directory && from.ends_with("snapshots") {
            fs_err::os::unix::fs::symlink(source, target)?;
        } else if is_directory {
            copy_below(&source, &target)?;
        } else if from.ends_with("blobs/sha256") {
            fs_err::hard_link(source, target)?;
        } else {
            fs_err::copy(source, target)?;
        }
    }
    Ok(())
}

struct Containerd {
    child: Server,
    socket: PathBuf,
    _scratch: tempfile::TempDir,
}

impl Containerd {
    fn start(cache: &Cache, programs: &RigPrograms, root: &Path) -> Result<Self> {
        let scratch = tempfile::tempdir_in(cache.root()).context("making a directory for containerd")?;
        let socket = scratch.path().join("socket");
        let config = scratch.path().join("config.toml");
        let text = format!(
            "version = 3\nroot = \"{}\"\nstate = \"{}\"\noom_score = 0\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n[grpc]\n  address = \"{}\"\n",
            root.display(),
            scratch.path().join("state").display(),
            socket.display()
        );
        fs_err::write(&config, text)?;
        let log = fs::File::create(scratch.path().join("log")).context("making a log")?;
        // In a separate mount namespace, all of containerd's mounts disappear when it exits.
        let child = command::command("unshare", ["--mount", "--kill-child=KILL", "--fork", "--"])
            .arg(programs.for_nodes()?.containerd.join("containerd"))
            .arg("--config")
            .arg(&config)
            .stdin(Stdio::null())
            .stderr(log.try_clone().context("copying a descriptor")?)
            .stdout(log)
            .spawn()
            .context("starting containerd")?;
        let mut server = Self { child: Server(child), socket, _scratch: scratch };
        let started = Instant::now();
        while UnixStream::connect(&server.socket).is_err() {
            let ended = server.child.0.try_wait().context("watching containerd")?.is_some();
            if ended || started.elapsed() > TIMEOUT {
                let log = fs::read_to_string(server.socket.with_file_name("log")).unwrap_or_default();
                bail!("containerd does not start:\n  {}", command::last_lines(&log, 25));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(server)
    }

    /// Stops containerd cleanly, so that its databases are consistent. `self.child` is `unshare`, and
    /// containerd is its child.
    fn stop(mut self) -> Result<()> {
        let children = format!("/proc/{0}/task/{0}/children", self.child.0.id());
        let children = fs::read_to_string(children).unwrap_or_default();
        for pid in
            children.split_whitespace().filter_map(|pid| rustix::process::Pid::from_raw(pid.parse().ok()?))
        {
            rustix::process::kill_process(pid, rustix::process::Signal::TERM).context("ending containerd")?;
        }
        command::wait_until(TIMEOUT, Duration::from_millis(20), "containerd does not end", || {
            Ok(self.child.0.try_wait().context("waiting for containerd")?.is_some())
        })
    }
}
