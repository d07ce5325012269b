//! Starts the rig, or repairs one of which something has died. Doing it again changes nothing.
//!
//! A first start that fails shows the end of the log of what failed and takes everything down again; a repair that fails
//! leaves what runs. No test breaks a component on purpose; every run of the end-to-end tests starts one that works.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::Signal;

use super::addresses::Stack;
use super::layout::{Layout, MOST_NODES, Node, Setup, host_cgroup};
use super::{api_faults, cgroup, control, down, net, node, pki, process, relay, status};
use crate::command;
use crate::golang::{KUBERNETES, Programs};
use crate::{images, packages};

/// How long nodes may take from their start to `Ready`.
const READY: Duration = Duration::from_secs(120);

/// What to start.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Wanted {
    /// How many nodes; 3, or as many as there are. With 0 there is a control plane and nothing that runs a pod.
    #[arg(long)]
    nodes: Option<u8>,
    /// Version of Kubernetes; the pinned one, or the running one.
    #[arg(long)]
    kubernetes: Option<String>,
    /// The IP families of pods and Services; IPv4, or those of the running rig.
    #[arg(long, value_enum)]
    ip_family: Option<Stack>,
    /// The DNS domain of Services; cluster.local, or that of the running rig.
    #[arg(long)]
    cluster_domain: Option<String>,
    /// Let etcd wait for the disk, as benchmarks of failover want it.
    #[arg(long)]
    fsync: bool,
}

/// Starts the rig.
pub(crate) fn run(layout: &Layout, wanted: &Wanted) -> Result<()> {
    let started = Instant::now();
    let _lock = down::lock(layout)?;
    let existing = match layout.setup()? {
        Some(setup) if setup.complete => Some(setup),
        _ => None,
    };
    if let Some(setup) = &existing {
        same(setup, wanted)?;
    }
    let setup = if let Some(setup) = existing {
        if status::healthy(layout, &setup) {
            status::introduce(layout, &setup);
            return Ok(());
        }
        eprintln!("… something of the rig has ended; starting it again");
        setup
    } else {
        // Whatever an interrupted start or a crash has left.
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
    status::introduce(layout, &setup);
    Ok(())
}

/// Makes what is missing of programs and images before anything is started.
fn prepare(layout: &Layout, wanted: &Wanted) -> Result<Setup> {
    let nodes = wanted.nodes.unwrap_or(3);
    ensure!(nodes <= MOST_NODES, "at most {MOST_NODES} nodes, not {nodes}");
    let kubernetes = wanted.kubernetes.clone().unwrap_or_else(|| KUBERNETES.to_owned());
    packages::ensure_installed()?;
    let programs = Programs::ensure(layout.cache(), &kubernetes)?;
    let images = if nodes == 0 {
        PathBuf::new()
    } else {
        let archives = images::base(layout.cache())?;
        images::template::ensure(layout.cache(), &programs, &archives)?
    };
    let relay_port = relay::choose_port()?;
    let stack = wanted.ip_family.unwrap_or_default();
    let domain = wanted.cluster_domain.clone().unwrap_or_else(|| "cluster.local".to_owned());
    Ok(Setup {
        nodes,
        kubernetes,
        stack,
        domain,
        fsync: wanted.fsync,
        relay_port,
        programs,
        images,
        complete: false,
    })
}

fn same(setup: &Setup, wanted: &Wanted) -> Result<()> {
    let nodes = wanted.nodes.is_none_or(|nodes| nodes == setup.nodes);
    let version = wanted.kubernetes.as_ref().is_none_or(|version| *version == setup.kubernetes);
    let network = wanted.ip_family.is_none_or(|stack| stack == setup.stack)
        && wanted.cluster_domain.as_ref().is_none_or(|domain| *domain == setup.domain);
    ensure!(
        nodes && version && network && (!wanted.fsync || setup.fsync),
        "the rig runs with {} nodes, Kubernetes {}, {:?}, {}, fsync {}; take it down first",
        setup.nodes,
        setup.kubernetes,
        setup.stack,
        setup.domain,
        setup.fsync
    );
    Ok(())
}

fn ensure_all(layout: &Layout, setup: &Setup) -> Result<()> {
    layout.write_setup(setup)?;
    pki::create(layout, setup).context("making certificates")?;
    cgroup::create(&host_cgroup())?;
    net::create_control(setup.stack).context("making the control plane's network")?;
    mend(layout, setup)?;
    // A node that died is `Ready` until somebody misses it; only a new heartbeat counts.
    let dead: Vec<_> = setup.nodes().filter(|node| !node::running(layout, *node)).collect();
    let last: BTreeMap<Node, String> =
        dead.into_iter().filter_map(|node| Some((node, heartbeat(layout, setup, node).ok()?))).collect();
    // A node is slow to give birth to and needs no API server for it.
    thread::scope(|scope| {
        let births: Vec<_> = setup
            .nodes()
            .map(|node| {
                scope.spawn(move || {
                    node::start(layout, setup, node).with_context(|| format!("starting {}", node.name()))
                })
            })
            .collect();
        let plane = control::ensure(layout, setup);
        for birth in births {
            birth.join().map_err(|_| anyhow!("a thread died"))??;
        }
        plane
    })?;
    eprintln!("✓ the control plane is ready");
    for node in setup.nodes() {
        ready(layout, setup, node, last.get(&node))?;
    }
    control::all_alive(layout, setup)?;
    links(layout, &setup.programs)
}

/// Undoes every fault that somebody has made and not undone.
fn mend(layout: &Layout, setup: &Setup) -> Result<()> {
    for (_, process) in process::all_recorded(layout) {
        process.signal(Signal::CONT);
    }
    api_faults::clear(layout)?;
    for node in setup.nodes() {
        node::cut(layout, node, false)?;
        cgroup::thaw_all(&node.cgroup());
    }
    Ok(())
}

/// Waits until a node is `Ready`; says what its programs wrote when it is not.
fn ready(layout: &Layout, setup: &Setup, node: Node, last: Option<&String>) -> Result<()> {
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
        if !alive || started.elapsed() > READY {
            let logs = [name.clone(), format!("containerd-{name}"), format!("kubelet-{name}")];
            let logs =
                logs.map(|log| format!("the end of {log}'s log:\n  {}", control::end_of_log(layout, &log)));
            let what = if alive { "is not ready" } else { "died" };
            bail!("{name} {what}: {seen:?}\n{}", logs.join("\n"));
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// When a node was last heard of.
fn heartbeat(layout: &Layout, setup: &Setup, node: Node) -> Result<String> {
    let mut get = control::kubectl(layout, &setup.programs);
    get.args([
        "get",
        "lease",
        "--namespace=kube-node-lease",
        &node.name(),
        "-o",
        "jsonpath={.spec.renewTime}",
    ]);
    command::output(get.arg("--request-timeout=2s"))
}

/// Puts `kubectl` and `helm` where `rig env` points to.
fn links(layout: &Layout, programs: &Programs) -> Result<()> {
    let directory = layout.home().join("bin");
    std::fs::create_dir_all(&directory).context("creating the directory of programs")?;
    for (name, target) in [("kubectl", &programs.kube), ("helm", &programs.helm)] {
        let link = directory.join(name);
        crate::cache::remove(&link)?;
        std::os::unix::fs::symlink(target, &link).with_context(|| format!("linking {name}"))?;
    }
    Ok(())
}
