//! Builds the note that the members' volume claims carry for a later cluster of the same name.

use api::{SuperuserLogin, settings::Replay};

use crate::{
    dereference::{ObservedCluster, volume_note::VolumeNote},
    validate::cluster::ValidatedCluster,
};

pub fn build(cluster: &ValidatedCluster, observed: &ObservedCluster) -> VolumeNote {
    let held = observed.facts.pools.iter().filter(|pool| pool.replay != Replay::Delayed);
    VolumeNote {
        version: observed.is_version_known().then_some(cluster.choices.version),
        // A later spec without the field gets network logins only if they are both in effect and the default.
        superuser_login: match cluster.superuser_login() {
            SuperuserLogin::Local => SuperuserLogin::Local,
            SuperuserLogin::Network => cluster.choices.superuser_login,
        },
        assigned_user: cluster.choices.assigned_user,
        origin: observed.data_origin(),
        upgrade: cluster.choices.upgrade.clone(),
        held_pools: held.map(|pool| pool.id.name().to_owned()).collect(),
    }
}
