//! Installs missing Debian packages that the rig and the images need. No package is ever removed.
//! What the product's image needs can also be unpacked without root.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cache::{Cache, Key};
use crate::command;
use crate::images::Architecture;

pub(crate) const NEEDED: [&str; 15] = [
    "ca-certificates",
    "conntrack",
    "containernetworking-plugins",
    "coreutils",
    "debian-archive-keyring",
    "gcc",
    "iproute2",
    "iptables",
    "libc6-dev",
    "mmdebstrap",
    "nftables",
    "procps",
    "strace",
    "util-linux",
    "xfsprogs",
];

pub(crate) fn ensure_installed() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "the rig needs root: it makes namespaces, mounts and cgroups"
    );
    install(&NEEDED)
}

/// Returns the machine's runc, and installs Debian's if it has none. Docker's package brings a runc too, and
/// conflicts with Debian's.
pub(crate) fn runc() -> Result<&'static str> {
    const OF_DEBIAN: &str = "/usr/sbin/runc";
    let places = [OF_DEBIAN, "/usr/bin/runc", "/usr/local/sbin/runc", "/usr/local/bin/runc"];
    match places.into_iter().find(|place| Path::new(place).exists()) {
        Some(found) => Ok(found),
        None => install(&["runc"]).map(|()| OF_DEBIAN),
    }
}

pub(crate) fn install(packages: &[&str]) -> Result<()> {
    let missing: Vec<&str> = packages.iter().copied().filter(|package| !installed(package)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let list = missing.join(", ");
    ensure!(
        rustix::process::geteuid().is_root(),
        "only root can install {list}: run `sudo apt-get install {}`",
        missing.join(" ")
    );
    // apt fails instead of waiting for the background builds.
    let _lock = crate::cache::lock(&Cache::open()?.path("locks/apt"))?;
    command::run("refresh the list of Debian packages", command::command("apt-get", ["update", "-q"]))?;
    command::run(&format!("install {list}"), installation(&missing)).with_context(|| {
        format!(
            "apt cannot install {list}, and has removed nothing; `apt-get install {}` shows what is in the way",
            missing.join(" ")
        )
    })
}

/// Fails where apt would resolve a conflict by removing a package.
fn installation(packages: &[&str]) -> Command {
    let mut install =
        command::command("apt-get", ["install", "-y", "-q", "--no-install-recommends", "--no-remove"]);
    install.args(packages).env("DEBIAN_FRONTEND", "noninteractive");
    install
}

fn installed(package: &str) -> bool {
    let mut query = Command::new("dpkg-query");
    query.args(["--show", "--showformat=${db:Status-Status}", package]);
    command::output(&mut query).is_ok_and(|status| status == "installed")
}

/// Installs `package` unless `program` is already in `PATH`, whether from apt or from elsewhere.
pub(crate) fn provide(program: &str, package: &str) -> Result<()> {
    if !command::is_installed(program) {
        install(&[package])?;
    }
    Ok(())
}

/// Returns the program of the Debian package with the same name. Unless it is in `PATH`, root installs the
/// package, and any other user unpacks it into the cache.
pub(crate) fn program(cache: &Cache, name: &str) -> Result<PathBuf> {
    if !command::is_installed(name) && !rustix::process::geteuid().is_root() {
        return unpacked_program(cache, name);
    }
    provide(name, name)?;
    Ok(name.into())
}

/// Unpacks one package without its dependencies, and returns its program of the same name. Unlike an
/// installation, this starts no service.
pub(crate) fn unpacked_program(cache: &Cache, name: &str) -> Result<PathBuf> {
    let root = cache.ensure("tools", name, &Key::new("unpacked 1"), "", |root| {
        let scratch = tempfile::tempdir().context("making a directory for a package")?;
        command::output(command::command("apt-get", ["download", name]).current_dir(&scratch)).with_context(|| {
            format!("{name} is not installed and apt cannot fetch it; install it, or build the image with the Dockerfile")
        })?;
        let package = std::fs::read_dir(&scratch)?.next().context("apt has fetched nothing")??.path();
        command::output(Command::new("dpkg-deb").arg("--extract").arg(package).arg(root)).map(drop)
    })?;
    Ok(root.join("usr/bin").join(name))
}

/// Returns a cached directory into which these packages of Debian 13 are unpacked.
pub(crate) fn of_trixie(cache: &Cache, name: &str, packages: &[&str]) -> Result<PathBuf> {
    cache.ensure("tools", name, &Key::new("trixie 1").with(packages.join(" ")), "", |root| {
        extract(cache, "trixie", Architecture::HOST.name(), packages, root)
    })
}

/// The address of the Debian mirror that the user has chosen for [`extract`].
pub(crate) fn mirror() -> Option<String> {
    std::env::var("MATRIARCH_DEBIAN_MIRROR").ok().filter(|address| !address.is_empty())
}

/// Unpacks packages of any Debian suite and architecture into `root`, with their dependencies. Runs nothing
/// from them, and so needs neither root nor an emulator. The `.deb` files stay in apt's cache within `root`.
pub(crate) fn extract(
    cache: &Cache,
    suite: &str,
    architecture: &str,
    packages: &[&str],
    root: &Path,
) -> Result<()> {
    if !Path::new("/usr/share/keyrings/debian-archive-keyring.gpg").exists() {
        install(&["debian-archive-keyring"])?;
    }
    let mut extract = Command::new(program(cache, "mmdebstrap")?);
    extract.args([
        "--mode=chrootless",
        "--variant=extract",
        "--skip=check/chrootless,check/qemu,essential/unlink,cleanup/apt",
    ]);
    extract.arg(format!("--architectures={architecture}")).arg(format!("--include={}", packages.join(",")));
    extract.args(["--aptopt=Acquire::Check-Valid-Until \"false\"", suite]).arg(root).args(mirror());
    command::run(&format!("fetch {} ({suite}, {architecture})", packages.join(", ")), extract)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// apt only simulates, and knows only the packages of this test.
    #[test]
    #[ignore = "needs apt: cargo xtask test unit"]
    fn apt_does_not_remove_docker_to_install_runc() {
        let root = tempfile::tempdir().unwrap();
        let package = |name, more| format!("Package: {name}\nVersion: 1\nArchitecture: all\n{more}\n\n");
        let docker = package("containerd.io", "Status: install ok installed\nConflicts: runc");
        let available = ["runc", "tmux"].map(|name| package(name, "Filename: none.deb\nSize: 1")).concat();
        fs::write(root.path().join("status"), docker).unwrap();
        fs::write(root.path().join("Packages"), available).unwrap();
        let simulate = |name| {
            let (mut apt, root) = (installation(&[name]), root.path().display());
            apt.args(["--simulate", &format!("--with-source={root}/Packages")]);
            for option in [
                format!("Dir={root}"),
                format!("Dir::State::status={root}/status"),
                "Dir::Cache=/dev/null".into(),
            ] {
                apt.args(["-o", &option]);
            }
            command::output(apt.env("LC_ALL", "C"))
        };
        assert!(simulate("tmux").unwrap().contains("Inst tmux"));
        let refusal = simulate("runc").unwrap_err().to_string();
        assert!(refusal.contains("remove is disabled"), "{refusal}");
    }
}
