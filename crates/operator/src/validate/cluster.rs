//! A cluster whose spec was accepted. [`crate::build`] takes no other type.

use std::collections::{BTreeMap, BTreeSet};

use api::{PostgresCluster, PostgresClusterSpec, SuperuserLogin, conditions::reasons, names};
use k8s_openapi::{api::core::v1::PodTemplateSpec, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::{Resource as _, ResourceExt as _};

use crate::{config::Platform, dereference::choices::Choices};

/// A cluster whose spec was accepted, with everything chosen that the user left out.
#[derive(Clone, Debug)]
pub struct ValidatedCluster {
    /// A DNS label of at most 40 characters.
    pub name: String,
    pub namespace: String,
    /// UID of the PostgresCluster that exists now.
    pub uid: String,
    /// The UID that identifies the data: that of the PostgresCluster in which it was created.
    pub identity: String,
    pub generation: i64,
    pub spec: PostgresClusterSpec,
    /// What was chosen for fields that the user left out (K24).
    pub choices: Choices,
    /// Image of PostgreSQL in force: the user's, else the chosen one.
    pub image: String,
    /// Parameters of PostgreSQL, checked, as text.
    pub parameters: BTreeMap<String, String>,
    /// The user's pod template, typed.
    pub pod_template: Option<PodTemplateSpec>,
    /// Why that pod template is refused. The last good one stays in force then.
    pub pod_template_refusal: Option<String>,
    /// The value of the annotation that requests a restart of all members.
    pub restarted_at: Option<String>,
    /// The value of the annotation that requests another certificate authority.
    pub rotate_ca: Option<String>,
    /// Members for which that rotation does not wait.
    pub rotate_ca_without: BTreeSet<String>,
    pub platform: Platform,
    /// A promotion that a user forces.
    pub promote: Option<api::settings::ForcedPromotion>,
    /// The reference that owned objects carry.
    pub owner: OwnerReference,
}

impl ValidatedCluster {
    /// Name of the Service that leads to the leader.
    pub fn write_service(&self) -> String {
        self.spec.services.write_name(&self.name)
    }

    /// Name of the Service that leads to the standbys.
    pub fn read_service(&self) -> String {
        self.spec.services.read_name(&self.name)
    }

    pub fn superuser_login(&self) -> SuperuserLogin {
        self.spec.postgres.superuser_login.unwrap_or(self.choices.superuser_login)
    }

    /// Why the superuser logs in over the network although the spec does not say so: reason and message for a
    /// condition.
    pub fn superuser_over_network(&self) -> Option<(&'static str, String)> {
        match self.spec.postgres.superuser_login {
            None if self.choices.superuser_login == SuperuserLogin::Network => Some((
                reasons::KEPT_FROM_BEFORE,
                "the superuser postgres logs in over the network, because this cluster is older than spec.postgres.superuserLogin; write local there to end that, or network to keep it".to_owned(),
            )),
            Some(SuperuserLogin::Local) if self.choices.agent_revision == 0 => Some((
                reasons::AGENT_TOO_OLD,
                format!(
                    "the members' agent is older than spec.postgres.superuserLogin and still lets the superuser postgres in over the network; replace the members: kubectl annotate postgrescluster {} {}=\"$(date -u +%FT%TZ)\" --overwrite",
                    self.name,
                    names::labels::RESTARTED_AT
                ),
            )),
            _ => None,
        }
    }

    /// Names of the pods with ordinals below `replicas`.
    pub fn pods(&self, replicas: u32) -> Vec<String> {
        (0..replicas).map(|ordinal| names::pod(&self.name, ordinal)).collect()
    }
}

/// The reference by which an object belongs to a cluster; `None` for one that no API server has seen.
pub fn owner_reference(cluster: &PostgresCluster) -> Option<OwnerReference> {
    Some(OwnerReference {
        api_version: PostgresCluster::api_version(&()).into_owned(),
        kind: PostgresCluster::kind(&()).into_owned(),
        name: cluster.name_any(),
        uid: cluster.uid()?,
        controller: Some(true),
        // Deletion is ordered by a finalizer; blocking would need a right on the subresource `finalizers`.
        block_owner_deletion: None,
    })
}
