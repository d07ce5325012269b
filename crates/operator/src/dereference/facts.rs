//! Condenses the observed objects into facts about the members. The operator plans its changes from these
//! facts alone.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use api::{
    PostgresCluster, ProblemCode, WhenShort, member_pod, names, names::labels::TEMPLATE_HASH,
    settings::Replay,
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{PersistentVolumeClaim, Pod, PodCondition},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
};
use kube::ResourceExt as _;
use kubernetes::{
    endpoint_slices::{IpFamily, slice_name},
    nodes::{NodeLookup, ZONE},
    pods::PodFacts,
};

use super::leadership::Leadership;
use super::{
    claims,
    major_upgrade::ObservedUpgrade,
    objects::ObservedObjects,
    obstacle::{self, PodObstacle},
    pod_spec,
    pool_facts::{self, PoolFacts},
    pool_id::PoolId,
    references::PodRequirement,
    tokens::RefusedTokens,
    volume_faults::VolumeFaults,
};
use crate::liveness;

#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    pub cluster: String,
    /// How many members the user wants in the default pool; 0 stops the cluster.
    pub instances: u32,
    /// The members that the settings ConfigMap lists now. They stay listed while `instances` is 0.
    pub planned_members: BTreeSet<String>,
    /// `spec.replicas` of the default pool's StatefulSet, or `None` if there is no StatefulSet.
    pub replicas: Option<u32>,
    /// All pools but the default one, including those that are being removed.
    pub pools: Vec<PoolFacts>,
    /// The members that can lead, by pod name: the default pool and the spares.
    pub members: BTreeMap<String, MemberFacts>,
    /// Reporting members and shadows, by pod name. They are kept apart, because nothing may wait for them.
    pub passive: BTreeMap<String, MemberFacts>,
    /// Why Kubernetes refuses to create each missing pod, by pod name.
    pub refused_pods: BTreeMap<String, PodObstacle>,
    pub leadership: Leadership,
    /// The hash of the last template with which all pods of the default pool were ready.
    pub good_hash: Option<String>,
    pub in_any_electorate: BTreeSet<String>,
    /// The members that led when an electorate of the record was made.
    pub electorate_leaders: BTreeSet<String>,
    /// While the record is unknown, every current or former member that has a volume, because any of them may
    /// have the newest data. Empty if the record is known.
    pub unrecorded_copies: BTreeSet<String>,
    /// The members in the newest electorate. In asynchronous mode, the streaming standbys instead.
    pub in_current_electorate: BTreeSet<String>,
    /// How many acknowledgements a commit needs from the newest electorate, without those that `acrossZones` adds.
    pub acks: u32,
    pub when_short: WhenShort,
    /// How long a pod must stay unscheduled before the operator may delete its claim. `None`: no time limit.
    pub replace_after: Option<Duration>,
    /// The digest of the certificates that each member uses, by pod name. `None` if it has reported none.
    pub certificates: BTreeMap<String, Option<String>>,
    /// The zone of each member's node, by pod name. Omits zones that are unknown.
    pub zones: BTreeMap<String, String>,
    /// The versions of the ConfigMaps and Secrets that `spec.podTemplate` names, and the image whose collations
    /// are accepted. When they change, the operator retries a pod template that it had rolled back.
    pub references: String,
    pub missing_requirements: BTreeSet<PodRequirement>,
    /// Why the dry run of a pool's next pod has failed. [`crate::apply::members::dry_run`] fills this in,
    /// and plans again.
    pub refused_successors: BTreeMap<PoolId, String>,
    /// A member that cannot read its values from `spec.postgres.hbaSecret`.
    pub without_hba_secret: Option<String>,
    pub tokens: RefusedTokens,
    /// Whether the record is in asynchronous mode.
    pub is_async: bool,
    /// Whether this standby site catches up for a promotion, which any member's absence could set back.
    pub is_promoting_site: bool,
    pub upgrade: Option<ObservedUpgrade>,
    pub faults: VolumeFaults,
    /// Set if a member knows a newer record than the Lease holds. Says why the Lease stays, and what to do.
    pub outdated_record: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations of one member, not a state")]
pub struct MemberFacts {
    pub uid: String,
    pub pool: PoolId,
    /// A shadow whose replay is held. A user may be reading from it.
    pub is_held: bool,
    /// The hash of the pod's template, or `None` if `kubectl rollout restart` or the mode `async` needs a new pod.
    pub hash: Option<String>,
    /// The hash of the pod's template, even if `hash` is `None`.
    pub made_from: Option<String>,
    /// PostgreSQL is ready. The pod is too, unless there are `unready_side_cars`.
    pub ready: bool,
    /// A message that names the side-cars which alone keep the pod unready.
    pub unready_side_cars: Option<String>,
    pub terminating: bool,
    /// How long ago the pod's deletion was requested.
    pub terminating_for: Duration,
    /// No container other than an init container has run, so replacing the pod loses nothing.
    pub never_started: bool,
    pub obstacle: Option<PodObstacle>,
    pub age: Duration,
    /// How long the PostgreSQL container has run since its last start.
    pub running_for: Duration,
    /// How long the pod has been unready while its PostgreSQL container runs. A restart of the container
    /// resets this time. Meaningless for a ready pod.
    pub unready_for: Duration,
    /// The agent reports progress in a long replay, rewind or clone.
    pub recovering: bool,
    /// The agent reports that PostgreSQL, or an operation on it, fails again and again.
    pub keeps_failing: bool,
    /// The scheduler found no node for the pod.
    pub unscheduled: bool,
    pub claim: Option<ClaimFacts>,
    pub keeps_diverged_wal: bool,
    /// In bytes. `None` if the container `postgres` has no limit.
    pub memory_limit: Option<u64>,
    /// Whether changed parameters need a restart, according to the cluster's status. `None` if the member has
    /// not yet reported on the current spec, for example while it restarts.
    pub pending_restart: Option<bool>,
}

impl MemberFacts {
    /// Only a pod whose containers are all ready shows that its template works.
    pub fn is_pod_ready(&self) -> bool {
        self.ready && self.unready_side_cars.is_none()
    }

    /// Only a pod that runs, stays and has no known obstacle counts.
    pub fn has_turned_unready_within(&self, limit: Duration) -> bool {
        let runs = !self.never_started && !self.terminating && self.obstacle.is_none();
        !self.ready && runs && !self.unready_for.is_zero() && self.unready_for < limit
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations of one claim, not a state")]
pub struct ClaimFacts {
    pub uid: String,
    pub terminating: bool,
    pub bound: bool,
    /// The claim is older than the last change of the claim template.
    pub outdated: bool,
    /// The claim waits for an empty volume of a size or class that the claim template no longer asks for.
    pub withdrawn: bool,
    pub location: VolumeLocation,
}

/// Which node can use a member's volume, and therefore run the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum VolumeLocation {
    /// Any node can use the volume, or the operator could not find out.
    #[default]
    Anywhere,
    /// Only this node can use the volume, and the node exists.
    On(String),
    Gone(String),
    /// An administrator has declared the volume's node out of service.
    OutOfService(String),
}

impl VolumeLocation {
    pub fn new(host: &str, node: &NodeLookup) -> Self {
        match node {
            NodeLookup::Missing => Self::Gone(host.to_owned()),
            NodeLookup::Known(node) if node.out_of_service => Self::OutOfService(host.to_owned()),
            NodeLookup::Known(_) => Self::On(host.to_owned()),
            NodeLookup::Unknown => Self::Anywhere,
        }
    }

    /// Whether the only node that can use the volume will not come back.
    pub fn is_lost(&self) -> bool {
        matches!(self, Self::Gone(_) | Self::OutOfService(_))
    }
}

impl ClusterFacts {
    pub fn new(cluster: &PostgresCluster, observed: &ObservedObjects, now: Timestamp) -> Self {
        let record = observed.known_record();
        let name = cluster.name_any();
        let electorates = record.map_or_default(|record| record.electorates.as_slice());
        let names_in = |electorate: &ha::Electorate| {
            electorate.members.iter().map(|member| member.name.0.clone()).collect::<Vec<_>>()
        };
        let current = electorates.last();
        let pools = pool_facts::find(cluster, observed, now);
        let is_passive =
            |pod: &str| pools.iter().any(|pool| pool.is_passive() && pool.ordinal(pod).is_some());
        let mut in_current_electorate = match record {
            Some(record) if record.has_lease() => streaming_standbys(cluster, record),
            _ => current.map_or_default(names_in).into_iter().collect(),
        };
        in_current_electorate.retain(|pod| !is_passive(pod));
        let replicas = observed
            .stateful_set
            .as_ref()
            .and_then(|set| set.spec.replicas)
            .and_then(|replicas| u32::try_from(replicas).ok());
        let refused = observed.warnings.iter().filter(|(pod, _)| observed.pod(pod).is_none());
        let (passive, members) =
            member_facts(cluster, observed, &pools, now).into_iter().partition(|(pod, _)| is_passive(pod));
        let facts = Self {
            instances: u32::try_from(cluster.spec.instances).unwrap_or(1),
            planned_members: observed.member_settings().map_or_default(|it| it.members.into_keys().collect()),
            replicas,
            leadership: Leadership::new(record, is_writable(cluster, observed, &members)),
            members,
            passive,
            pools,
            electorate_leaders: electorates.iter().map(|it| it.leader.name.0.clone()).collect(),
            refused_pods: refused.map(|(pod, why)| (pod.clone(), PodObstacle::of_refused_pod(why))).collect(),
            good_hash: observed
                .template_memory()
                .last_good
                .map(|good| template_hash(good.metadata.as_ref()).unwrap_or_default().to_owned()),
            in_any_electorate: electorates.iter().flat_map(names_in).collect(),
            unrecorded_copies: if record.is_some() { BTreeSet::new() } else { claim_owners(observed) },
            in_current_electorate,
            acks: current.map_or_default(|electorate| required_acks(cluster, electorate)),
            when_short: cluster.spec.durability.when_short(),
            certificates: BTreeMap::new(),
            replace_after: cluster.spec.failover.replace_after.map(api::Duration::as_std),
            zones: zones(observed),
            references: observed.references.versions.clone()
                + cluster.spec.update.accept_collation_change_of.as_deref().unwrap_or_default(),
            missing_requirements: observed.references.missing.clone(),
            refused_successors: BTreeMap::new(),
            without_hba_secret: super::references::find_member_without_hba_secret(cluster),
            tokens: RefusedTokens::find(observed, now),
            is_async: record.is_some_and(ha::Record::has_lease),
            is_promoting_site: record.is_some_and(|it| crate::site::requests::is_promoting(cluster, it)),
            upgrade: None,
            faults: VolumeFaults::default(),
            outdated_record: None,
            cluster: name,
        };
        let faults = VolumeFaults::find(cluster, &facts, now);
        Self { certificates: reported_certificates(cluster, &facts), faults, ..facts }
    }

    pub fn default_pool(&self) -> PoolFacts {
        let (instances, replicas) = (self.instances, self.replicas);
        PoolFacts {
            stateful_set: names::stateful_set(&self.cluster),
            instances,
            replicas,
            ..PoolFacts::default()
        }
    }

    /// The pools whose members can lead. The default pool comes first.
    pub fn electable_pools(&self) -> Vec<PoolFacts> {
        let spares = self.pools.iter().filter(|pool| !pool.is_passive()).cloned();
        [self.default_pool()].into_iter().chain(spares).collect()
    }

    pub fn passive_pools(&self) -> impl Iterator<Item = &PoolFacts> {
        self.pools.iter().filter(|pool| pool.is_passive())
    }

    /// Returns `None` for a member of the default pool.
    pub fn pool_of(&self, pod: &str) -> Option<&PoolFacts> {
        self.pools.iter().find(|pool| pool.ordinal(pod).is_some())
    }

    pub fn is_passive(&self, pod: &str) -> bool {
        self.pool_of(pod).is_some_and(PoolFacts::is_passive)
    }

    /// The names of the pods that should exist and can lead.
    pub fn wanted_electable(&self) -> Vec<String> {
        self.electable_pools().iter().flat_map(PoolFacts::wanted_pods).collect()
    }

    pub fn wanted_passive(&self) -> Vec<String> {
        self.passive_pools().flat_map(PoolFacts::wanted_pods).collect()
    }

    pub fn all_members(&self) -> impl Iterator<Item = (&String, &MemberFacts)> {
        self.members.iter().chain(&self.passive)
    }

    /// Finds a member of any pool.
    pub fn member(&self, pod: &str) -> Option<&MemberFacts> {
        self.members.get(pod).or_else(|| self.passive.get(pod))
    }

    /// The members that the record names. An election may need any of them.
    pub fn recorded_members(&self) -> impl Iterator<Item = &String> {
        self.in_any_electorate.iter().chain(self.leadership.leader()).chain(&self.electorate_leaders)
    }

    /// Returns the obstacles that keep members from becoming ready, each with the name of its pod.
    pub fn obstacles(&self) -> impl Iterator<Item = (&str, &PodObstacle)> {
        let of_members =
            self.all_members().filter_map(|(pod, member)| Some((pod, member.obstacle.as_ref()?)));
        of_members.chain(&self.refused_pods).map(|(pod, obstacle)| (pod.as_str(), obstacle))
    }

    pub fn obstacle(&self, pod: &str) -> Option<&PodObstacle> {
        self.obstacles().find(|(name, _)| *name == pod).map(|(_, obstacle)| obstacle)
    }

    /// The members that serve in a pod that is not ready, each with a message that names its side-cars.
    pub fn unready_side_cars(&self) -> impl Iterator<Item = (&str, &str)> {
        self.all_members().filter_map(|(pod, it)| Some((pod.as_str(), it.unready_side_cars.as_deref()?)))
    }

    /// The pod's name, and its obstacle if one is known.
    pub fn describe(&self, pod: &str) -> String {
        self.obstacle(pod).map_or_else(|| pod.to_owned(), |obstacle| format!("{pod} ({})", obstacle.why()))
    }

    /// Names of pods in the default pool.
    pub fn pod_names(&self, ordinals: Range<u32>) -> impl Iterator<Item = String> {
        ordinals.map(|ordinal| names::pod(&self.cluster, ordinal))
    }

    pub fn is_ready(&self, pod: &str) -> bool {
        self.members.get(pod).is_some_and(|member| member.ready)
    }

    /// Names of the pods that should exist and can lead, but are absent, unready or terminating.
    pub fn missing_members(&self) -> Vec<String> {
        self.missing_among(self.wanted_electable())
    }

    /// Like [`Self::missing_members`], but includes passive members.
    pub fn missing_in_any_pool(&self) -> Vec<String> {
        let passive = self.passive_pools().flat_map(PoolFacts::wanted_pods).filter(|pod| !self.rests(pod));
        self.missing_among(self.wanted_electable().into_iter().chain(passive).collect())
    }

    /// Whether this member is a shadow at a standby site. It gets no data there, so it is unready by design.
    pub fn rests(&self, pod: &str) -> bool {
        self.leadership.is_standby_site()
            && self.pool_of(pod).is_some_and(|pool| pool.role == Some(api::PoolRole::Delayed))
    }

    fn missing_among(&self, mut pods: Vec<String>) -> Vec<String> {
        pods.retain(|pod| !self.member(pod).is_some_and(|member| member.ready && !member.terminating));
        pods
    }
}

/// The hash that [`crate::build::pod::template`] wrote into the metadata of a pod or pod template.
pub fn template_hash(metadata: Option<&ObjectMeta>) -> Option<&str> {
    metadata?.annotations.as_ref()?.get(TEMPLATE_HASH).map(String::as_str)
}

pub fn is_unscheduled(pod: &Pod) -> bool {
    let assigned = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_some();
    !assigned && scheduling_failure(pod).is_some()
}

pub fn scheduling_failure(pod: &Pod) -> Option<&PodCondition> {
    member_pod::condition(pod, "PodScheduled", "False")
}

pub fn pod_phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

/// Whether the leader's pod is ready, and the write Service's EndpointSlice lists that pod with the record's
/// epoch. The leader writes this entry itself. The entry alone does not prove that clients can connect: a new
/// leader may write it during its promotion, while its gate is still closed (§4 step 8).
fn is_writable(
    cluster: &PostgresCluster,
    observed: &ObservedObjects,
    members: &BTreeMap<String, MemberFacts>,
) -> bool {
    let Some(record) = observed.known_record() else { return false };
    let Some(leader) = &record.leader else { return false };
    // A site can be promoted while its spec is refused. Its leader then routes the Service of its settings.
    let in_force = record.site.as_ref().and_then(|_| observed.member_settings()).map(|it| it.services.write);
    let service = in_force.unwrap_or_else(|| cluster.spec.services.write_name(&cluster.name_any()));
    let is_open = |family| {
        observed.slices.get(&slice_name(&service, family)).is_some_and(|slice| {
            slice.epoch == Some(record.epoch)
                && slice.endpoints.iter().any(|(uid, _)| uid.as_deref() == Some(leader.pod_uid.as_str()))
        })
    };
    let is_ready =
        members.get(&leader.name.0).is_some_and(|member| member.ready && member.uid == leader.pod_uid);
    is_ready && (is_open(IpFamily::V4) || is_open(IpFamily::V6))
}

/// Returns the standbys that the leader of the current epoch reports as streaming. In asynchronous mode the
/// electorate is empty, so these standbys count as the up-to-date copies of the data. A report from an
/// earlier leader may be out of date and is ignored.
fn streaming_standbys(cluster: &PostgresCluster, record: &ha::Record) -> BTreeSet<String> {
    let Some(status) = &cluster.status else { return BTreeSet::new() };
    let leader = record.leader.as_ref().map(|leader| leader.name.0.as_str());
    let of_this_epoch =
        status.leader.epoch.is_some() && status.leader.epoch == i64::try_from(record.epoch.0).ok();
    status
        .leader
        .members
        .iter()
        .filter(|member| of_this_epoch && member.streaming == Some(true) && leader != Some(&member.name))
        .map(|member| member.name.clone())
        .collect()
}

/// The names of the pods for which a volume claim exists. The pods themselves may be gone.
fn claim_owners(observed: &ObservedObjects) -> BTreeSet<String> {
    observed.claims.iter().filter_map(claims::pod_of).map(str::to_owned).collect()
}

fn claim_facts(observed: &ObservedObjects, pool: &PoolId, pod: &str) -> Option<ClaimFacts> {
    let name = names::data_claim(pod);
    let claim = observed.claims.iter().find(|claim| claim.metadata.name.as_deref() == Some(name.as_str()))?;
    let location = observed.hosts.get(&name).map(|(host, node)| VolumeLocation::new(&host.name, node));
    let set = observed.stateful_set_of(pool);
    let withdrawn = match pool {
        PoolId::Default => set
            .and_then(claims::claim_template)
            .is_some_and(|template| claims::awaits_withdrawn_volume(claim, template, &observed.claims)),
        // A pool's class can also be removed, and the claim does not show whether it got its class by default.
        PoolId::Named(_) => claims::awaits_empty_volume(claim),
    };
    Some(ClaimFacts {
        uid: claim.metadata.uid.clone()?,
        bound: is_bound(claim),
        outdated: claims::is_outdated(claim, set),
        withdrawn,
        terminating: claim.metadata.deletion_timestamp.is_some(),
        location: location.unwrap_or_default(),
    })
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_some())
}

/// The leader gives up the increase for nodes and zones when a standby leaves, so nothing has to preserve it.
fn required_acks(cluster: &PostgresCluster, electorate: &ha::Electorate) -> u32 {
    electorate.acks.min(cluster.spec.durability.acks.unsigned_abs())
}

/// A member keeps its last zone while its pod is gone or its Node cannot be read. Otherwise one failed
/// request would switch `acrossZones` off.
fn zones(observed: &ObservedObjects) -> BTreeMap<String, String> {
    let planned = observed.member_settings().into_iter().flat_map(|settings| settings.members);
    let mut zones: BTreeMap<_, _> = planned.filter_map(|(pod, plan)| Some((pod, plan.zone?))).collect();
    for pod in &observed.pods {
        let last = zones.remove(&pod.name_any());
        let zone = match pod.spec.as_ref().and_then(|spec| observed.nodes.get(spec.node_name.as_ref()?)) {
            Some(NodeLookup::Known(node)) => node.zone.clone(),
            _ => pod.labels().get(ZONE).cloned().or(last),
        };
        zones.extend(zone.map(|zone| (pod.name_any(), zone)));
    }
    zones
}

/// A member's last report still counts while its pod is gone. A passive member counts only while it is ready,
/// so that a dead one holds up no rotation. It reads the current Secrets when it returns.
fn reported_certificates(
    cluster: &PostgresCluster,
    facts: &ClusterFacts,
) -> BTreeMap<String, Option<String>> {
    let reported = cluster.reported_members();
    let passive = facts.passive.iter().filter(|(_, member)| member.ready && !member.terminating);
    facts
        .electable_pools()
        .iter()
        .flat_map(PoolFacts::known_pods)
        .chain(passive.map(|(pod, _)| pod.clone()))
        .map(|name| {
            let reported = reported.iter().find(|member| member.name == name);
            let digest = reported.and_then(|member| member.certificates.clone());
            (name, digest)
        })
        .collect()
}

/// The annotation in which `kubectl rollout restart` writes a timestamp. New pods inherit the annotation.
pub(crate) const KUBECTL_RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
/// A `kubectl rollout restart` older than this is ignored. An older operator may have left the request
/// unanswered, and an upgrade of the operator must not restart members for a long-forgotten request.
const MAX_RESTART_REQUEST_AGE: SignedDuration = SignedDuration::from_hours(24);

/// The timestamp of a recent `kubectl rollout restart`, if there was one.
fn requested_restart<'a>(observed: &'a ObservedObjects, pool: &PoolId, now: Timestamp) -> Option<&'a String> {
    let template = &observed.stateful_set_of(pool)?.spec.template;
    let text = template.metadata.as_ref()?.annotations.as_ref()?.get(KUBECTL_RESTARTED_AT)?;
    let at: Timestamp = text.parse().ok()?;
    (now.duration_since(at) < MAX_RESTART_REQUEST_AGE).then_some(text)
}

fn member_facts(
    cluster: &PostgresCluster,
    observed: &ObservedObjects,
    pools: &[PoolFacts],
    now: Timestamp,
) -> BTreeMap<String, MemberFacts> {
    let reported = cluster.reported_members();
    observed
        .pods
        .iter()
        .filter_map(|pod| {
            let seen = PodFacts::of(pod)?;
            let pool = PoolId::of_pod(&cluster.name_any(), &seen.name).unwrap_or_default();
            let restart = requested_restart(observed, &pool, now);
            let since = |at: &Time| now.duration_since(at.0).try_into().unwrap_or(Duration::ZERO);
            let age = pod.metadata.creation_timestamp.as_ref().map_or(Duration::ZERO, since);
            let is_pod_ready = seen.ready == Some(true) && !seen.finished;
            let unready_side_cars =
                obstacle::of_side_cars(pod, observed).filter(|_| !is_pod_ready && !seen.finished);
            let terminating_for = deletion_requested_at(pod).as_ref().map_or(Duration::ZERO, since);
            let why_unready = || {
                PodObstacle::of_refused_image(cluster, pod).or_else(|| PodObstacle::find(pod, age, observed))
            };
            let report = reported.iter().find(|member| member.name == seen.name);
            // Ignore a report about an older spec, which may have had other parameters. Accept a report
            // without `observedGeneration`: old agents omit it, and still run after an operator upgrade.
            let pending = report
                .filter(|member| {
                    member.observed_generation.is_none_or(|seen| Some(seen) >= cluster.metadata.generation)
                })
                .and_then(|member| member.pending_restart);
            let is_current =
                restart.is_none_or(|restart| pod.annotations().get(KUBECTL_RESTARTED_AT) == Some(restart));
            let lacks_probe = !pools.iter().any(|it| it.id == pool && it.is_passive())
                && pod.spec.as_ref().is_some_and(|pod| liveness::is_outdated(&cluster.spec, pod));
            let hash = template_hash(Some(&pod.metadata)).filter(|_| is_current && !lacks_probe);
            let ready = is_pod_ready || unready_side_cars.is_some();
            let claim = observed.claims.iter().find(|it| claims::pod_of(it) == Some(seen.name.as_str()));
            let member = MemberFacts {
                uid: seen.uid,
                is_held: pools.iter().any(|it| it.id == pool && it.replay != Replay::Delayed)
                    || report.is_some_and(|member| member.replay.as_ref().is_some_and(|replay| replay.held)),
                hash: hash.map(str::to_owned),
                made_from: template_hash(Some(&pod.metadata)).map(str::to_owned),
                ready,
                terminating: seen.terminating,
                terminating_for,
                never_started: pod_phase(pod) == Some("Pending") && unready_side_cars.is_none(),
                unready_side_cars,
                obstacle: PodObstacle::of_ending(pod, terminating_for, observed)
                    .or_else(|| (!is_pod_ready).then(why_unready).flatten()),
                age,
                running_for: running_since(pod).map_or(Duration::ZERO, since),
                unready_for: unready_since(pod).map_or(Duration::ZERO, since),
                recovering: report.is_some_and(|member| member.recovering),
                keeps_failing: matches!(
                    report.and_then(|it| it.problem_code),
                    Some(ProblemCode::OperationFails | ProblemCode::PostgresExits)
                ),
                unscheduled: is_unscheduled(pod),
                claim: claim_facts(observed, &pool, &seen.name),
                keeps_diverged_wal: claim.is_some_and(|it| claims::keeps_diverged_wal(it, cluster, ready)),
                memory_limit: pod.spec.as_ref().and_then(pod_spec::memory_limit),
                pool,
                pending_restart: pending,
            };
            Some((seen.name, member))
        })
        .collect()
}

/// When the pod's deletion was requested. `deletionTimestamp` is the request time plus the grace period.
fn deletion_requested_at(pod: &Pod) -> Option<Time> {
    let grace = SignedDuration::from_secs(pod.metadata.deletion_grace_period_seconds?);
    pod.metadata.deletion_timestamp.as_ref()?.0.checked_sub(grace).ok().map(Time)
}

/// When the PostgreSQL container started or the pod's readiness last changed, whichever is later. `None` if
/// the container is not running.
fn unready_since(pod: &Pod) -> Option<&Time> {
    let ready = pod.status.as_ref()?.conditions.iter().flatten().find(|it| it.type_ == "Ready");
    Some(running_since(pod)?).max(ready.and_then(|ready| ready.last_transition_time.as_ref()))
}

fn running_since(pod: &Pod) -> Option<&Time> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    containers.find(|it| it.name == names::CONTAINER)?.state.as_ref()?.running.as_ref()?.started_at.as_ref()
}
