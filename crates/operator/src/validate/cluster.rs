//! The result of a successful validation, from which [`crate::build`] builds all objects.

use std::collections::{BTreeMap, BTreeSet};

use api::{PostgresClusterSpec, Size, SuperuserLogin, health::Reason};
use k8s_openapi::{api::core::v1::PodTemplateSpec, apimachinery::pkg::apis::meta::v1::OwnerReference};

use super::{growth::Growth, pool::ValidatedPool};
use crate::{
    config::Platform,
    dereference::{choices::Choices, major_upgrade::ObservedUpgrade, pool_facts::PoolFacts},
};

/// A cluster whose spec was accepted, with all omitted values filled in.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct ValidatedCluster {
    /// A DNS label of at most 40 characters.
    pub name: String,
    pub namespace: String,
    /// UID of the PostgresCluster that exists now.
    pub uid: String,
    /// The UID of the PostgresCluster that created the data. It differs from `uid` if the cluster was deleted
    /// and recreated on retained volumes.
    pub identity: String,
    pub generation: i64,
    pub spec: PostgresClusterSpec,
    /// The values that the operator chose for fields that the user left out (K24).
    pub choices: Choices,
    /// The PostgreSQL image to run: `spec.image`, or else the operator's choice.
    pub image: String,
    /// The size of a new member's volume: `spec.storage.size`, or more if an existing volume is larger.
    pub volume_size: Size,
    pub growth: Growth,
    pub parameters: BTreeMap<String, String>,
    /// The pools of `spec.pools`.
    pub pools: Vec<ValidatedPool>,
    /// The state of these pools, and of removed pools whose members have not ended yet.
    pub observed_pools: Vec<PoolFacts>,
    pub observed_upgrade: Option<ObservedUpgrade>,
    /// Whether the roll-out before a major upgrade could lose a logical slot.
    pub upgrade_endangers_slots: bool,
    pub pod_template: Option<PodTemplateSpec>,
    /// Why `pod_template` is refused. If this is set, members keep the last pod template that worked.
    pub pod_template_refusal: Option<String>,
    /// The value of the annotation that requests a restart of all members.
    pub restarted_at: Option<String>,
    /// The earlier backups whose writes the cluster's first data may lack.
    pub ignore_backups: Option<String>,
    /// The value of the annotation that requests a rotation of the certificate authority.
    pub rotate_ca: Option<String>,
    /// Members that a rotation of the certificate authority does not wait for, even if they are running.
    pub rotate_ca_without: BTreeSet<String>,
    /// Whether members must serve session proxies: `spec.proxy` is set, or its proxies have not ended yet.
    pub has_proxy: bool,
    /// Whether at least two members of the default pool are ready.
    pub has_ready_standby: bool,
    /// Whether the spec asks for the mode `async`, or the members may still be in it.
    pub may_be_async: bool,
    pub platform: Platform,
    pub owner: OwnerReference,
}

impl ValidatedCluster {
    pub fn write_service(&self) -> String {
        self.spec.services.write_name(&self.name)
    }

    pub fn read_service(&self) -> String {
        self.spec.services.read_name(&self.name)
    }

    pub fn superuser_login(&self) -> SuperuserLogin {
        self.spec.postgres.superuser_login.unwrap_or(self.choices.superuser_login)
    }

    /// Returns the reason and message of a status condition if the superuser can log in over the network
    /// although the spec does not ask for that.
    pub fn superuser_over_network(&self) -> Option<(Reason, String)> {
        let is_kept = self.spec.postgres.superuser_login.is_none()
            && self.choices.superuser_login == SuperuserLogin::Network;
        let message = "the superuser postgres logs in over the network, because this cluster is older than spec.postgres.superuserLogin; write local there to end that, or network to keep it";
        is_kept.then(|| (Reason::KeptFromBefore, message.to_owned()))
    }
}
