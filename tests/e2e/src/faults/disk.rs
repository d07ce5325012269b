//! Hurts a member's volume with `rig volume`.

use anyhow::Result;
use api::names;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::{Victim, volumes};
use crate::world::E2eWorld;

const FINALIZER: &str = "rig.test/hung";

/// A volume of the storage class [`Self::CLASS`].
#[derive(Debug)]
pub(crate) struct MemberDisk {
    volume: String,
    node: String,
}

impl MemberDisk {
    pub(crate) const CLASS: &str = "sized";

    pub(crate) async fn of(world: &E2eWorld, member: &Victim) -> Result<Self> {
        Ok(Self { volume: volumes::name_of(world, member).await?, node: member.node.clone() })
    }

    pub(crate) async fn hang(&self, world: &E2eWorld) -> Result<()> {
        self.hinder(world, &["hang"]).await
    }

    pub(crate) async fn slow_down(&self, world: &E2eWorld, mib_per_second: u32) -> Result<()> {
        self.hinder(world, &["slow", &mib_per_second.to_string()]).await
    }

    /// Ending this fault reboots the node.
    pub(crate) async fn fail(&self, world: &E2eWorld) -> Result<()> {
        world.active_faults.borrow_mut().nodes_with_failed_volumes.insert(self.node.clone());
        self.run(world, &["fail"]).await
    }

    /// Inverts one byte of a file below PGDATA.
    pub(crate) async fn damage(&self, world: &E2eWorld, file: &str, offset: u64) -> Result<()> {
        self.run(world, &["damage", &format!("pgdata/{file}"), &offset.to_string()]).await
    }

    /// The volume hangs while it is copied.
    pub(crate) async fn save(&self, world: &E2eWorld) -> Result<()> {
        self.hinder(world, &["save"]).await
    }

    /// The node must be off.
    pub(crate) async fn roll_back(&self, world: &E2eWorld) -> Result<()> {
        self.run(world, &["roll-back"]).await
    }

    async fn hinder(&self, world: &E2eWorld, action: &[&str]) -> Result<()> {
        world.active_faults.borrow_mut().hindered_volumes.insert(self.volume.clone());
        self.run(world, action).await
    }

    async fn run(&self, world: &E2eWorld, action: &[&str]) -> Result<()> {
        world.rig(&[&["volume", self.volume.as_str()], action].concat()).await.map(drop)
    }
}

/// Keeps a member's claim until the faults end, because the rig cannot thaw a volume that was deleted while
/// it hung. Fails if the claim is being deleted already.
pub(crate) async fn pin_claim(world: &E2eWorld, member: &Victim) -> Result<()> {
    let claim = names::data_claim(&member.pod);
    world.active_faults.borrow_mut().pinned_claims.insert((member.namespace.clone(), claim.clone()));
    let change = Patch::Strategic(json!({"metadata": {"finalizers": [FINALIZER]}}));
    let claims = world.api::<PersistentVolumeClaim>(&member.namespace);
    Ok(claims.patch(&claim, &PatchParams::default(), &change).await.map(drop)?)
}

pub(super) async fn release_claim(world: &E2eWorld, namespace: &str, claim: &str) -> Result<()> {
    let change = Patch::Strategic(json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}}));
    match world.api::<PersistentVolumeClaim>(namespace).patch(claim, &PatchParams::default(), &change).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        released => Ok(released.map(drop)?),
    }
}
