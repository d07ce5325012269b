//! What a later cluster of the same name must know about the data, noted on the members' volume claims.
//!
//! A deleted cluster leaves its claims behind, but not the ConfigMap with the operator's choices. The Lease
//! stays too, but members can write it, and so could forge a note there (K24).

use std::collections::BTreeSet;

use api::{Bootstrap, PostgresClusterSpec, SuperuserLogin, names::labels};
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

use super::{ObservedCluster, major_upgrade::UpgradeTarget, objects::ObservedObjects};

/// Existing claims have this note as JSON, so a new field needs a serde default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeNote {
    /// The major version of the data. `None` while it is only a guess.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<i32>,
    /// Where the superuser may log in from if a later spec does not say.
    pub superuser_login: SuperuserLogin,
    /// Whether the platform assigns the user that owns the files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub assigned_user: bool,
    /// `None` if the cluster that made the data was deleted under an operator that wrote no notes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<DataOrigin>,
    /// A major upgrade that may have overtaken `version`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeTarget>,
    /// The pools whose shadows are held.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub held_pools: BTreeSet<String>,
}

/// The parts of the spec that are used only to make the data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataOrigin {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
    pub bootstrap: Bootstrap,
}

impl DataOrigin {
    pub fn of(spec: &PostgresClusterSpec) -> Self {
        let mut bootstrap = spec.bootstrap.clone();
        // Inline SQL could exceed what the annotations of a claim may hold.
        bootstrap.init.sql.retain(|file| file.text.is_none());
        // These options do not change which data a restore gives.
        if let Some(restore) = &mut bootstrap.restore {
            (restore.checks, restore.skip_verification, restore.allow_missing_database) =
                (Vec::new(), false, false);
            restore.rehearsal = None;
        }
        Self { storage_class: spec.storage.storage_class.clone(), bootstrap }
    }
}

impl ObservedObjects {
    /// The notes of the claims that hold the cluster's data.
    pub(super) fn volume_notes(&self) -> Vec<VolumeNote> {
        let identity = self.data_identity();
        let of_data =
            self.claims.iter().filter(|claim| claim.labels().get(labels::CLUSTER_UID) == identity.as_ref());
        let notes = of_data.filter_map(|claim| claim.annotations().get(labels::VOLUME_NOTE));
        notes.filter_map(|text| serde_json::from_str(text).ok()).collect()
    }
}

impl ObservedCluster {
    /// Whether the cluster has data, or may have some.
    pub fn has_data(&self) -> bool {
        !self.facts.leadership.is_uninitialised() && !self.objects.is_new_cluster()
    }

    /// Whether the data is older than this PostgresCluster.
    pub fn has_adopted_data(&self) -> bool {
        // A cluster that adopts a record without data keeps the earlier UID, but makes the data itself.
        let has_made_data =
            self.cluster.status.as_ref().is_some_and(|it| it.restored.is_some() || it.import.is_some());
        let is_of_another = self.objects.data_identity().is_some_and(|uid| Some(uid) != self.cluster.uid());
        self.has_data() && is_of_another && !has_made_data
    }

    /// If the operator was interrupted while it changed the notes, one that keeps the superuser local wins.
    pub fn volume_note(&self) -> Option<VolumeNote> {
        let notes = self.objects.volume_notes().into_iter();
        notes.min_by_key(|note| note.superuser_login == SuperuserLogin::Network)
    }

    /// What the data was made with, or is being made with. `None` if that is not known.
    pub fn data_origin(&self) -> Option<DataOrigin> {
        let noted = self.volume_note().and_then(|note| note.origin).filter(|_| self.has_data());
        noted.or_else(|| (!self.has_adopted_data()).then(|| DataOrigin::of(&self.cluster.spec)))
    }

    /// False for adopted data without a note, until PostgreSQL has run on it.
    pub fn is_version_known(&self) -> bool {
        !self.has_adopted_data()
            || self.facts.leadership.accepts_writes()
            || self.volume_note().is_some_and(|note| note.version.is_some())
    }
}
