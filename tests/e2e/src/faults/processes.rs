//! Sends signals to processes of a container, from inside it or from its node.
//!
//! A process is found by the identifier of its container in its control group, and by its command line. PID 1 cannot be
//! stopped from inside its container, so processes are stopped from the node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::api::AttachParams;
use tokio::io::AsyncReadExt;

use super::Victim;
use crate::world::World;

/// Timeout of a command inside a container.
const EXEC: Duration = Duration::from_secs(20);

/// Runs a command in a member's PostgreSQL container and returns its standard output.
pub(crate) async fn exec(world: &World, namespace: &str, pod: &str, command: &[&str]) -> Result<String> {
    exec_in(world, namespace, pod, names::CONTAINER, command).await
}

async fn exec_in(
    world: &World,
    namespace: &str,
    pod: &str,
    container: &str,
    command: &[&str],
) -> Result<String> {
    let run = async {
        let parameters = AttachParams::default().container(container).stdout(true).stderr(true);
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
    tokio::time::timeout(EXEC, run)
        .await
        .with_context(|| format!("{command:?} in {pod}: longer than {EXEC:?}"))?
        .with_context(|| format!("{command:?} in {pod}"))
}

/// A signal to the postmaster alone.
pub(super) async fn signal_postmaster(world: &World, victim: &Victim, signal: &str) -> Result<()> {
    let script = format!("kill -{signal} \"$(head -n 1 {}/postmaster.pid)\"", victim.pgdata);
    let command = ["sh", "-c", &script];
    exec_in(world, &victim.namespace, &victim.pod, &victim.container, &command).await.map(drop)
}

/// Stops every process of the victim's container whose command line matches this pattern of a shell.
pub(super) async fn stop(world: &World, victim: &Victim, pattern: &str) -> Result<()> {
    let script = each_process(
        &victim.container_id,
        &format!(
            "case \"$(tr '\\0' ' ' < /proc/$pid/cmdline 2>/dev/null)\" in {pattern}) kill -STOP $pid && echo $pid;; esac"
        ),
    )?;
    let stopped = world.rig(&["shell", &victim.node, "sh", "-c", &script]).await?;
    ensure!(!stopped.trim().is_empty(), "no process of {} matches {pattern}", victim.pod);
    Ok(())
}

/// Kills one process of the victim's container whose command line matches this pattern of a shell.
pub(super) async fn kill_one(world: &World, victim: &Victim, pattern: &str) -> Result<()> {
    let script = each_process(
        &victim.container_id,
        &format!(
            "case \"$(tr '\\0' ' ' < /proc/$pid/cmdline 2>/dev/null)\" in {pattern}) kill -KILL $pid && echo $pid && break;; esac"
        ),
    )?;
    let killed = world.rig(&["shell", &victim.node, "sh", "-c", &script]).await?;
    ensure!(!killed.trim().is_empty(), "no process of {} matches {pattern}", victim.pod);
    Ok(())
}

/// Kills the shim of a container, which is the parent of its PID 1.
pub(super) async fn kill_shim(world: &World, victim: &Victim) -> Result<()> {
    let act = "case \"$(grep NSpid /proc/$pid/status 2>/dev/null)\" in *[!0-9]1) \
               kill -KILL \"$(sed -n 's/^PPid:[[:space:]]*//p' /proc/$pid/status)\" && echo $pid;; esac";
    let killed =
        world.rig(&["shell", &victim.node, "sh", "-c", &each_process(&victim.container_id, act)?]).await?;
    ensure!(!killed.trim().is_empty(), "no PID 1 in {}", victim.pod);
    Ok(())
}

/// Sends a signal to the kubelet of a node.
pub(super) async fn signal_kubelet(world: &World, node: &str, signal: &str) -> Result<()> {
    let script = format!(
        "for file in /proc/[0-9]*/cmdline; do \
         case \"$(tr '\\0' ' ' < $file 2>/dev/null)\" in kubelet' '*|*/kubelet' '*|*/kube' kubelet '*) \
         pid=${{file#/proc/}}; kill -{signal} ${{pid%/cmdline}} && echo done;; esac; done"
    );
    let done = world.rig(&["shell", node, "sh", "-c", &script]).await?;
    ensure!(!done.trim().is_empty(), "no kubelet runs on {node}");
    Ok(())
}

/// Resumes all stopped processes of a container, if it still exists.
pub(super) async fn resume(world: &World, node: &str, container_id: &str) -> Result<()> {
    let act = "case \"$(cat /proc/$pid/stat 2>/dev/null)\" in *') T '*) kill -CONT $pid;; esac";
    let script = format!("{}; true", each_process(container_id, act)?);
    world.rig(&["shell", node, "sh", "-c", &script]).await.map(drop)
}

/// Freezes a container or thaws it. A container that is gone is an error only when it should be frozen.
pub(super) async fn freeze(world: &World, node: &str, container_id: &str, frozen: bool) -> Result<()> {
    let id = parse_container_id(container_id)?;
    let (old, new) = if frozen { ("FROZEN", "1") } else { ("THAWED", "0") };
    // Machines with cgroup v2 have another file than those with v1. A machine with both has the pods in v1.
    let script = format!(
        "groups=$(find /sys/fs/cgroup -type d -name '*{id}*' 2>/dev/null); done=; \
         for group in $groups; do test -e $group/freezer.state && echo {old} > $group/freezer.state && done=1; done; \
         test -n \"$done\" || for group in $groups; do test -e $group/cgroup.freeze && echo {new} > $group/cgroup.freeze && done=1; done; \
         echo \"$done\""
    );
    let done = world.rig(&["shell", node, "sh", "-c", &script]).await?;
    ensure!(!frozen || done.trim() == "1", "no control group of {id} can be frozen");
    Ok(())
}

fn each_process(container_id: &str, act: &str) -> Result<String> {
    let id = parse_container_id(container_id)?;
    Ok(format!("for pid in $(grep -l {id} /proc/[0-9]*/cgroup 2>/dev/null | cut -d/ -f3); do {act}; done"))
}

/// Returns the identifier without its scheme. It becomes part of a script, so only hexadecimal digits are allowed.
fn parse_container_id(id: &str) -> Result<&str> {
    let id = id.rsplit('/').next().unwrap_or_default();
    ensure!(
        id.len() >= 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "{id} is not a container's id"
    );
    Ok(id)
}

/// Kills all processes of a container in one command, PID 1 first: the kernel then ends the others at once, as when the
/// whole group runs out of memory, and no process can notice that a child died. `id` is the one in the status of the
/// pod. Fails when fewer than `least` processes were killed.
pub(crate) async fn kill_container(world: &World, node: &str, id: &str, least: usize) -> Result<()> {
    let id = parse_container_id(id)?;
    // The list is sorted as text, so PID 1 must be looked for: the last number in its NSpid is 1. Backends that end
    // while the list is read are no failure.
    let script = format!(
        "pids=$(grep -l {id} /proc/[0-9]*/cgroup 2>/dev/null | cut -d/ -f3); first=; rest=; \
         for pid in $pids; do \
         case \"$(grep NSpid /proc/$pid/status 2>/dev/null)\" in *[!0-9]1) first=\"$first $pid\";; *) rest=\"$rest $pid\";; esac; \
         done; \
         test -n \"$first\" && {{ kill -9 $first $rest 2>/dev/null; echo $first $rest; }}"
    );
    let killed = world.rig(&["shell", node, "sh", "-c", &script]).await?;
    ensure!(killed.split_whitespace().count() >= least, "killed only [{}]", killed.trim());
    Ok(())
}
