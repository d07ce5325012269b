//! Hurts a member's volume with `rig volume`.

use anyhow::Result;

use super::{Victim, volumes};
use crate::world::E2eWorld;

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
