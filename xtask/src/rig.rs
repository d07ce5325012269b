//! The rig: a real Kubernetes with several nodes on this machine, in isolated network namespaces.
//!
//! `up` builds missing programs and starts the rig. `down` removes the rig completely. The other commands
//! inspect the rig or inject faults. By default, the rig's files are in `$MATRIARCH_CACHE/rig`.

mod addresses;
mod api_faults;
mod boot;
mod cgroup;
mod control;
mod down;
mod etcd;
mod layout;
mod net;
mod node;
mod pki;
mod process;
mod relay;
mod stand_in;
mod started;
mod status;
mod up;
mod volume;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{Subcommand, ValueEnum};
use rustix::process::Signal;

use crate::cache::Cache;
use crate::golang::RigPrograms;
use crate::{command, files};
pub(crate) use layout::CONTROL_PLANE_RIG;
use layout::{RigLayout, RigNode};
pub(crate) use net::load_bridge_filter;
pub(crate) use started::StartedRig;
pub(crate) use up::RigParts;

/// Selects the action to perform on the rig.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: RigCommand,
}

#[derive(Subcommand)]
enum RigCommand {
    /// Start the rig, or restart the parts that have died. Builds missing programs and images first.
    Up(up::UpArguments),
    /// Remove the rig with all its processes, namespaces, mounts and control groups.
    Down,
    /// Show the state of every part. Fails unless all are healthy.
    Status,
    /// Print the environment variables that point kubectl and Helm to the rig.
    Env,
    /// Run kubectl as the administrator.
    Kubectl {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run Helm as the administrator.
    Helm {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run a shell, or another program, inside a node.
    Shell {
        node: RigNode,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<String>,
    },
    /// Inject a fault into a node, or undo it.
    Node {
        #[arg(value_enum)]
        fault: NodeFault,
        node: RigNode,
    },
    /// Inject a fault into a part of the control plane, or undo it.
    Control {
        #[arg(value_enum)]
        fault: ControlFault,
        #[arg(value_enum)]
        part: ControlPart,
    },
    /// Inject a fault into a volume of the storage class `sized`, or undo it.
    Volume {
        /// The name of the persistent volume.
        name: String,
        #[command(subcommand)]
        action: volume::VolumeAction,
    },
    /// Take a snapshot of etcd, or restore it.
    Etcd {
        #[command(subcommand)]
        action: etcd::EtcdAction,
    },
    /// Show the log of a component. Without a component, list the components that have a log.
    Logs {
        component: Option<String>,
        /// Keep printing as the log grows.
        #[arg(long, short)]
        follow: bool,
        /// How many lines to show.
        #[arg(long, short = 'n', default_value_t = 100)]
        lines: u32,
    },
    #[command(hide = true)]
    Relay,
    #[command(hide = true)]
    Answer {
        #[arg(value_enum)]
        fault: api_faults::ApiFault,
    },
    #[command(hide = true)]
    Boot { node: RigNode },
}

#[derive(Clone, Copy, ValueEnum)]
enum NodeFault {
    /// Disconnect the node from the network.
    Cut,
    /// Reconnect the node.
    Heal,
    /// Kill all processes of the node. Its volumes keep even what was not flushed.
    Kill,
    /// Like `kill`, but volumes of the storage class `sized` lose what was not flushed.
    PowerCut,
    /// Boot the node again.
    Start,
    /// Freeze all pods of the node.
    Freeze,
    /// Thaw the pods of the node.
    Thaw,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ControlFault {
    /// Send SIGSTOP. Connections are then accepted but never answered.
    Stop,
    /// Send SIGCONT to undo `stop`.
    Cont,
    /// Send SIGKILL.
    Kill,
    /// Start every part that is not running.
    Start,
    /// API server only: delay every response to a pod by two seconds.
    Slow,
    /// API server only: the same with three seconds.
    Slower,
    /// API server only: refuse one in three requests from pods, with 409, 429 or 500.
    Fail,
    /// API server only: undo `slow`, `slower` and `fail`.
    Calm,
}

#[derive(Clone, Copy, ValueEnum)]
enum ControlPart {
    Etcd,
    Apiserver,
    ControllerManager,
    Scheduler,
}

pub(crate) fn run(arguments: Arguments) -> Result<ExitCode> {
    layout::check_instance()?;
    let layout = RigLayout::new(Cache::open()?);
    match arguments.action {
        RigCommand::Up(wanted) => up::run(&layout, &wanted)?,
        RigCommand::Down => down::run(&layout)?,
        RigCommand::Status => return status::run(&layout),
        RigCommand::Env => {
            layout.running()?;
            println!("export KUBECONFIG={}", layout.kubeconfig().display());
            println!("export PATH={}:$PATH", layout.home().join("bin").display());
        }
        RigCommand::Kubectl { arguments } => {
            let mut kubectl = control::kubectl(&layout, &programs(&layout)?);
            return command::replace(kubectl.args(arguments));
        }
        RigCommand::Helm { arguments } => {
            let mut helm = command::command(&programs(&layout)?.helm, arguments);
            return command::replace(helm.env("KUBECONFIG", layout.kubeconfig()));
        }
        RigCommand::Shell { node, command } => {
            let mut inside = node::inside(&layout, node)?;
            let command = if command.is_empty() { vec!["bash".to_owned()] } else { command };
            inside.args(command).env("CONTAINERD_NAMESPACE", "k8s.io");
            let path = std::env::var("PATH").unwrap_or_default();
            inside.env("PATH", format!("{}:{path}", programs(&layout)?.for_nodes()?.containerd.display()));
            return command::replace(&mut inside);
        }
        RigCommand::Node { fault, node } => break_node(&layout, fault, node)?,
        RigCommand::Control { fault, part } => break_control(&layout, fault, part)?,
        RigCommand::Volume { name, action } => volume::run(&layout, &name, action)?,
        RigCommand::Etcd { action } => etcd::run(&layout, action)?,
        RigCommand::Logs { component, follow, lines } => return logs(&layout, component, follow, lines),
        RigCommand::Relay => match relay::run(&layout)? {},
        RigCommand::Answer { fault } => match api_faults::run(&layout, fault)? {},
        RigCommand::Boot { node } => match boot::run(&layout, node)? {},
    }
    Ok(ExitCode::SUCCESS)
}

fn break_control(layout: &RigLayout, fault: ControlFault, part: ControlPart) -> Result<()> {
    let setup = layout.running()?;
    let signal = match fault {
        ControlFault::Stop => Signal::STOP,
        ControlFault::Cont => Signal::CONT,
        ControlFault::Kill => Signal::KILL,
        ControlFault::Start => return control::ensure(layout, &setup),
        ControlFault::Slow | ControlFault::Slower | ControlFault::Fail | ControlFault::Calm => {
            ensure!(matches!(part, ControlPart::Apiserver), "this fault applies only to the API server");
            return match fault {
                ControlFault::Slow => api_faults::inject(layout, api_faults::ApiFault::Slow),
                ControlFault::Slower => api_faults::inject(layout, api_faults::ApiFault::Slower),
                ControlFault::Fail => api_faults::inject(layout, api_faults::ApiFault::Failing),
                _ => api_faults::clear(layout),
            };
        }
    };
    let part = part.to_possible_value().context("a part without a name")?;
    let name = part.get_name();
    process::running(layout, name).with_context(|| format!("{name} does not run"))?.signal(signal);
    Ok(())
}

pub(crate) fn kubeconfig() -> Result<PathBuf> {
    Ok(RigLayout::new(Cache::open()?).kubeconfig())
}

pub(crate) fn load_images(cache: &Cache, archives: &[PathBuf]) -> Result<()> {
    let layout = RigLayout::new(cache.clone());
    let setup = layout.running()?;
    let ctr = programs(&layout)?.for_nodes()?.containerd.join("ctr");
    std::thread::scope(|scope| {
        let loads: Vec<_> = setup
            .nodes()
            .filter(|node| node::running(&layout, *node))
            .map(|node| {
                let (layout, ctr) = (&layout, &ctr);
                scope.spawn(move || {
                    for archive in archives {
                        let mut import = node::inside(layout, node)?;
                        import.arg(ctr).args(["--namespace", "k8s.io", "images", "import"]).arg(archive);
                        command::output(&mut import)
                            .with_context(|| format!("loading images into {}", node.name()))?;
                    }
                    Ok(())
                })
            })
            .collect();
        loads.into_iter().try_for_each(|load| load.join().unwrap_or_else(|_| bail!("a thread died")))
    })
}

fn break_node(layout: &RigLayout, fault: NodeFault, node: RigNode) -> Result<()> {
    let setup = layout.running()?;
    ensure!(node.0 <= setup.nodes, "there is no {}; the rig has {} nodes", node.name(), setup.nodes);
    match fault {
        NodeFault::Cut => node::cut(layout, node, true),
        NodeFault::Heal => node::cut(layout, node, false),
        NodeFault::Kill => node::kill(layout, node),
        NodeFault::PowerCut => volume::cut_power(layout, node),
        NodeFault::Start => {
            let _lock = down::lock(layout)?;
            node::start(layout, &setup, node)
        }
        NodeFault::Freeze => cgroup::freeze(&node.cgroup(), true),
        NodeFault::Thaw => cgroup::freeze(&node.cgroup(), false),
    }
}

fn programs(layout: &RigLayout) -> Result<RigPrograms> {
    Ok(layout.running()?.programs)
}

fn logs(layout: &RigLayout, component: Option<String>, follow: bool, lines: u32) -> Result<ExitCode> {
    let live = layout.path("log");
    let directory = if live.exists() { live } else { layout.home().join("last-log") };
    let Some(component) = component else {
        ensure!(directory.exists(), "there are no logs");
        println!("{}", files::names(&directory, ".log").join("\n"));
        return Ok(ExitCode::SUCCESS);
    };
    let mut tail = command::command("tail", ["-n", &lines.to_string()]);
    tail.args(follow.then_some("-F"));
    command::replace(tail.arg("--").arg(directory.join(format!("{component}.log"))))
}
