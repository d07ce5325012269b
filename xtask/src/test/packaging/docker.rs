//! A Docker engine from Debian's packages, with BuildKit. It has its own socket, images and processes, and changes
//! nothing in the machine's network, so builds must use `--network=host`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cache::Cache;
use crate::command::{self, Server};
use crate::packages;

/// Each link below the engine's home, and what it leads to. Debian 13's other programs need a newer C library.
const PROGRAMS: [(&str, &str); 6] = [
    ("bin/docker", "usr/bin/docker"),
    ("bin/dockerd", "usr/sbin/dockerd"),
    ("bin/docker-proxy", "usr/sbin/docker-proxy"),
    ("bin/containerd", "usr/bin/containerd"),
    ("bin/containerd-shim-runc-v2", "usr/bin/containerd-shim-runc-v2"),
    ("cli-plugins/docker-buildx", "usr/libexec/docker/cli-plugins/docker-buildx"),
];
const OPTIONS: [&str; 6] = [
    "--bridge=none",
    "--iptables=false",
    "--ip6tables=false",
    "--ip-forward=false",
    "--ip-masq=false",
    "--exec-opt=native.cgroupdriver=cgroupfs",
];

pub(super) struct DockerEngine {
    /// `unshare`, whose end also ends the engine with all its processes and mounts.
    server: Server,
    home: tempfile::TempDir,
}

impl DockerEngine {
    pub(super) fn start(cache: &Cache) -> Result<Self> {
        packages::runc()?;
        let unpacked = packages::of_trixie(cache, "docker", &["docker.io", "docker-cli", "docker-buildx"])?;
        let home = tempfile::tempdir_in(cache.root()).context("making a directory for Docker")?;
        let below = |name: &str| home.path().join(name);
        for (link, program) in PROGRAMS {
            fs::create_dir_all(below(link).with_file_name(""))?;
            symlink(unpacked.join(program), below(link)).with_context(|| format!("linking {program}"))?;
        }
        fs::write(below("daemon.json"), "{}")?;
        let log = fs::File::create(below("log"))?;

        let namespaces =
            ["--mount", "--pid", "--fork", "--mount-proc", "--kill-child=SIGKILL", "--", "dockerd"];
        let mut engine = command::command("unshare", namespaces);
        for (option, name) in [
            ("--config-file", "daemon.json"),
            ("--data-root", "data"),
            ("--exec-root", "run"),
            ("--pidfile", "pid"),
        ] {
            engine.arg(option).arg(below(name));
        }
        engine.args(OPTIONS).arg("--host").arg(socket(home.path())).env("PATH", search_path(home.path()));
        let engine = engine.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        let engine = Self { server: Server(engine.context("starting Docker")?), home };
        command::wait_until(
            Duration::from_secs(60),
            Duration::from_millis(200),
            "Docker does not answer",
            || command::succeeds(engine.client("docker").arg("version")),
        )
        .with_context(|| {
            command::last_lines(&fs::read_to_string(engine.home.path().join("log")).unwrap_or_default(), 25)
        })?;
        Ok(engine)
    }

    /// A command for which `docker` means this engine.
    pub(super) fn client(&self, program: &str) -> Command {
        let home = self.home.path();
        let mut client = Command::new(program);
        client.env("PATH", search_path(home)).env("DOCKER_HOST", socket(home)).env("DOCKER_CONFIG", home);
        client.env_remove("DOCKER_CONTEXT").env_remove("BUILDX_BUILDER");
        client
    }

    /// The memory of the engine and its builds, without what only caches files.
    pub(super) fn used_kib(&self) -> u64 {
        // `unshare` shares the engine's mounts, and so sees the engine's own `/proc`.
        let processes = PathBuf::from(format!("/proc/{}/root/proc", self.server.0.id()));
        let of_process = |entry: fs::DirEntry| {
            let status = fs::read_to_string(entry.path().join("status")).ok()?;
            let amount = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
            amount.trim().trim_end_matches(" kB").parse::<u64>().ok()
        };
        fs::read_dir(processes).into_iter().flatten().flatten().filter_map(of_process).sum()
    }
}

fn socket(home: &Path) -> String {
    format!("unix://{}", home.join("socket").display())
}

fn search_path(home: &Path) -> String {
    format!("{}:{}:/usr/sbin", home.join("bin").display(), std::env::var("PATH").unwrap_or_default())
}
