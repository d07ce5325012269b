//! The Kubernetes objects of one cluster, as they were read.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    MemberSettings, PoolRole,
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
    facts::template_hash,
    pool_facts::role_of,
    pool_id::PoolId,
    pool_objects::PoolObjects,
    proxy::{ObservedProxy, ProxySecrets},
    references::ObservedReferences,
    template_memory::{self, TemplateMemory},
};
use crate::host_access::host_access;

#[derive(Clone, Debug)]
pub struct ObservedObjects {
    pub record: RecordRead,
    /// The StatefulSet of the default pool.
    pub stateful_set: Option<StatefulSet>,
    pub pools: PoolObjects,
    /// The pods of all pools.
    pub pods: Vec<Pod>,
    /// Volume claims of members and of former members.
    pub claims: Vec<PersistentVolumeClaim>,
    pub certificates: CertificateSecrets,
    pub superuser: Option<Secret>,
    /// The Secret with the application's password.
    pub app: Option<Secret>,
    /// Optional Secrets, by name: those that the spec names for `tls` and for passwords, the Secret of the
    /// pgBackRest server that stores the cluster's backups on a volume, and the generated key of an object store.
    pub named_secrets: BTreeMap<String, Secret>,
    /// The cluster whose backups are restored. Fetched only while the new cluster has no data.
    pub restore_source: Option<Box<api::PostgresCluster>>,
    /// The PostgresBackup that `bootstrap.restore.backup` names. Fetched only while there is no data.
    pub restore_backup: Option<Box<api::PostgresBackup>>,
    /// The nodes on which members run, by name.
    pub nodes: BTreeMap<String, NodeLookup>,
    /// The volume claims of unscheduled pods, by name, if their volume is tied to one node. Each entry holds
    /// the node label that the volume requires, and the node with that label.
    pub hosts: BTreeMap<String, (VolumeHost, NodeLookup)>,
    /// The newest Kubernetes warning event for each pod that is missing or does not start, by pod name.
    pub warnings: BTreeMap<String, String>,
    pub references: ObservedReferences,
    /// When the members' ServiceAccount was created. `None` if it is missing.
    pub account_created: Option<jiff::Timestamp>,
    /// The ConfigMap `<cluster>-template`. It stores the last good pod template for rollbacks, and the values
    /// that the operator chose for omitted spec fields (`Choices`). Members cannot write it.
    pub templates: Option<ConfigMap>,
    /// The ConfigMap with the members' settings. Fetched only if [`super::needs_settings`] or
    /// [`super::may_be_site`] says so.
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

    pub fn stateful_set_of(&self, pool: &PoolId) -> Option<&StatefulSet> {
        match pool {
            PoolId::Default => self.stateful_set.as_ref(),
            PoolId::Named(_) => self.pools.stateful_sets.get(pool),
        }
    }

    /// The spec that the operator has asked for, because a webhook may have renamed the images of the pod.
    /// Only for a pod of an earlier template is it the pod's own.
    pub fn declared_spec<'a>(&'a self, pod: &'a Pod) -> Option<&'a PodSpec> {
        let hash = template_hash(Some(&pod.metadata));
        let sets = self.stateful_set.iter().chain(self.pools.stateful_sets.values());
        let mut templates = sets.map(|set| &set.spec.template);
        let own = templates.find(|it| hash.is_some() && template_hash(it.metadata.as_ref()) == hash);
        own.map_or(&pod.spec, |template| &template.spec).as_ref()
    }

    pub fn pods_of(&self, cluster: &str, pool: &PoolId) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(move |pod| {
            pod.metadata.name.as_deref().and_then(|pod| PoolId::of_pod(cluster, pod)).as_ref() == Some(pool)
        })
    }

    pub fn claims_of(&self, cluster: &str, pool: &PoolId) -> impl Iterator<Item = &PersistentVolumeClaim> {
        self.claims.iter().filter(move |claim| PoolId::of_claim(cluster, claim).unwrap_or_default() == *pool)
    }

    /// The pod names of all members that the record names. An election may need any of them.
    pub fn recorded_members(&self) -> BTreeSet<String> {
        let Some(record) = self.known_record() else { return BTreeSet::new() };
        let leader = record.leader.iter().map(|leader| &leader.name);
        record.voters().map(|voter| &voter.name).chain(leader).map(|name| name.0.clone()).collect()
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

    /// The stored templates of the default pool.
    pub fn template_memory(&self) -> TemplateMemory {
        self.pool_memory(&PoolId::Default, None)
    }

    /// Ignores what an earlier pool of the same name has left, because a rollback must not change a role.
    pub fn pool_memory(&self, pool: &PoolId, role: Option<PoolRole>) -> TemplateMemory {
        let memory = self.stored_memory(pool);
        let good = memory.last_good.as_ref().and_then(|good| good.spec.as_ref());
        if role.is_none() || good.and_then(role_of) == role { memory } else { TemplateMemory::default() }
    }

    fn stored_memory(&self, pool: &PoolId) -> TemplateMemory {
        let prefix = pool.key_prefix();
        let data = self.templates.iter().flat_map(|map| map.data.iter().flatten());
        let own =
            data.filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), value.clone())));
        TemplateMemory::from_data(&own.collect())
    }

    /// The pod spec of the last template with which every member was ready.
    pub fn last_good_pod(&self) -> Option<PodSpec> {
        self.template_memory().last_good?.spec
    }

    /// Discards each pod template that is stored for rollbacks, if it grants more access to the node than the
    /// running members have. Any user who may write ConfigMaps could have forged that template.
    pub fn forget_untrusted_templates(&mut self) {
        let sets = self.stateful_set.iter().chain(self.pools.stateful_sets.values());
        let in_force = sets.map(|set| set.spec.template.clone());
        // Compare with the pods too, because the StatefulSet is missing while it is being recreated.
        let of_pods = self
            .pods
            .iter()
            .map(|pod| PodTemplateSpec { metadata: Some(pod.metadata.clone()), spec: pod.spec.clone() });
        let running: Vec<String> =
            in_force.chain(of_pods).flat_map(|template| host_access(&template)).collect();
        let is_trusted = |text: &str| {
            serde_json::from_str::<PodTemplateSpec>(text)
                .is_ok_and(|template| host_access(&template).iter().all(|field| running.contains(field)))
        };
        if let Some(data) = self.templates.as_mut().and_then(|map| map.data.as_mut()) {
            data.retain(|key, text| !key.ends_with(template_memory::LAST_GOOD) || is_trusted(text));
        }
    }
}
