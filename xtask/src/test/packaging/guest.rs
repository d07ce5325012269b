//! Boots a QEMU guest with Debian's kernel and systemd, and runs [`super::cgroup_v2`] in it.
//!
//! The processor is emulated, so this works where KVM is missing. The guest has no network and compiles
//! nothing: it gets the rig's programs and images on its disk, under the paths that they have on the host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cache::{self, Cache, Key};
use crate::golang::{KUBERNETES, NodePrograms, RigPrograms};
use crate::rig::RigParts;
use crate::{checkout, command, images, packages};

/// The directory in the guest that is shared with the host.
pub(super) const SHARED: &str = "/mnt";
/// The guest creates this file in [`SHARED`] as its last step.
pub(super) const PASSED: &str = "passed";
/// The file in [`SHARED`] that holds the [`RigParts`].
pub(super) const PARTS: &str = "parts.json";

const SUITE: &str = "trixie";
const SYSTEM: [&str; 5] = ["linux-image-amd64", "systemd-sysv", "udev", "dbus", "runc"];
/// Emulation is about twenty times slower than the host, which the timeouts of Kubernetes do not allow for.
/// The kernel is told that the processor counts at 20 GHz, so the guest's clock runs several times slower too.
const SLOW_CLOCK: &str = "tsc_early_khz=20000000 tsc=reliable clocksource=tsc";

pub(super) fn run(cache: &Cache) -> Result<()> {
    packages::install(&["e2fsprogs"])?;
    // Debian 12's QEMU is much slower at finding code that it has translated.
    let emulator = cache.ensure("tools", "qemu-system", &Key::new("qemu 1").with(SUITE), "", |root| {
        packages::extract(cache, SUITE, "amd64", &["qemu-system-x86"], root)
    })?;
    let system = system(cache)?;
    let programs = RigPrograms::ensure(cache, KUBERNETES)?;
    let images = images::template::ensure(cache, &programs, &images::for_demo(cache)?)?;
    let parts = RigParts { programs, images };

    let home = cache.path("guest");
    cache::remove(&home)?;
    let (disk, shared) = (home.join("disk"), home.join("shared"));
    fs::create_dir_all(&shared).context("making the guest's directory")?;
    fs::write(shared.join(PARTS), serde_json::to_vec(&parts)?).context("describing the rig's parts")?;
    write_disk(cache, &system, &parts, &disk)?;

    let booted = command::run("run the guest", qemu(&emulator, &system, &disk, &shared));
    cache::remove(&disk)?;
    booted?;
    print!("{}", fs::read_to_string(shared.join("output")).unwrap_or_default());
    ensure!(shared.join(PASSED).exists(), "the guest has failed; its logs are in {}", shared.display());
    Ok(())
}

/// Returns the directory with the guest's operating system.
fn system(cache: &Cache) -> Result<PathBuf> {
    let include = format!("--include={},{}", SYSTEM.join(","), packages::NEEDED.join(","));
    cache.ensure("tools", "guest", &Key::new("guest 1").with(SUITE).with(&include), "", |root| {
        let mut install = command::command("mmdebstrap", ["--variant=minbase", &include]);
        install.args(["--aptopt=Acquire::Check-Valid-Until \"false\"", SUITE]).arg(root);
        command::run(&format!("install Debian {SUITE} for the guest"), install)
    })
}

fn write_disk(cache: &Cache, system: &Path, parts: &RigParts, disk: &Path) -> Result<()> {
    let root = disk.with_extension("root");
    command::output(command::command("cp", ["--archive", "--link"]).arg(system).arg(&root))?;
    let (xtask, checkout) = (checkout::own_program()?, checkout::root().canonicalize()?);
    let RigPrograms { kube, etcd, helm, .. } = &parts.programs;
    let NodePrograms { containerd, coredns, provisioner } = parts.programs.for_nodes()?;
    let mut copy = command::command("cp", ["--archive", "--parents"]);
    copy.args([&xtask, kube, etcd, containerd, helm, coredns, provisioner, &parts.images]);
    copy.args(["charts", "crds", "examples", "xtask/Cargo.toml"].map(|name| checkout.join(name)));
    // coreutils 9.1 looks for the parents of an absolute path in the working directory.
    command::output(copy.arg(&root).current_dir("/"))?;

    let unit = format!(
        "[Unit]\nSuccessAction=poweroff-force\nFailureAction=poweroff-force\nRequiresMountsFor={SHARED}\n\
         [Service]\nType=oneshot\nStandardOutput=journal+console\n\
         Environment=HOME=/root \"MATRIARCH_CACHE={}\" \"CARGO_MANIFEST_DIR={}/xtask\"\n\
         ExecStart=\"{}\" guest\n",
        cache.root().display(),
        checkout.display(),
        xtask.display()
    );
    // The other files are hard links into the cache, so these must be new ones.
    for (file, text) in [
        ("etc/systemd/system/test.service", unit),
        ("etc/fstab", format!("shared {SHARED} 9p trans=virtio 0 0\n")),
    ] {
        cache::remove(&root.join(file))?;
        fs_err::write(root.join(file), text)?;
    }
    let mut format = command::command("mke2fs", ["-q", "-t", "ext4", "-E", "lazy_itable_init=0", "-d"]);
    format.arg(&root).arg(disk).arg("12G");
    command::run("write the guest's disk", format)?;
    cache::remove(&root)
}

fn qemu(emulator: &Path, system: &Path, disk: &Path, shared: &Path) -> Command {
    let processors = std::thread::available_parallelism().map_or(2, usize::from).min(8);
    // If xtask is killed, so is the guest.
    let mut qemu = command::command("setpriv", ["--pdeathsig=KILL"]);
    let libraries = emulator.join("usr/lib/x86_64-linux-gnu");
    qemu.arg(libraries.join("ld-linux-x86-64.so.2")).arg("--library-path").arg(&libraries);
    qemu.arg(emulator.join("usr/bin/qemu-system-x86_64"));
    for firmware in ["usr/share/qemu", "usr/share/seabios"] {
        qemu.arg("-L").arg(emulator.join(firmware));
    }
    qemu.args(["-accel", "tcg,thread=multi,tb-size=2048", "-cpu", "Westmere", "-m", "8G"]);
    qemu.args(["-smp", &processors.to_string(), "-nodefaults", "-display", "none", "-no-reboot"]);
    qemu.args(["-serial", "stdio", "-device", "virtio-rng-pci"]);
    qemu.arg("-kernel").arg(system.join("vmlinuz")).arg("-initrd").arg(system.join("initrd.img"));
    qemu.arg("-append").arg(format!(
        "root=/dev/vda rw console=ttyS0 quiet panic=-1 mitigations=off {SLOW_CLOCK} systemd.wants=test.service \
         systemd.mask=serial-getty@ttyS0.service systemd.debug_shell=ttyS1"
    ));
    // A root shell for whoever looks into a failure.
    qemu.arg("-serial").arg(format!("unix:{},server,nowait", disk.with_file_name("shell").display()));
    qemu.arg("-drive").arg(format!("file={},format=raw,if=virtio,cache=unsafe", disk.display()));
    qemu.arg("-virtfs").arg(format!("local,path={},mount_tag=shared,security_model=none", shared.display()));
    qemu
}
