//! Builds the rig's programs from the Go modules in `xtask/rig/go`, whose `go.sum` files pin every version.
//! The results are cached by the hash of each module.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use crate::cache::{Cache, Key};
use crate::{command, conda, files, packages};

/// The Kubernetes version whose Go module is checked in. Others come from conda-forge or need [`resolve`].
pub(crate) const KUBERNETES: &str = "1.36.4";

/// From this version on, Go fetches the tool chain that a module needs.
const GO_THAT_UPDATES: [u32; 3] = [1, 21, 0];

/// Go compiles these large packages without inlining, to save build time. The other packages keep inlining,
/// because the API server would otherwise need 50% more CPU time.
const WITHOUT_INLINING: [&str; 5] =
    ["k8s.io/client-go", "k8s.io/kubernetes", "k8s.io/kubectl", "sigs.k8s.io/kustomize", "helm.sh"];

const CONTAINERD_PROGRAMS: &[(&str, &str)] = &[
    ("containerd", "github.com/containerd/containerd/v2/cmd/containerd"),
    ("containerd-shim-runc-v2", "github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2"),
    ("ctr", "github.com/containerd/containerd/v2/cmd/ctr"),
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RigPrograms {
    /// One executable for all of Kubernetes and `kubectl`. Its first argument selects the program.
    pub(crate) kube: PathBuf,
    pub(crate) etcd: PathBuf,
    pub(crate) helm: PathBuf,
    /// `None` for a rig without nodes.
    #[serde(flatten)]
    for_nodes: Option<NodePrograms>,
}

/// The programs that only pods need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodePrograms {
    /// The directory of `containerd`, `containerd-shim-runc-v2` and `ctr`.
    pub(crate) containerd: PathBuf,
    pub(crate) coredns: PathBuf,
    pub(crate) provisioner: PathBuf,
}

struct GoModule {
    name: &'static str,
    files: Vec<(&'static str, String)>,
    /// File name and package of each program.
    programs: &'static [(&'static str, &'static str)],
    tags: &'static str,
    linker_flags: String,
}

macro_rules! module {
    ($name:literal, $($file:literal),+) => {
        vec![$(($file, include_str!(concat!("../rig/go/", $name, "/", $file)).to_owned())),+]
    };
}

impl RigPrograms {
    pub(crate) fn without_nodes(cache: &Cache, kubernetes: &str) -> Result<Self> {
        let kube = if conda::has_kubernetes(kubernetes) {
            conda::kubernetes(cache, kubernetes)?
        } else {
            kube(kubernetes)?.ensure(cache)?.join("kube")
        };
        let etcd = packages::of_trixie(cache, "etcd", &["etcd-server"])?.join("usr/bin/etcd");
        Ok(Self { kube, etcd, helm: helm(cache)?, for_nodes: None })
    }

    pub(crate) fn for_nodes(&self) -> Result<&NodePrograms> {
        self.for_nodes.as_ref().context("this rig has no nodes")
    }

    /// Builds the missing programs one at a time, because each build uses all processors.
    pub(crate) fn ensure(cache: &Cache, kubernetes: &str) -> Result<Self> {
        let control_plane = Self::without_nodes(cache, kubernetes)?;
        let build = |module: &GoModule| module.ensure(cache);
        let containerd = build(&GoModule {
            tags: "no_btrfs,no_zfs,no_devmapper",
            ..GoModule::new("containerd", cluster_files(), CONTAINERD_PROGRAMS)
        })?;
        let coredns = build(&GoModule::new("coredns", cluster_files(), &[("coredns", "./coredns")]))?;
        let provisioner = GoModule::new("provisioner", cluster_files(), &[("provisioner", "./provisioner")]);
        let provisioner = build(&provisioner)?.join("provisioner");
        let for_nodes = Some(NodePrograms { containerd, coredns: coredns.join("coredns"), provisioner });
        Ok(Self { for_nodes, ..control_plane })
    }
}

/// The newest packaged version where packages can be installed, because compiling one takes ten minutes.
pub(crate) fn default_kubernetes() -> &'static str {
    if conda::has_kubernetes(conda::NEWEST_KUBERNETES) { conda::NEWEST_KUBERNETES } else { KUBERNETES }
}

/// Kubernetes, containerd, CoreDNS and Helm share a module, so that Go compiles common libraries once.
fn cluster_files() -> Vec<(&'static str, String)> {
    module!(
        "cluster",
        "go.mod",
        "go.sum",
        "kube/main.go",
        "provisioner/main.go",
        "provisioner/disk.go",
        "coredns/main.go"
    )
}

/// Provides Helm without the rig's other programs, for rendering charts without a cluster.
pub(crate) fn helm(cache: &Cache) -> Result<PathBuf> {
    if conda::is_available() {
        return Ok(conda::ensure(cache, "helm", &[conda::HELM])?.join("helm"));
    }
    let module = GoModule::new("helm", cluster_files(), &[("helm", "helm.sh/helm/v4/cmd/helm")]);
    Ok(module.ensure(cache)?.join("helm"))
}

/// An S3 server that keeps objects as files, for the tests of backups.
pub(crate) fn s3_server(cache: &Cache) -> Result<PathBuf> {
    let files = module!("versitygw", "go.mod", "go.sum");
    let module =
        GoModule::new("versitygw", files, &[("versitygw", "github.com/versity/versitygw/cmd/versitygw")]);
    Ok(module.ensure(cache)?.join("versitygw"))
}

/// The datastore of k3s, which answers like etcd.
pub(crate) fn kine(cache: &Cache) -> Result<PathBuf> {
    let files = module!("kine", "go.mod", "go.sum");
    Ok(GoModule::new("kine", files, &[("kine", "github.com/k3s-io/kine")]).ensure(cache)?.join("kine"))
}

/// A program that judges an object as Helm, Flux and Argo CD do.
pub(crate) fn health_judge(cache: &Cache) -> Result<PathBuf> {
    let files = module!("health", "go.mod", "go.sum", "main.go");
    Ok(GoModule::new("health", files, &[("health", ".")]).ensure(cache)?.join("health"))
}

/// An emulator of Google Cloud Storage, for the tests of backups.
pub(crate) fn gcs_server(cache: &Cache) -> Result<PathBuf> {
    let files = module!("gcs", "go.mod", "go.sum", "main.go");
    let module = GoModule { tags: "disable_grpc_modules", ..GoModule::new("gcs", files, &[("gcs", ".")]) };
    Ok(module.ensure(cache)?.join("gcs"))
}

/// Returns the program `go`. If the machine has none that is new enough, one is put into the cache.
pub(crate) fn compiler(cache: &Cache) -> Result<PathBuf> {
    let installed = command::output(&mut command::command("go", ["env", "GOVERSION"]));
    if installed.map_or_default(|text| version_numbers(&text)) < GO_THAT_UPDATES {
        // Debian 12's own Go is too old for that.
        return Ok(packages::of_trixie(cache, "go", &["golang-1.24-go"])?.join("usr/lib/go-1.24/bin/go"));
    }
    Ok("go".into())
}

/// Reads a version such as `go1.26.3`.
fn version_numbers(version: &str) -> [u32; 3] {
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok());
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}

/// Returns the module for a version of Kubernetes. For a version other than [`KUBERNETES`], it has no
/// `go.sum` and only a stub `go.mod`, which [`resolve`] completes.
fn kube(version: &str) -> Result<GoModule> {
    let [major, minor, _patch] = version.split('.').collect::<Vec<_>>()[..] else {
        bail!("a Kubernetes version looks like {KUBERNETES}, not like {version}");
    };
    ensure!(major == "1" && minor.parse::<u32>().is_ok(), "no such Kubernetes version: {version}");
    let mut files = cluster_files();
    if version != KUBERNETES {
        files.retain(|(name, _)| name.starts_with("kube/"));
        files.push(("go.mod", format!("module rig.test/kube\n\n// Kubernetes {version}\n")));
    }
    let mut linker_flags = "-s -w".to_owned();
    // Without these Go variables, the API server reports v0.0.0, which fails Helm's `kubeVersion` check.
    for package in ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"] {
        for (variable, value) in
            [("gitVersion", format!("v{version}")), ("gitMajor", major.into()), ("gitMinor", minor.into())]
        {
            let _ = write!(linker_flags, " -X {package}.{variable}={value}");
        }
    }
    Ok(GoModule { name: "kube", files, programs: &[("kube", "./kube")], tags: "providerless", linker_flags })
}

impl GoModule {
    fn new(
        name: &'static str,
        files: Vec<(&'static str, String)>,
        programs: &'static [(&'static str, &'static str)],
    ) -> Self {
        Self { name, files, programs, tags: "", linker_flags: "-s -w".to_owned() }
    }

    fn ensure(&self, cache: &Cache) -> Result<PathBuf> {
        let compiler = compiler(cache)?;
        let toolchain = command::output(&mut command::command(&compiler, ["env", "GOVERSION"]))?;
        let mut key = Key::new("go 3").with(toolchain).with(self.tags).with(&self.linker_flags);
        for (name, text) in &self.files {
            key = key.with(name).with(text);
        }
        cache.ensure("bin", self.name, &key, "", |directory| self.build(&compiler, directory))
    }

    fn build(&self, compiler: &Path, directory: &Path) -> Result<()> {
        let source = tempfile::tempdir().context("making a directory for a Go module")?;
        for (name, text) in &self.files {
            files::write(source.path().join(name), text)?;
        }
        if !self.files.iter().any(|(name, _)| *name == "go.sum") {
            resolve(compiler, source.path(), self.files.iter().find(|(name, _)| *name == "go.mod"))?;
        }
        fs_err::create_dir_all(directory)?;
        for (program, package) in self.programs {
            let mut build = go(compiler, source.path(), "readonly");
            build.args(["build", "-v", "-trimpath", "-tags", self.tags, "-ldflags", &self.linker_flags]);
            if self.name != "kube" && conda::is_available() {
                // No API server shares these packages, and the other programs mostly wait.
                build.args(["-gcflags=all=-dwarf=false -N -l", "-gcflags=std=-dwarf=false"]);
            } else {
                build.arg("-gcflags=all=-dwarf=false");
                build.args(WITHOUT_INLINING.map(|root| format!("-gcflags={root}/...=-dwarf=false -l")));
            }
            build.arg("-o").arg(directory.join(program)).arg(package);
            command::run(&format!("build {program}"), build)?;
        }
        Ok(())
    }
}

/// Writes `go.mod` and `go.sum` of a Kubernetes version that is not checked in.
fn resolve(compiler: &Path, source: &Path, module: Option<&(&'static str, String)>) -> Result<()> {
    let version = module
        .and_then(|(_, text)| text.lines().find_map(|line| line.strip_prefix("// Kubernetes ")))
        .context("a module without go.sum must be Kubernetes")?;
    let mut download = go(compiler, source, "mod");
    download.args(["mod", "download", "-json", &format!("k8s.io/kubernetes@v{version}")]);
    let answer: serde_json::Value = serde_json::from_str(&command::output(&mut download)?)
        .context("reading what go mod download says")?;
    let theirs = answer["GoMod"].as_str().context("go mod download names no go.mod")?;
    let theirs = fs_err::read_to_string(theirs)?;
    let staging = version.replacen("1.", "0.", 1);
    let mut text = format!(
        "module rig.test/kube\n\ngo 1.26.0\n\ngodebug default=go1.26\n\nrequire k8s.io/kubernetes v{version}\n\nreplace (\n"
    );
    for line in theirs.lines() {
        if let Some((module, _)) = line.trim().split_once(" => ./staging/") {
            let _ = writeln!(text, "\t{module} => {module} v{staging}");
        }
    }
    text.push_str(")\n");
    fs_err::write(source.join("go.mod"), text)?;
    let mut tidy = go(compiler, source, "mod");
    tidy.args(["mod", "tidy"]);
    command::run(&format!("resolve the modules of Kubernetes {version}"), tidy)
}

pub(crate) fn go(compiler: &Path, directory: &Path, mode: &str) -> std::process::Command {
    let mut command = std::process::Command::new(compiler);
    command
        .current_dir(directory)
        .env("CGO_ENABLED", "0")
        .env("GOTOOLCHAIN", "auto")
        // The compiler runs faster if it collects garbage less often.
        .env("GOGC", "400")
        .env("GOFLAGS", format!("-mod={mode} -buildvcs=false"));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_go_are_compared_by_their_numbers() {
        assert!(version_numbers("go1.9\n") < GO_THAT_UPDATES);
        assert!(version_numbers("go1.27.5\n") > GO_THAT_UPDATES);
    }
}
