//! The Kubernetes objects of one cluster, as they were read.

use std::collections::BTreeMap;

use api::{
    MemberSettings,
    names::{self, labels},
};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    coordination::v1::Lease,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, PodSpec, PodTemplateSpec, Secret},
};
use kubernetes::{
    endpoint_slices::SliceState,
    nodes::{NodeLookup, VolumeHost},
    record::RecordRead,
};

use super::{
    proxy::{ObservedProxy, ProxySecrets},
    template_memory::{self, TemplateMemory},
};
use crate::host_access::host_access;

#[derive(Clone, Debug)]
pub struct ObservedObjects {
    pub record: RecordRead,
    pub stateful_set: Option<StatefulSet>,
    pub pods: Vec<Pod>,
    /// Volume claims of members and of former members.
    pub claims: Vec<PersistentVolumeClaim>,
    pub certificates: CertificateSecrets,
    pub superuser: Option<Secret>,
    /// The Secret with the application's password.
    pub app: Option<Secret>,
    /// Optional Secrets, by name: those that `spec.tls` names, and the Secret of the pgBackRest server that
    /// stores the cluster's backups on a volume.
    pub named_secrets: BTreeMap<String, Secret>,
    /// The cluster whose backups are restored. Fetched only while the new cluster has no data.
    pub restore_source: Option<Box<api::PostgresCluster>>,
    /// The nodes on which members run, by name.
    pub nodes: BTreeMap<String, NodeLookup>,
    /// The volume claims of unscheduled pods, by name, if their volume is tied to one node. Each entry holds
    /// the node label that the volume requires, and the node with that label.
    pub hosts: BTreeMap<String, (VolumeHost, NodeLookup)>,
    /// The newest Kubernetes warning event for each pod that is missing or does not start, by pod name.
    pub warnings: BTreeMap<String, String>,
    /// The resourceVersions of the ConfigMaps and Secrets that `spec.podTemplate` refers to.
    pub references: String,
    /// The ConfigMap `<cluster>-template`. It stores the last good pod template for rollbacks, and the values
    /// that the operator chose for omitted spec fields (`Choices`). Members cannot write it.
    pub templates: Option<ConfigMap>,
    /// The ConfigMap with the members' settings. Fetched only if `templates` holds no `Choices`, or if
    /// `spec.instances` is 0.
    pub settings: Option<ConfigMap>,
    /// The EndpointSlices with the cluster's label, by name.
    pub slices: BTreeMap<String, SliceState>,
    /// `None` unless the spec asks for a session proxy, or an earlier one may have left objects.
    pub proxy: Option<ObservedProxy>,
}

/// The Secrets of the certificate authority and of the certificates that it signs.
#[derive(Clone, Debug, Default)]
pub struct CertificateSecrets {
    pub authority: Option<Secret>,
    /// The certificate that PostgreSQL presents to clients.
    pub server: Option<Secret>,
    /// The certificate that agents present to each other.
    pub peer: Option<Secret>,
    /// The certificate with which standbys log in for replication.
    pub client: Option<Secret>,
    pub proxy: ProxySecrets,
}

impl CertificateSecrets {
    /// The Secrets of the leaf certificates, each with a name. Members must use the same names, because the
    /// operator compares a hash of names and certificates to learn whether a member has loaded them.
    pub fn leaves(&self) -> [(&'static str, Option<&Secret>); 3] {
        [("server", self.server.as_ref()), ("client", self.client.as_ref()), ("peer", self.peer.as_ref())]
    }
}

impl ObservedObjects {
    pub fn pod(&self, name: &str) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.metadata.name.as_deref() == Some(name))
    }

    pub fn member_settings(&self) -> Option<MemberSettings> {
        MemberSettings::from_json(self.settings.as_ref()?.data.as_ref()?.get(names::SETTINGS_KEY)?).ok()
    }

    /// The record, or `None` if it is missing, damaged or unreadable.
    pub fn known_record(&self) -> Option<&ha::Record> {
        let RecordRead::Known(snapshot) = &self.record else { return None };
        Some(snapshot.record())
    }

    /// The Lease, if the record on it is known.
    pub fn lease(&self) -> Option<&Lease> {
        let RecordRead::Known(snapshot) = &self.record else { return None };
        Some(snapshot.lease())
    }

    /// Whether the cluster certainly has no data yet. Only then does the operator create a new record. If
    /// volumes exist, a missing record counts as lost, and must be restored by [`crate::lost_record`] or by
    /// an administrator (K15).
    pub fn is_new_cluster(&self) -> bool {
        matches!(self.record, RecordRead::Missing) && self.claims.is_empty() && self.stateful_set.is_none()
    }

    /// The UID that identifies the cluster's data. Taken from the record, or else from a claim's label.
    pub fn data_identity(&self) -> Option<String> {
        if let Some(record) = self.known_record() {
            return Some(record.cluster_uid.clone());
        }
        let of_claim =
            |claim: &PersistentVolumeClaim| claim.metadata.labels.as_ref()?.get(labels::CLUSTER_UID).cloned();
        self.claims.iter().find_map(of_claim)
    }

    pub fn template_memory(&self) -> TemplateMemory {
        let data = self.templates.as_ref().and_then(|map| map.data.as_ref());
        data.map(TemplateMemory::from_data).unwrap_or_default()
    }

    /// The pod spec of the last template with which every member was ready.
    pub fn last_good_pod(&self) -> Option<PodSpec> {
        self.template_memory().last_good?.spec
    }

    /// Discards the pod template that is stored for rollbacks, if it grants more access to the node than the
    /// running members have. Any user who may write ConfigMaps could have forged that template.
    pub fn forget_untrusted_template(&mut self) {
        let Some(last_good) = self.template_memory().last_good else { return };
        let in_force = self.stateful_set.as_ref().map(|set| set.spec.template.clone());
        // Compare with the pods too, because the StatefulSet is missing while it is being recreated.
        let of_pods = self
            .pods
            .iter()
            .map(|pod| PodTemplateSpec { metadata: Some(pod.metadata.clone()), spec: pod.spec.clone() });
        let running: Vec<String> =
            in_force.into_iter().chain(of_pods).flat_map(|template| host_access(&template)).collect();
        let is_trusted = host_access(&last_good).iter().all(|field| running.contains(field));
        if !is_trusted && let Some(data) = self.templates.as_mut().and_then(|map| map.data.as_mut()) {
            data.remove(template_memory::LAST_GOOD);
        }
    }
}
