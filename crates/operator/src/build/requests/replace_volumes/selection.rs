//! Finds the claims that differ from the spec, and stores which of them a request replaces.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use crate::{
    dereference::{ObservedCluster, claims, facts::is_bound},
    digest::short_digest,
    validate::{cluster::ValidatedCluster, pool::ValidatedPool},
};

/// The key in the ConfigMap of the templates.
const KEY: &str = "replaced-volumes";

/// A claim that asks for more than its pool's size, or for another class.
pub(super) struct OldVolume<'a> {
    pub(super) pod: String,
    pub(super) uid: String,
    pub(super) claim: &'a PersistentVolumeClaim,
    pub(super) pool: ValidatedPool,
}

impl<'a> OldVolume<'a> {
    /// Includes the claims of removed members, but not those of removed pools.
    pub(super) fn find_all(observed: &'a ObservedCluster, cluster: &ValidatedCluster) -> Vec<Self> {
        let mut found = Vec::new();
        for pool in [&cluster.default_pool()].into_iter().chain(&cluster.pools) {
            for claim in observed.objects.claims_of(&cluster.name, &pool.id) {
                let differs =
                    claims::request(claim) > Some(pool.storage.size) || has_other_class(claim, pool);
                if differs
                    && is_bound(claim)
                    && let Some((pod, uid)) = claims::pod_of(claim).zip(claim.uid())
                {
                    found.push(Self { pod: pod.to_owned(), uid, claim, pool: pool.clone() });
                }
            }
        }
        found
    }

    pub(super) fn shrinks(&self) -> bool {
        claims::capacity(self.claim).is_none_or(|size| size > self.pool.storage.size)
    }
}

pub(super) fn has_other_class(claim: &PersistentVolumeClaim, pool: &ValidatedPool) -> bool {
    pool.storage.storage_class.as_ref().is_some_and(|class| claims::storage_class(claim) != Some(class))
}

/// The claims that one request replaces. They are selected once, because a driver that rounds sizes up makes
/// new claims differ from the spec too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Selection {
    /// A digest of the annotation's value.
    request: String,
    /// The UIDs of the claims, by pod.
    pub(super) claims: BTreeMap<String, String>,
}

impl Selection {
    pub(super) fn new(request: &str, volumes: &[OldVolume<'_>]) -> Self {
        let claims = volumes.iter().map(|it| (it.pod.clone(), it.uid.clone())).collect();
        Self { request: short_digest(request), claims }
    }

    pub(super) fn stored_for(request: &str, observed: &ObservedCluster) -> Option<Self> {
        let text = observed.objects.templates.as_ref()?.data.as_ref()?.get(KEY)?;
        serde_json::from_str::<Self>(text).ok().filter(|stored| stored.request == short_digest(request))
    }

    pub(super) fn to_entry(&self) -> Option<(String, String)> {
        Some((KEY.to_owned(), serde_json::to_string(self).ok()?))
    }

    pub(super) fn includes(&self, claim: &PersistentVolumeClaim) -> bool {
        self.claims.values().any(|uid| claim.metadata.uid.as_ref() == Some(uid))
    }
}
