//! Starts the rig, or repairs a running rig whose parts have died. A healthy rig is left unchanged.
//!
//! If a new rig fails to start, the error shows the log of the failed component, and the rig is removed. If a
//! repair fails, the rig keeps running. No test covers either case.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::Signal;

use super::addresses::Stack;
use super::layout::{MAX_NODES, RigLayout, RigNode, Setup, host_cgroup};
use super::stand_in::StandIn;
use super::{api_faults, cgroup, control, down, net, node, pki, process, relay, status};
use crate::cache::Cache;
use crate::command;
use crate::golang::{RigPrograms, default_kubernetes};
use crate::{images, packages};

/// How long a node may take to become `Ready`.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// The options of a new rig. A rig that is already running must match them.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct UpArguments {
    /// The number of nodes [default: 3, or that of the running rig]. With 0, only a control plane runs.
    #[arg(long)]
    nodes: Option<u8>,
    /// The version of Kubernetes [default: the newest packaged one if there is micromamba, or that of the running rig].
    #[arg(long)]
    kubernetes: Option<String>,
    /// The IP families of pods and Services [default: ipv4, or those of the running rig].
    #[arg(long, value_enum)]
    ip_family: Option<Stack>,
    /// The DNS domain of Services [default: cluster.local, or that of the running rig].
    #[arg(long)]
    cluster_domain: Option<String>,
    /// Imitate one trait of this platform [default: none, or that of the running rig].
    #[arg(long, value_enum)]
    stand_in: Option<StandIn>,
    /// Let etcd call fsync, which the failover benchmarks need.
    #[arg(long)]
    fsync: bool,
    /// Build nothing, and take the [`RigParts`] that this JSON file names.
    #[arg(long, hide = true)]
    parts: Option<PathBuf>,
}

/// What has to be built before a rig can start.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct RigParts {
    pub(crate) programs: RigPrograms,
    /// See [`Setup::images`].
    pub(crate) images: PathBuf,
}

impl RigParts {
    pub(crate) fn build(cache: &Cache, kubernetes: &str, nodes: u8) -> Result<Self> {
        if nodes == 0 {
            return Ok(Self {
                programs: RigPrograms::without_nodes(cache, kubernetes)?,
                images: PathBuf::new(),
            });
        }
        packages::runc()?;
        let programs = RigPrograms::ensure(cache, kubernetes)?;
        let images = images::template::ensure(cache, &programs, &images::base(cache)?)?;
        Ok(Self { programs, images })
    }
}

pub(crate) fn run(layout: &RigLayout, wanted: &UpArguments) -> Result<()> {
    let started = Instant::now();
    let _lock = down::lock(layout)?;
    let setup = if let Some(setup) = layout.setup()?.filter(|setup| setup.complete) {
        check_matches(&setup, wanted)?;
        if status::healthy(layout, &setup) {
            status::print_usage_hint(layout, &setup);
            return Ok(());
        }
        eprintln!("… the rig is not healthy; repairing it");
        setup
    } else {
        // Remove the remains of an interrupted start or a crash.
        down::clear(layout)?;
        prepare(layout, wanted)?
    };
    let first = !setup.complete;
    if let Err(error) = ensure_all(layout, &setup) {
        if !first {
            return Err(error.context("the rig could not be repaired; `cargo xtask rig down` removes it"));
        }
        return Err(match down::clear(layout) {
            Ok(()) => error.context("the rig did not start; nothing of it is left running"),
            Err(left) => {
                error.context(format!("the rig did not start, and not all of it could be removed: {left:#}"))
            }
        });
    }
    layout.write_setup(&Setup { complete: true, ..setup.clone() })?;
    eprintln!("✓ {} nodes are ready ({:.1} s)", setup.nodes, started.elapsed().as_secs_f64());
    status::print_usage_hint(layout, &setup);
    Ok(())
}

/// Builds the missing programs and images, and returns the setup of a new rig.
fn prepare(layout: &RigLayout, wanted: &UpArguments) -> Result<Setup> {
    let nodes = wanted.nodes.unwrap_or(3);
    ensure!(nodes <= MAX_NODES, "at most {MAX_NODES} nodes, not {nodes}");
    let kubernetes = wanted.kubernetes.clone().unwrap_or_else(|| default_kubernetes().to_owned());
    packages::ensure_installed()?;
    let RigParts { mut programs, images } = match &wanted.parts {
        Some(file) => serde_json::from_slice(&std::fs::read(file)?).context("reading the rig's parts")?,
        None => RigParts::build(layout.cache(), &kubernetes, nodes)?,
    };
    let stand_in = wanted.stand_in;
    ensure!(stand_in.is_none() || nodes > 0, "a stand-in needs a node");
    if stand_in == Some(StandIn::K3s) {
        programs.etcd = crate::golang::kine(layout.cache())?;
    }
    let relay_port = relay::choose_port()?;
    let stack = wanted.ip_family.unwrap_or_default();
    let domain = wanted.cluster_domain.clone().unwrap_or_else(|| "cluster.local".to_owned());
    let fsync = wanted.fsync;
    Ok(Setup {
        nodes,
        kubernetes,
        stack,
        domain,
        stand_in,
        fsync,
        relay_port,
        programs,
        images,
        complete: false,
    })
}

fn check_matches(setup: &Setup, wanted: &UpArguments) -> Result<()> {
    let nodes = wanted.nodes.is_none_or(|nodes| nodes == setup.nodes);
    let version = wanted.kubernetes.as_ref().is_none_or(|version| *version == setup.kubernetes);
    let network = wanted.ip_family.is_none_or(|stack| stack == setup.stack)
        && wanted.cluster_domain.as_ref().is_none_or(|domain| *domain == setup.domain);
    let stand_in = wanted.stand_in.is_none() || wanted.stand_in == setup.stand_in;
    let matches = nodes && version && network && stand_in && (!wanted.fsync || setup.fsync);
    let Setup { nodes, kubernetes, stack, domain, stand_in, fsync, .. } = setup;
    ensure!(
        matches,
        "the rig runs with {nodes} nodes, Kubernetes {kubernetes}, {stack:?}, {domain}, fsync {fsync}, \
         stand-in {stand_in:?}; take it down first"
    );
    Ok(())
}

fn ensure_all(layout: &RigLayout, setup: &Setup) -> Result<()> {
    layout.write_setup(setup)?;
    pki::create(layout, setup).context("making certificates")?;
    cgroup::create(&host_cgroup())?;
    if setup.nodes > 0 {
        net::load_bridge_filter()?;
    }
    net::create_control(setup.stack).context("making the control plane's network")?;
    undo_faults(layout, setup)?;
    // A dead node stays `Ready` until its heartbeat times out. So remember its last heartbeat: only a newer
    // one proves that the node has restarted.
    let dead: Vec<_> = setup.nodes().filter(|node| !node::running(layout, *node)).collect();
    let last: BTreeMap<RigNode, String> =
        dead.into_iter().filter_map(|node| Some((node, heartbeat(layout, setup, node).ok()?))).collect();
    // Start the nodes in parallel with the control plane. Nodes start slowly and need no API server at first.
    thread::scope(|scope| {
        let starts: Vec<_> = setup
            .nodes()
            .map(|node| {
                scope.spawn(move || {
                    node::start(layout, setup, node).with_context(|| format!("starting {}", node.name()))
                })
            })
            .collect();
        let plane = control::ensure(layout, setup);
        for start in starts {
            start.join().map_err(|_| anyhow!("a thread died"))??;
        }
        plane
    })?;
    eprintln!("✓ the control plane is ready");
    for node in setup.nodes() {
        wait_until_ready(layout, setup, node, last.get(&node))?;
    }
    control::all_alive(layout, setup)?;
    if let Some(stand_in) = setup.stand_in {
        stand_in.wait_until_in_effect(layout, setup)?;
    }
    link_programs(layout, &setup.programs)
}

fn undo_faults(layout: &RigLayout, setup: &Setup) -> Result<()> {
    for process in process::all_recorded(layout) {
        process.signal(Signal::CONT);
    }
    api_faults::clear(layout)?;
    for node in setup.nodes() {
        node::cut(layout, node, false)?;
        cgroup::thaw_all(&node.cgroup());
    }
    Ok(())
}

/// Waits until a node is `Ready` and has a heartbeat newer than `last`. An error includes the node's logs.
fn wait_until_ready(layout: &RigLayout, setup: &Setup, node: RigNode, last: Option<&String>) -> Result<()> {
    let name = node.name();
    let started = Instant::now();
    loop {
        let mut get = control::kubectl(layout, &setup.programs);
        let condition = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}"#;
        get.args(["get", "node", &name, "-o", condition, "--request-timeout=5s"]);
        let seen = command::output(&mut get);
        let beats = || last.is_none_or(|last| heartbeat(layout, setup, node).is_ok_and(|now| now != *last));
        if seen.as_deref().is_ok_and(|status| status == "True") && beats() {
            return Ok(());
        }
        let alive = node::running(layout, node);
        if !alive || started.elapsed() > READY_TIMEOUT {
            let logs = [name.clone(), format!("containerd-{name}"), format!("kubelet-{name}")];
            let logs =
                logs.map(|log| format!("the end of {log}'s log:\n  {}", control::end_of_log(layout, &log)));
            let what = if alive { "is not ready" } else { "died" };
            bail!("{name} {what}: {seen:?}\n{}", logs.join("\n"));
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// Returns the `renewTime` of the node's Lease.
fn heartbeat(layout: &RigLayout, setup: &Setup, node: RigNode) -> Result<String> {
    let mut get = control::kubectl(layout, &setup.programs);
    get.args(["get", "lease", "--namespace=kube-node-lease", &node.name()]);
    command::output(get.args(["-o", "jsonpath={.spec.renewTime}", "--request-timeout=2s"]))
}

/// Links `kubectl` and `helm` into the directory that `rig env` adds to `PATH`.
fn link_programs(layout: &RigLayout, programs: &RigPrograms) -> Result<()> {
    let directory = layout.home().join("bin");
    fs_err::create_dir_all(&directory)?;
    for (name, target) in [("kubectl", &programs.kube), ("helm", &programs.helm)] {
        let link = directory.join(name);
        crate::cache::remove(&link)?;
        std::os::unix::fs::symlink(target, &link).with_context(|| format!("linking {name}"))?;
    }
    Ok(())
}
