//! Sends signals to a container's processes, either from inside the container or from its node.
//!
//! A process is found by the container ID in its cgroup and by its command line. Most signals are sent from
//! the node, because PID 1 ignores a SIGSTOP or SIGKILL from inside its container.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::AttachParams;
use tokio::io::AsyncReadExt;

use super::Victim;
use crate::world::E2eWorld;

const EXEC_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a command in a member's PostgreSQL container and returns its standard output.
pub(crate) async fn exec(world: &E2eWorld, namespace: &str, pod: &str, command: &[&str]) -> Result<String> {
    exec_within(world, namespace, pod, command, EXEC_TIMEOUT).await
}

pub(crate) async fn exec_within(
    world: &E2eWorld,
    namespace: &str,
    pod: &str,
    command: &[&str],
    timeout: Duration,
) -> Result<String> {
    let run = async {
        let parameters = AttachParams::default().container(names::CONTAINER).stdout(true).stderr(true);
        let mut process = world.api::<Pod>(namespace).exec(pod, command.iter().copied(), &parameters).await?;
        let (mut out, mut err) = (String::new(), String::new());
        let (stdout, stderr) = (process.stdout(), process.stderr());
        let status = process.take_status();
        let read_out = async {
            match stdout {
                Some(mut stream) => stream.read_to_string(&mut out).await,
                None => Ok(0),
            }
        };
        let read_err = async {
            match stderr {
                Some(mut stream) => stream.read_to_string(&mut err).await,
                None => Ok(0),
            }
        };
        tokio::try_join!(read_out, read_err)?;
        if let Some(status) = status
            && let Some(status) = status.await
        {
            ensure!(
                status.status.as_deref() == Some("Success"),
                "{}: {}",
                status.message.unwrap_or_default(),
                err.trim()
            );
        }
        Ok(out)
    };
    tokio::time::timeout(timeout, run)
        .await
        .with_context(|| format!("{command:?} in {pod}: longer than {timeout:?}"))?
        .with_context(|| format!("{command:?} in {pod}"))
}

pub(super) async fn signal_postmaster(world: &E2eWorld, victim: &Victim, signal: &str) -> Result<()> {
    let script = format!("kill -{signal} \"$(head -n 1 {}/postmaster.pid)\"", victim.pgdata);
    exec(world, &victim.namespace, &victim.pod, &["sh", "-c", &script]).await.map(drop)
}

/// Sends SIGSTOP to each process whose command line matches the shell `pattern`, in the victim's container.
pub(super) async fn stop(world: &E2eWorld, victim: &Victim, pattern: &str) -> Result<()> {
    act_on_matching(world, victim, pattern, "kill -STOP $pid && echo $pid").await
}

/// Kills one process whose command line matches the shell `pattern`, in the victim's container.
pub(super) async fn kill_one(world: &E2eWorld, victim: &Victim, pattern: &str) -> Result<()> {
    act_on_matching(world, victim, pattern, "kill -KILL $pid && echo $pid && break").await
}

/// Runs the shell command `act` for each process that matches `pattern`. `act` must print to report success.
async fn act_on_matching(world: &E2eWorld, victim: &Victim, pattern: &str, act: &str) -> Result<()> {
    let act = format!("case \"$(tr '\\0' ' ' < /proc/$pid/cmdline 2>/dev/null)\" in {pattern}) {act};; esac");
    let printed = world.shell(&victim.node, &each_process(&victim.container_id, &act)?).await?;
    ensure!(!printed.trim().is_empty(), "no process of {} matches {pattern}", victim.pod);
    Ok(())
}

/// Kills the container runtime's shim process, which is the parent of the container's PID 1.
pub(super) async fn kill_shim(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let act = "case \"$(grep NSpid /proc/$pid/status 2>/dev/null)\" in *[!0-9]1) \
               kill -KILL \"$(sed -n 's/^PPid:[[:space:]]*//p' /proc/$pid/status)\" && echo $pid;; esac";
    let killed = world.shell(&victim.node, &each_process(&victim.container_id, act)?).await?;
    ensure!(!killed.trim().is_empty(), "no PID 1 in {}", victim.pod);
    Ok(())
}

pub(super) async fn signal_kubelet(world: &E2eWorld, node: &str, signal: &str) -> Result<()> {
    let script = format!(
        "for file in /proc/[0-9]*/cmdline; do \
         case \"$(tr '\\0' ' ' < $file 2>/dev/null)\" in kubelet' '*|*/kubelet' '*|*/kube' kubelet '*) \
         pid=${{file#/proc/}}; kill -{signal} ${{pid%/cmdline}} && echo done;; esac; done"
    );
    let done = world.shell(node, &script).await?;
    ensure!(!done.trim().is_empty(), "no kubelet runs on {node}");
    Ok(())
}

/// Sends SIGCONT to all stopped processes of a container. Does nothing if the container is gone.
pub(super) async fn resume(world: &E2eWorld, node: &str, container_id: &str) -> Result<()> {
    let act = "case \"$(cat /proc/$pid/stat 2>/dev/null)\" in *') T '*) kill -CONT $pid;; esac";
    let script = format!("{}; true", each_process(container_id, act)?);
    world.shell(node, &script).await.map(drop)
}

/// Freezes or thaws a container with the cgroup freezer. Thawing succeeds even if the container is gone.
pub(super) async fn freeze(world: &E2eWorld, node: &str, container_id: &str, frozen: bool) -> Result<()> {
    let id = parse_container_id(container_id)?;
    let (old, new) = if frozen { ("FROZEN", "1") } else { ("THAWED", "0") };
    // cgroup v1 and v2 use different files. Try v1 first: a machine with both versions puts pods in v1.
    let script = format!(
        "groups=$(find /sys/fs/cgroup -type d -name '*{id}*' 2>/dev/null); done=; \
         for group in $groups; do test -e $group/freezer.state && echo {old} > $group/freezer.state && done=1; done; \
         test -n \"$done\" || for group in $groups; do test -e $group/cgroup.freeze && echo {new} > $group/cgroup.freeze && done=1; done; \
         echo \"$done\""
    );
    let done = world.shell(node, &script).await?;
    ensure!(!frozen || done.trim() == "1", "no control group of {id} can be frozen");
    Ok(())
}

/// Limits a container to a twentieth of a core, or lifts the limit. Lifting succeeds even if it is gone.
pub(super) async fn starve(world: &E2eWorld, node: &str, container_id: &str, starved: bool) -> Result<()> {
    let id = parse_container_id(container_id)?;
    let (old, new, period) = if starved { ("25000", "25000", 500_000) } else { ("-1", "max", 100_000) };
    let script = format!(
        "for group in $(find /sys/fs/cgroup -type d -name '*{id}*' 2>/dev/null); do \
         test -e $group/cpu.cfs_quota_us && echo {period} > $group/cpu.cfs_period_us && echo {old} > $group/cpu.cfs_quota_us && echo done; \
         test -e $group/cpu.max && echo {new} {period} > $group/cpu.max && echo done; \
         done; true"
    );
    let done = world.shell(node, &script).await?;
    ensure!(!starved || !done.trim().is_empty(), "no control group of {id} has a CPU quota");
    Ok(())
}

fn each_process(container_id: &str, act: &str) -> Result<String> {
    let id = parse_container_id(container_id)?;
    Ok(format!("for pid in $(grep -l {id} /proc/[0-9]*/cgroup 2>/dev/null | cut -d/ -f3); do {act}; done"))
}

/// Strips a prefix such as `containerd://`. Allows only hex digits, because the ID goes into a script.
fn parse_container_id(id: &str) -> Result<&str> {
    let id = id.rsplit('/').next().unwrap_or_default();
    ensure!(
        id.len() >= 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "{id} is not a container's id"
    );
    Ok(id)
}

/// Kills all processes of a container, as the kernel does when the whole cgroup runs out of memory. PID 1
/// dies first, so that no process can notice the death of a child. `id` is the container ID from the pod's
/// status. Fails if fewer than `least` processes were killed.
pub(crate) async fn kill_container(world: &E2eWorld, node: &str, id: &str, least: usize) -> Result<()> {
    let id = parse_container_id(id)?;
    // The node sees other PIDs than the container. So the script finds the container's PID 1 by its NSpid
    // line, whose last number is 1. It ignores errors of `kill`, because backends may exit in the meantime.
    let script = format!(
        "pids=$(grep -l {id} /proc/[0-9]*/cgroup 2>/dev/null | cut -d/ -f3); first=; rest=; \
         for pid in $pids; do \
         case \"$(grep NSpid /proc/$pid/status 2>/dev/null)\" in *[!0-9]1) first=\"$first $pid\";; *) rest=\"$rest $pid\";; esac; \
         done; \
         test -n \"$first\" && {{ kill -9 $first $rest 2>/dev/null; echo $first $rest; }}"
    );
    let killed = world.shell(node, &script).await?;
    ensure!(killed.split_whitespace().count() >= least, "killed only [{}]", killed.trim());
    Ok(())
}
