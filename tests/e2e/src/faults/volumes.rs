//! Erases a member's volume, or replaces it with a small disk, by running commands on the member's node.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api::names;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Api;

use super::{Victim, cordon, freeze, kill_container, processes, set_unschedulable};
use crate::cluster::{Cluster, HEAL_TIMEOUT};
use crate::snapshot::{ClusterSnapshot, MemberPod};
use crate::world::E2eWorld;

/// Deletes everything on the volume and kills the container. The container is frozen meanwhile, so that no
/// process writes to the empty volume.
pub(super) async fn erase(world: &E2eWorld, victim: &Victim) -> Result<()> {
    let directory = directory(world, victim).await?;
    freeze(world, victim).await?;
    let emptied = world.rig(&["shell", &victim.node, "find", &directory, "-mindepth", "1", "-delete"]).await;
    emptied.with_context(|| format!("empty the volume of {}", victim.pod))?;
    // Frozen processes die only when they are thawed, so thaw the container after the kill.
    kill_container(world, &victim.node, &victim.container_id, 3).await?;
    processes::freeze(world, &victim.node, &victim.container_id, false).await
}

/// A volume with a small file system of its own.
#[derive(Debug)]
pub(crate) struct SmallDisk {
    node: String,
    directory: String,
}

impl SmallDisk {
    /// Moves a standby's data to a disk with `free_mib` MiB free, and replaces the standby's pod.
    pub(crate) async fn replace(
        world: &E2eWorld,
        cluster: &Cluster,
        member: &MemberPod,
        free_mib: u32,
    ) -> Result<Self> {
        let victim = Victim::of(cluster, member)?;
        let disk = Self { directory: directory(world, &victim).await?, node: victim.node.clone() };
        cordon(world, &disk.node).await?;
        cluster.delete_pod(world, &member.name, None).await?;
        let is_gone =
            |seen: &ClusterSnapshot| seen.member(&member.name).is_none_or(|next| next.uid != member.uid);
        cluster.wait_until(world, "the standby's pod is gone", HEAL_TIMEOUT, is_gone).await?;
        // Mount a tmpfs with a copy of the data over the volume's directory.
        let script = format!(
            "set -e; used=$(du -sm {0} | cut -f1); mkdir {0}.small; \
             mount -t tmpfs -o size=$((used + {free_mib}))m tmpfs {0}.small; cp -a {0}/. {0}.small/; \
             chown --reference={0} {0}.small; chmod --reference={0} {0}.small; mount --bind {0}.small {0}",
            disk.directory
        );
        world.shell(&disk.node, &script).await.context("put a small disk there")?;
        set_unschedulable(world, &disk.node, false).await?;
        Ok(disk)
    }

    pub(crate) async fn fill(&self, world: &E2eWorld) -> Result<()> {
        let script = format!("dd if=/dev/zero of={0}/filler bs=64k 2>/dev/null; df -m {0}", self.directory);
        world.shell(&self.node, &script).await.context("fill the disk").map(|seen| world.say(seen.trim()))
    }

    pub(crate) async fn free(&self, world: &E2eWorld) -> Result<()> {
        world.shell(&self.node, &format!("rm -f {}/filler", self.directory)).await.map(drop)
    }

    /// Unmounts the disk and discards its content. The volume then shows its outdated data from before
    /// `replace`, so no member may use the volume afterwards.
    pub(crate) async fn remove(self, world: &E2eWorld) -> Result<()> {
        let script = format!("umount -l {0} {0}.small; rm -rf {0}.small", self.directory);
        world.shell(&self.node, &script).await.map(drop)
    }
}

/// The name of the persistent volume.
pub(super) async fn name_of(world: &E2eWorld, victim: &Victim) -> Result<String> {
    let claim = names::data_claim(&victim.pod);
    let claims: Api<PersistentVolumeClaim> = world.api(&victim.namespace);
    let found = claims.get(&claim).await.with_context(|| format!("look for {claim}"))?;
    found.spec.and_then(|spec| spec.volume_name).context("the claim has no volume")
}

async fn directory(world: &E2eWorld, victim: &Victim) -> Result<String> {
    let name = name_of(world, victim).await?;
    let volume = Api::<PersistentVolume>::all(world.client.clone()).get(&name).await;
    let volume = volume.with_context(|| format!("look for {name}"))?;
    let path = volume.spec.and_then(|spec| spec.local).context("the volume is not a local one")?.path;
    ensure_own_directory(&name, &path)?;
    Ok(path)
}

/// Fails unless `path` is the directory of the volume `name`. This guards [`erase`], which empties `path`.
fn ensure_own_directory(name: &str, path: &str) -> Result<()> {
    let path = Path::new(path);
    let plain = !path.components().any(|part| part.as_os_str() == "..");
    ensure!(
        name.starts_with("pvc-") && path.is_absolute() && plain && path.ends_with(name),
        "{} is not the directory of {name}",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_volumes_own_directory_is_ever_emptied() {
        assert!(ensure_own_directory("pvc-1", "/run/volumes/pvc-1").is_ok());
        for (name, path) in [
            ("pvc-1", "/run/volumes"),
            ("pvc-1", "/"),
            ("pvc-1", "/run/volumes/pvc-1/.."),
            ("pvc-1", "pvc-1"),
            ("run", "/run"),
            ("", "/run/volumes/pvc-1"),
        ] {
            assert!(ensure_own_directory(name, path).is_err(), "{name} {path}");
        }
    }
}
