//! Tests `spec.pools` with repeated reconciliations against a small model of Kubernetes and the agents.

use std::collections::BTreeSet;

use api::{LeaderStatus, MemberSettings, PostgresCluster, PostgresClusterStatus, names};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::StatefulSet, core::v1::Pod};
use kube::ResourceExt as _;
use operator::{
    apply::ApplyOutcome,
    build::{DesiredCluster, DesiredMembers, build, config_map, network_policy::OperatorPods},
    dereference::{ObservedCluster, needs_settings, objects::ObservedObjects, pool_id::PoolId},
    status::{StatusInputs, compute_status},
    validate::validate,
};
use serde_json::{Value, json};

use crate::{
    common::{MINIMAL, accepted, cluster, defaults, led_by_pg_0, observed_at, parse, record, rolled_out},
    status::write_route,
};

mod endangered_volumes;
mod growth;
mod life_cycle;
mod liveness;
mod major_upgrade;
mod objects;
mod refusals;
mod replace_volumes;
mod roll_out;
mod shadows;
mod taken_back;
mod vanished;

const NOW: &str = "2026-01-01T01:00:00Z";
const LONG_AGO: &str = "2026-01-01T00:00:00Z";

fn one_of_each() -> Value {
    json!([
        {"name": "rep", "role": "reporting", "parameters": {"work_mem": "256MB"}},
        {"name": "spare", "role": "spare"},
        {"name": "shadow", "role": "delayed", "delay": "1h", "storage": {"size": "80Gi"}},
    ])
}

struct Model {
    cluster: PostgresCluster,
    objects: ObservedObjects,
    leader: String,
    standbys: BTreeSet<String>,
    /// Pods of these names never become ready, and have this status.
    broken: Vec<(&'static str, Value)>,
    /// The pods that the operator has deleted, in order.
    deleted: Vec<String>,
    deleted_claims: Vec<String>,
    /// Further fields of the record.
    recorded: Value,
}

impl Model {
    /// A healthy cluster of three and these pools, which `pg-0` leads.
    fn with_pools(pools: &Value) -> Self {
        let mut model = Self {
            cluster: PostgresCluster { status: Some(PostgresClusterStatus::default()), ..cluster(MINIMAL) },
            objects: rolled_out(&accepted("")),
            leader: "pg-0".to_owned(),
            standbys: BTreeSet::new(),
            broken: Vec::new(),
            deleted: Vec::new(),
            deleted_claims: Vec::new(),
            recorded: json!({}),
        };
        model.edit(&json!({"pools": pools}));
        model.settle();
        model
    }

    /// Replaces whole fields of the spec.
    fn edit(&mut self, fields: &Value) {
        let mut spec = serde_json::to_value(&self.cluster.spec).unwrap();
        spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        self.cluster.spec = parse(spec);
    }

    fn annotate(&mut self, key: &str, value: &str) {
        self.cluster.annotations_mut().insert(format!("matriarch.dev/{key}"), value.to_owned());
    }

    fn observe(&mut self) -> ObservedCluster {
        let member = |name: &String| json!({"name": name, "incarnation": "0000000000000000"});
        let standbys: Vec<Value> = self.standbys.iter().map(member).collect();
        let acks = u32::from(!standbys.is_empty());
        let mut content =
            led_by_pg_0(3, &json!([{"members": standbys, "acks": acks, "leader": member(&self.leader)}]));
        content["clusterUid"] = json!(self.cluster.uid());
        content["leader"]["name"] = json!(self.leader);
        content["leader"]["podUid"] = json!(self.leader);
        content.as_object_mut().unwrap().extend(self.recorded.as_object().unwrap().clone());
        self.objects.record = record(&content);
        self.objects.slices = write_route(3, &self.leader);
        let mut read = self.objects.clone();
        read.settings.take_if(|_| !needs_settings(&self.cluster, self.objects.templates.as_ref()));
        observed_at(NOW.parse::<Timestamp>().unwrap(), &self.cluster, &read)
    }

    /// Decides once and stores the status, but writes no object.
    fn decide(&mut self) -> DesiredCluster {
        let observed = self.observe();
        let validation = validate(&observed, &defaults());
        let desired = build(&observed, &validation, &OperatorPods::default());
        let desired = desired.ok_or(&validation.cluster).unwrap();
        let inputs =
            StatusInputs::new(&observed, &validation, Some(&desired), &ApplyOutcome::default(), None);
        let LeaderStatus { members, upgrade_report, backup, .. } = self.status().leader.clone();
        let leader = LeaderStatus { members, upgrade_report, backup, ..LeaderStatus::default() };
        self.cluster.status =
            Some(PostgresClusterStatus { operator: compute_status(&inputs), leader, ..Default::default() });
        desired
    }

    /// Reconciles once, and lets Kubernetes and the agents react.
    fn step(&mut self) -> DesiredMembers {
        let desired = self.decide();
        let members = desired.members.clone();
        self.objects.templates = Some(members.templates.clone());
        self.objects.settings = Some(config_map::settings(&desired.cluster, &members.settings).unwrap());
        self.objects.stateful_set = Some(members.stateful_set.clone());
        let sets = &mut self.objects.pools.stateful_sets;
        sets.extend(members.pools.iter().map(|(id, pool)| (id.clone(), pool.stateful_set.clone())));
        sets.retain(|id, _| !members.plan.finished_pools.contains(id));
        if let Some(claim) = &members.plan.delete_claim {
            self.objects.claims.retain(|there| there.name_any() != claim.name);
            self.deleted_claims.push(claim.name.clone());
        }
        if let Some(deletion) = &members.plan.delete {
            self.objects.pods.retain(|pod| pod.name_any() != deletion.pod);
            self.deleted.push(deletion.pod.clone());
        }
        self.play_kubernetes();
        self.play_agents(&members.settings);
        members
    }

    /// Steps until nothing changes. The time stands still, so further steps would only repeat the last one.
    fn settle(&mut self) -> DesiredMembers {
        for _ in 0..20 {
            let before = self.changing_state();
            let members = self.step();
            if self.changing_state() == before {
                return members;
            }
        }
        self.step()
    }

    /// Everything that [`Self::step`] changes, except what [`Self::observe`] derives from it.
    fn changing_state(&self) -> impl PartialEq + use<> {
        let objects = &self.objects;
        (
            (self.cluster.status.clone(), self.leader.clone(), self.standbys.clone()),
            (objects.templates.clone(), objects.settings.clone()),
            (objects.stateful_set.clone(), objects.pools.stateful_sets.clone()),
            (objects.pods.clone(), objects.claims.clone()),
            (self.deleted.len(), self.deleted_claims.len()),
        )
    }

    fn play_kubernetes(&mut self) {
        let objects = &mut self.objects;
        let sets: Vec<StatefulSet> =
            objects.stateful_set.iter().chain(objects.pools.stateful_sets.values()).cloned().collect();
        let mut pods = Vec::new();
        for set in sets {
            for ordinal in 0..set.spec.replicas.unwrap().unsigned_abs() {
                let name = names::pod(&set.name_any(), ordinal);
                let mut pod = objects.pod(&name).cloned().unwrap_or_else(|| {
                    let mut metadata = set.spec.template.metadata.clone().unwrap();
                    (metadata.name, metadata.uid) = (Some(name.clone()), Some(name.clone()));
                    metadata.creation_timestamp = parse(json!(LONG_AGO));
                    Pod { metadata, spec: set.spec.template.spec.clone(), status: None }
                });
                let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
                let broken = self.broken.iter().find(|(pod, _)| *pod == name);
                pod.status = parse(broken.map_or(ready, |(_, status)| status.clone()));
                pods.push(pod);
                let claim = names::data_claim(&name);
                if !objects.claims.iter().any(|there| there.name_any() == claim) {
                    let mut made = set.spec.volume_claim_templates.clone().unwrap().remove(0);
                    (made.metadata.name, made.metadata.uid) = (Some(claim.clone()), Some(claim));
                    let spec = made.spec.as_mut().unwrap();
                    spec.volume_name = Some(name);
                    made.status = parse(json!({"capacity": spec.resources.as_ref().unwrap().requests}));
                    objects.claims.push(made);
                }
            }
        }
        objects.pods = pods;
    }

    fn play_agents(&mut self, settings: &MemberSettings) {
        let runs =
            |pod: &String| self.objects.pod(pod).is_some() && self.broken.iter().all(|(it, _)| it != pod);
        let reports = settings.members.keys().filter(|pod| runs(pod));
        let reports: Vec<Value> = reports.map(|pod| json!({"name": pod, "pendingRestart": false})).collect();
        let fit = settings
            .members
            .iter()
            .filter(|(pod, plan)| plan.electable && runs(pod) && !settings.handover_away.contains(*pod));
        let mut fit: BTreeSet<String> = fit.map(|(pod, _)| pod.clone()).collect();
        let is_led = runs(&self.leader);
        self.cluster.status.as_mut().unwrap().leader.members = parse(json!(reports));
        if !is_led {
            return;
        }
        if !fit.remove(&self.leader)
            && let Some(successor) = fit.pop_last()
        {
            self.leader = successor;
        }
        self.standbys = fit;
    }

    fn lead(&mut self, pod: &str) {
        self.standbys.remove(pod);
        self.standbys.insert(std::mem::replace(&mut self.leader, pod.to_owned()));
    }

    fn break_pod(&mut self, pod: &'static str, status: Value) {
        self.broken.push((pod, status));
        self.play_kubernetes();
    }

    fn status(&self) -> &PostgresClusterStatus {
        self.cluster.status.as_ref().unwrap()
    }

    fn pods(&self) -> Vec<String> {
        self.objects.pods.iter().map(Pod::name_any).collect()
    }

    fn set(&self, pool: &str) -> Option<&StatefulSet> {
        self.objects.stateful_set_of(&PoolId::Named(pool.to_owned()))
    }

    #[track_caller]
    fn assert_condition(&self, type_: &str, status: &str, words: &str) {
        let found = self.status().operator.conditions.iter().find(|it| it.type_ == type_).unwrap();
        assert!(
            found.status == status && format!("{}: {}", found.reason, found.message).contains(words),
            "{found:?}"
        );
    }

    #[track_caller]
    fn assert_request(&self, name: &str, words: &str) {
        let entry = &self.status().operator.requests[name];
        assert!(format!("{:?}: {}", entry.reason, entry.message).contains(words), "{entry:?}");
    }
}

fn dead() -> Value {
    json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]})
}

fn without_node() -> Value {
    json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "no node fits"}]})
}

fn crashing() -> Value {
    let container = json!({"name": "postgres", "image": "", "imageID": "", "ready": false, "restartCount": 3,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
    json!({"phase": "Running", "containerStatuses": [container]})
}
