//! Runs tests on PostgreSQL servers of every supported major version, without installing any on the host.
//!
//! The root file system of each PostgreSQL image is unpacked once, and test programs run inside it. Each
//! program gets its own mount, PID, network and IPC namespaces, so the kernel cleans up when it exits. The
//! program runs as the image's user `postgres`, because PostgreSQL refuses to run as root. The servers are
//! unmodified and use the image's libraries, time zones and locales.
//!
//! The test program is built on the host, so the image's C library must be at least as new as the host's. A
//! Debian 12 host meets this condition, because the oldest image is Debian 12 too.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind_recursive, unmount};
use rustix::process::{Pid, WaitOptions, pivot_root};
use throttle::delay_line::{DelayLine, Packets};

use crate::cache::{Cache, Key};
use crate::{checkout, command, conda, images, packages};

pub(crate) mod released_agent;
pub(crate) mod slow_disk;

/// The UID and GID of `postgres` in the images.
pub(crate) const POSTGRES_UID: u32 = 999;

/// This environment variable tells the tests which servers to use. Like `PATH`, it lists `bin` directories.
const SERVERS_VARIABLE: &str = "MATRIARCH_POSTGRES";

/// These environment variables tell the backup tests where to find pgBackRest's directory and the S3 server.
pub(crate) const PGBACKREST: &str = "MATRIARCH_PGBACKREST";
pub(crate) const S3_SERVER: &str = "MATRIARCH_S3_SERVER";
/// This environment variable tells the backup tests where to find `tests/released`.
pub(crate) const RELEASED: &str = "MATRIARCH_RELEASED";

/// These environment variables name a directory that all tests of a run share, and the agent's program.
pub(crate) const SHARED: &str = "MATRIARCH_SHARED";
pub(crate) const SUPERVISOR: &str = "MATRIARCH_SUPERVISOR";

/// This environment variable names the root file system of the major version that a test upgrades to.
pub(crate) const NEXT_ROOT: &str = "MATRIARCH_NEXT_ROOT";
/// This environment variable names the root file system of the major version that a test imports from.
pub(crate) const SOURCE_ROOT: &str = "MATRIARCH_SOURCE_ROOT";
/// This environment variable names the directory with PostgreSQL's compiled regression tests.
pub(crate) const REGRESSION_TESTS: &str = "MATRIARCH_REGRESSION_TESTS";
/// This environment variable names a directory for the servers' data, which are otherwise in memory.
pub(crate) const DISK: &str = "MATRIARCH_DISK";

/// This environment variable delays the packets to the servers of `bench proxy` by so many milliseconds.
pub(crate) const DELAY: &str = "MATRIARCH_DELAY";
/// The members of that benchmark's cluster. Its proxies and PgBouncer have higher addresses.
const DELAYED: Packets<'static> = Packets::ToLoopback { network: "127.1.98.0/28", port: 5432 };

/// This environment variable tells the backup tests where the machine's `/usr` is, because the images lack `strace`.
const HOST_PROGRAMS: &str = "MATRIARCH_HOST_PROGRAMS";

/// Paths that are not unpacked: large files that no test needs, and `/dev`, which is mounted instead.
const LEFT_OUT: [&str; 4] = ["./dev/*", "*/libLLVM*", "*/llvmjit*", "./var/lib/apt/*"];

/// The root file system with the server programs of one major version.
pub(crate) struct ServerRoot {
    pub(crate) major: u8,
    pub(crate) root: PathBuf,
}

/// Returns the root file system of each wanted major version, oldest first. Building the missing images and
/// root file systems takes a minute or two.
pub(crate) fn ensure(wanted: impl Fn(u8) -> bool) -> Result<Vec<ServerRoot>> {
    packages::ensure_installed()?;
    let cache = Cache::open()?;
    let mut servers = Vec::new();
    for (major, archive) in images::postgres(&cache, wanted)? {
        servers.push(ServerRoot::of_image(&cache, &major.to_string(), major, &archive)?);
    }
    ensure!(!servers.is_empty(), "the tests have no servers of that major version");
    Ok(servers)
}

pub(crate) fn of_major(major: u8) -> Result<ServerRoot> {
    ensure(|it| it == major)?.pop().context("there are no servers")
}

/// Returns a root file system whose oldest server has this version. One without an image comes from conda-forge.
pub(crate) fn ensure_source(cache: &Cache, major: u8) -> Result<PathBuf> {
    if images::debian::of_major(major).is_ok() {
        return Ok(of_major(major)?.root);
    }
    ensure!(conda::is_available(), "PostgreSQL {major} comes from conda-forge: install micromamba");
    let archive = images::debian::of_major(images::DEFAULT_MAJOR)?.ensure(cache)?;
    let key = Key::new("source 1").with(archive.as_os_str().as_encoded_bytes());
    cache.ensure("servers", &format!("source-{major}"), &key, "", |root| {
        unpack(images::DEFAULT_MAJOR, &archive, root)?;
        let home = format!("usr/lib/postgresql/{major}");
        conda::install(
            &root.join(&home),
            &[&format!("--relocate-prefix=/{home}"), &format!("postgresql={major}")],
        )
    })
}

impl ServerRoot {
    /// Unpacks `archive`, unless the cache has it under `name`.
    pub(crate) fn of_image(cache: &Cache, name: &str, major: u8, archive: &Path) -> Result<Self> {
        // The archive's name is enough as a cache key, because it contains a hash of the image's inputs.
        let key = Key::new("servers 1").with(archive.to_string_lossy().as_bytes());
        let root = cache.ensure("servers", name, &key, "", |root| unpack(major, archive, root))?;
        Ok(Self { major, root })
    }

    /// A command that runs a program inside this root file system. The caller appends the program.
    pub(crate) fn runner(&self) -> Result<Command> {
        let mut runner = Command::new("unshare");
        runner.args(["--mount", "--pid", "--net", "--ipc", "--fork", "--kill-child=SIGKILL", "--"]);
        runner.arg(checkout::own_program()?).args(["servers", &self.major.to_string()]).arg(&self.root);
        Ok(runner)
    }

    /// Starts xtask itself inside, because it needs the same C library as the tests' programs.
    pub(crate) fn ensure_host_programs_start(&self) -> Result<()> {
        command::output(self.runner()?.arg(checkout::own_program()?).arg("--help")).map(drop).with_context(|| {
            format!(
                "a program that was built on this machine does not start in the image of PostgreSQL {}; if the C \
                 library of that image is too old, run these tests on Debian 12",
                self.major
            )
        })
    }
}

/// Makes the programs and directories that tests need available in `root`. Returns the environment variables that
/// hold their paths, as seen from inside `root`.
fn provide_tools(root: &Path) -> Result<Vec<(&'static str, PathBuf)>> {
    let named = |variable| std::env::var_os(variable).map(PathBuf::from);
    let mut tools = Vec::new();
    for (variable, outside, inside) in [
        // Our pgBackRest is patched to load its libraries from a fixed path, so it must be mounted there. The
        // mount ends with the test, and leaves only an empty directory in `root`.
        (PGBACKREST, named(PGBACKREST), images::pgbackrest::PgbackrestBundle::home()),
        (S3_SERVER, named(S3_SERVER), Path::new("/tmp/s3-server")),
        (SHARED, named(SHARED), Path::new("/tmp/shared")),
        (SUPERVISOR, named(SUPERVISOR), Path::new("/tmp/supervisor")),
        (RELEASED, named(RELEASED), Path::new("/tmp/released")),
        (released_agent::PROGRAM, named(released_agent::PROGRAM), Path::new("/tmp/released-agent")),
        (REGRESSION_TESTS, named(REGRESSION_TESTS), Path::new("/tmp/regress")),
        (HOST_PROGRAMS, named(PGBACKREST).map(|_| "/usr".into()), Path::new("/tmp/host")),
        ("TMPDIR", named(DISK), Path::new("/tmp/disk")),
    ] {
        if let Some(outside) = outside {
            mount_inside(&outside, &root.join(inside.strip_prefix("/")?))?;
            tools.push((variable, inside.to_owned()));
        }
    }
    Ok(tools)
}

fn mount_inside(outside: &Path, place: &Path) -> Result<()> {
    let made = if outside.is_dir() { fs::create_dir_all(place) } else { fs::write(place, "") };
    made.with_context(|| format!("creating {}", place.display()))?;
    mount_bind_recursive(outside, place).with_context(|| format!("mounting {}", outside.display()))
}

/// Unpacks an image of PostgreSQL into `root`.
pub(crate) fn unpack(major: u8, archive: &Path, root: &Path) -> Result<()> {
    eprintln!("… unpack the servers of PostgreSQL {major}");
    unpack_layer(archive, root)?;
    let server = root.join(format!("usr/lib/postgresql/{major}/bin/postgres"));
    ensure!(server.exists(), "there is no {} in the image", server.display());
    Ok(())
}

/// Unpacks the only layer of an image into `root`.
pub(crate) fn unpack_layer(archive: &Path, root: &Path) -> Result<()> {
    fs_err::create_dir_all(root)?;
    let mut outer = Command::new("tar");
    outer.args(["--extract", "--to-stdout", "--wildcards", "*/layer.tar", "--file"]).arg(archive);
    let mut outer = outer.stdout(Stdio::piped()).spawn().context("starting tar")?;
    let mut inner = Command::new("tar");
    inner.args(["--extract", "--same-permissions", "--numeric-owner", "--file=-", "--directory"]).arg(root);
    inner.args(LEFT_OUT.map(|pattern| format!("--exclude={pattern}")));
    inner.stdin(outer.stdout.take().context("tar has no output")?);
    let unpacked = inner.status().context("starting tar")?;
    let read = outer.wait().context("waiting for tar")?;
    ensure!(unpacked.success() && read.success(), "cannot unpack {}", archive.display());
    Ok(())
}

/// Runs a program inside a root file system, as the first process of new namespaces.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    major: u8,
    root: PathBuf,
    program: PathBuf,
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

pub(crate) fn run(inside: &Arguments) -> Result<ExitCode> {
    ensure!(std::process::id() == 1, "only the first process of new namespaces may mount anything");
    command::output(&mut command::command("ip", ["link", "set", "lo", "up"]))?;
    if let Ok(milliseconds) = std::env::var(DELAY) {
        let delay = Duration::from_millis(milliseconds.parse().context("the delay is no whole number")?);
        let line = DelayLine::open(DELAYED)?;
        std::thread::spawn(move || {
            line.run(delay, || true).inspect_err(|error| eprintln!("error: {error:#}"))
        });
    }
    // Mount the root on itself, because `pivot_root` needs a mount point. `chroot` would not work: some
    // tests create user namespaces, and the kernel refuses that after a `chroot`.
    mount_bind_recursive(&inside.root, &inside.root).context("mounting the root file system")?;
    let below = |path: &str| inside.root.join(path);
    let plain = MountFlags::NOSUID | MountFlags::NODEV;
    mount("proc", below("proc"), "proc", plain | MountFlags::NOEXEC, None).context("mounting /proc")?;
    mount_bind_recursive("/dev", below("dev")).context("mounting /dev")?;
    mount("tmpfs", below("dev/shm"), "tmpfs", plain, Some(c"mode=1777")).context("mounting /dev/shm")?;
    // Use tmpfs, because the servers write a lot. No disk is needed: these tests never simulate a power cut.
    mount("tmpfs", below("tmp"), "tmpfs", plain, Some(c"mode=1777")).context("mounting /tmp")?;
    mount_inside(&inside.program, &below("tmp/program"))?;
    let mut tools = provide_tools(&inside.root)?;
    if std::env::var_os(released_agent::PROGRAM).is_some() {
        released_agent::link_service_accounts(&inside.root)?;
    }
    if let Ok(wanted) = std::env::var(slow_disk::VARIABLE) {
        slow_disk::mount(&inside.root, &wanted)?;
        tools.push(("TMPDIR", Path::new("/").join(slow_disk::MOUNT_POINT)));
    }
    let other_root = [NEXT_ROOT, SOURCE_ROOT].into_iter().find_map(|it| Some((it, std::env::var_os(it)?)));
    if let Some((variable, other)) = other_root {
        mount_inside(Path::new(&other), &below("mnt"))?;
        for shared in ["dev", "proc", "tmp"] {
            mount_inside(&below(shared), &below("mnt").join(shared))?;
        }
        tools.push((variable, "/mnt".into()));
    }
    std::env::set_current_dir(&inside.root).context("going to the root file system")?;
    pivot_root(".", ".").context("going inside")?;
    unmount(".", UnmountFlags::DETACH).context("leaving everything else")?;
    std::env::set_current_dir("/").context("going to the root directory")?;

    let directory = format!("/usr/lib/postgresql/{}/bin", inside.major);
    let mut program = Command::new("/tmp/program");
    program.args(&inside.rest).env_clear().env(SERVERS_VARIABLE, directory).env("PATH", "/usr/bin:/bin");
    program.envs(tools);
    for kept in
        ["RUST_BACKTRACE", "RUST_LOG", "PROPTEST_CASES", "MATRIARCH_EVERY_STEP", released_agent::CHOICE]
    {
        if let Some(value) = std::env::var_os(kept) {
            program.env(kept, value);
        }
    }
    let child = program.uid(POSTGRES_UID).gid(POSTGRES_UID).spawn().context("starting the program")?;
    loop {
        let Some((pid, status)) =
            rustix::process::wait(WaitOptions::empty()).context("waiting for a process")?
        else {
            continue;
        };
        if pid == Pid::from_child(&child) {
            let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
            return Ok(code.map_or(ExitCode::FAILURE, ExitCode::from));
        }
    }
}
