//! Pins the whole status and the Events of a cluster in common situations.
//!
//! The plugin's test `status` reads these snapshots, so update them before the plugin's own. They hold only JSON
//! that users see, so that a change of the Rust types cannot change them unnoticed.

use std::collections::BTreeMap;

use api::PostgresCluster;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kubernetes::{Calls, events::EventRecorder, record::RecordRead};
use operator::{
    apply::ApplyOutcome,
    build::{build, certificates::stored::StoredCertificates, config_map, network_policy::OperatorPods},
    config::Defaults,
    dereference::{needs_settings, objects::ObservedObjects},
    status::{StatusInputs, report_deletion, report_status},
    validate::validate,
};
use serde_json::{Value, json};
use tokio::runtime::Builder;

use crate::{
    common::{defaults, led_by_pg_0, nothing, observed_at, parse, record, uninitialised_record},
    fake_api::fake_api,
    status::{healthy, write_route},
};

const NOW: &str = "2026-01-01T01:00:00Z";
const LONG_AGO: &str = "2026-01-01T00:00:00Z";
/// The records of the fixtures belong to this cluster.
const UID: &str = "the-first";

/// A cluster of three. A test plays Kubernetes and the agents between its reconciliations.
struct Situation {
    metadata: Value,
    spec: Value,
    operators_status: Value,
    agents_status: Value,
    objects: ObservedObjects,
    /// The Events since the last snapshot.
    events: Vec<Value>,
}

fn extend(object: &mut Value, fields: &Value) {
    object.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
}

fn members(role_of_first: &str) -> Value {
    let member =
        |(name, role)| json!({"name": name, "role": role, "version": "17.6", "pendingRestart": false});
    json!([("pg-0", role_of_first), ("pg-1", "replica"), ("pg-2", "replica")].map(member))
}

fn backup_spec() -> Value {
    let store = json!({"bucket": "backups", "credentialsSecret": "google"});
    json!({"backup": {"repositories": [{"name": "main", "encryptionSecret": "key", "gcs": store}]}})
}

fn backup_report() -> Value {
    let end = "2026-01-01T00:00:30Z";
    json!({"clusterUid": UID, "repositories": [{
        "name": "main", "restorableFrom": end, "restorableUntil": NOW,
        "lastBackup": {"name": "first", "finishedAt": end, "size": 9000, "engineVersion": "2.57"},
        "backups": [{"name": "first", "type": "full", "startedAt": LONG_AGO, "duration": "30s",
            "restorableFrom": end, "size": 9000, "storedSize": 3000}],
    }]})
}

impl Situation {
    /// The cluster after its first reconciliation.
    fn created(spec: &Value) -> Self {
        let mut it = Self {
            metadata: json!({"name": "pg", "namespace": "shop", "uid": UID, "generation": 1}),
            spec: json!({"storage": {"size": "10Gi"}}),
            operators_status: json!({"observedGeneration": -1}),
            agents_status: json!({}),
            objects: nothing(),
            events: Vec::new(),
        };
        extend(&mut it.spec, spec);
        it.reconcile();
        it
    }

    /// All members are ready, and `pg-0` leads.
    fn running(spec: &Value) -> Self {
        let mut it = Self::created(spec);
        (it.objects.record, it.objects.slices) = (healthy().record, write_route(3, "uid-0"));
        it.agents_status = json!({"master": "pg-0", "epoch": 3, "timeline": 3, "members": members("master")});
        if spec.get("backup").is_some() {
            it.agents_status["backup"] = backup_report();
        }
        it.settle();
        it
    }

    /// Running with backups. The Events of its creation are forgotten.
    fn established() -> Self {
        Self { events: Vec::new(), ..Self::running(&backup_spec()) }
    }

    fn edit(&mut self, fields: &Value) {
        extend(&mut self.spec, fields);
        self.metadata["generation"] = json!(self.metadata["generation"].as_i64().unwrap() + 1);
    }

    fn cluster(&self) -> PostgresCluster {
        let mut status = self.agents_status.clone();
        extend(&mut status, &self.operators_status);
        parse(json!({"metadata": self.metadata, "spec": self.spec, "status": status}))
    }

    /// Makes a member's pod anew from the StatefulSet. A pod that is not ready has only just been created.
    fn start_pod(&mut self, ordinal: u8, is_ready: bool) {
        let set = self.objects.stateful_set.clone().unwrap().spec;
        let name = format!("pg-{ordinal}");
        let (ready, since) = if is_ready { ("True", LONG_AGO) } else { ("False", NOW) };
        let mut pod = json!(set.template);
        let identity = json!({"name": name, "uid": format!("uid-{ordinal}"), "creationTimestamp": since});
        extend(&mut pod["metadata"], &identity);
        pod["status"] = json!({"phase": "Running",
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]});
        self.objects.pods.retain(|pod| pod.name_any() != name);
        self.objects.pods.push(parse(pod));
        self.objects.pods.sort_by_key(Pod::name_any);

        let claim_name = format!("pgdata-{name}");
        if self.objects.claims.iter().all(|claim| claim.name_any() != claim_name) {
            let mut claim = json!(set.volume_claim_templates.unwrap()[0]);
            extend(&mut claim["metadata"], &json!({"name": claim_name, "uid": claim_name}));
            claim["spec"]["volumeName"] = json!(name);
            claim["status"] = json!({"phase": "Bound", "capacity": claim["spec"]["resources"]["requests"]});
            self.objects.claims.push(parse(claim));
        }
    }

    fn start_pods(&mut self, is_ready: bool) {
        for ordinal in 0..3 {
            self.start_pod(ordinal, is_ready);
        }
    }

    /// Reconciles repeatedly with ready and current pods, so that an Event which is repeated shows.
    fn settle(&mut self) {
        for _ in 0..3 {
            self.start_pods(true);
            self.reconcile();
        }
    }

    /// Runs the real steps of a reconciliation, except that every write of `apply` succeeds without a call.
    fn reconcile(&mut self) {
        let cluster = self.cluster();
        let mut read = self.objects.clone();
        read.settings.take_if(|_| !needs_settings(&cluster, self.objects.templates.as_ref()));
        let observed = observed_at(NOW.parse().unwrap(), &cluster, &read);
        let images = [(17, "registry.test/postgres:17.6"), (18, "registry.test/postgres:18.1")];
        let images = images.map(|(major, image)| (major, image.to_owned())).into();
        let validation = validate(&observed, &Defaults { images, ..defaults() });
        let desired = build(&observed, &validation, &OperatorPods::default());
        let desired = desired.ok_or(&validation.cluster).unwrap();

        let certificates = StoredCertificates::of_written(desired.objects.as_ref().unwrap());
        let members = &desired.members;
        let mut applied = ApplyOutcome::default();
        applied.changes.record_created = self.objects.is_new_cluster();
        applied.changes.deleted_pod.clone_from(&members.plan.delete);
        self.objects.certificates.clone_from(&certificates.secrets);
        applied.certificates = Some(Box::new(certificates));
        self.objects.templates = Some(members.templates.clone());
        self.objects.settings = Some(config_map::settings(&desired.cluster, &members.settings).unwrap());
        self.objects.stateful_set = Some(members.stateful_set.clone());
        if let Some(deletion) = &members.plan.delete {
            self.objects.pods.retain(|pod| pod.name_any() != deletion.pod);
        }

        let inputs = StatusInputs::new(&observed, &validation, Some(&desired), &applied, None);
        self.serve(async |calls| {
            let events = EventRecorder::new(calls.clone(), "matriarch-operator", "operator-0");
            Box::pin(report_status(&calls, &events, &inputs, &applied)).await.unwrap();
        });
    }

    /// Runs `report` against a fake API server, and keeps what it writes. The clock is paused, so that no call
    /// times out on a busy machine.
    fn serve(&mut self, report: impl AsyncFnOnce(Calls)) {
        let cluster = json!(self.cluster());
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _context = runtime.enter();
        let (calls, requests) = fake_api(move |request| {
            let is_status = request.uri().path().ends_with("/status");
            (200, if is_status { cluster.clone() } else { request.body().clone() })
        });
        runtime.block_on(report(calls));
        for request in requests.lock().unwrap().iter() {
            let body = request.body();
            if request.uri().path().contains("/events") {
                let fields = ["type", "reason", "action", "note"].map(|field| (field, &body[field]));
                self.events.push(json!(BTreeMap::from(fields)));
            } else if request.headers()["content-type"] == "application/merge-patch+json" {
                let removed = body["status"].as_object().unwrap();
                self.agents_status.as_object_mut().unwrap().retain(|field, _| !removed.contains_key(field));
            } else {
                self.operators_status = body["status"].clone();
            }
        }
    }

    fn assert_snapshot(&mut self, name: &str) {
        let mut status = self.operators_status.clone();
        // A deletion takes this time from the real clock.
        for condition in status["conditions"].as_array_mut().unwrap() {
            condition.as_object_mut().unwrap().remove("lastTransitionTime").unwrap();
        }
        let readiness = |pod: &Pod| (pod.name_any(), json!(pod.status)["conditions"][0]["status"].clone());
        let mut all = json!({
            "given": {"metadata": self.metadata, "spec": self.spec, "agentsStatus": self.agents_status,
                "podsReady": self.objects.pods.iter().map(readiness).collect::<BTreeMap<_, _>>()},
            "status": status,
            "events": std::mem::take(&mut self.events),
        });
        all.sort_all_objects();
        insta::assert_snapshot!(name, format!("{all:#}"));
    }
}

#[test]
fn healthy_clusters() {
    Situation::running(&json!({})).assert_snapshot("healthy_without_backups");
    Situation::running(&backup_spec()).assert_snapshot("healthy_with_backups");
}

#[test]
fn a_new_cluster() {
    let mut it = Situation::created(&json!({}));
    it.objects.record = uninitialised_record();
    it.start_pods(false);
    it.reconcile();
    it.assert_snapshot("starting_first_primary");

    let leader = json!({"name": "pg-0", "incarnation": "0000000000000000"});
    it.objects.record = record(&led_by_pg_0(1, &json!([{"members": [], "acks": 0, "leader": leader}])));
    it.reconcile();
    it.assert_snapshot("starting_first_standbys");
}

#[test]
fn a_roll_out() {
    let mut it = Situation::established();
    it.edit(&json!({"resources": {"requests": {"cpu": "2"}}}));
    it.reconcile();
    it.reconcile();
    it.start_pod(2, false);
    it.reconcile();
    it.assert_snapshot("rolling_out");
}

#[test]
fn a_spec_with_warnings() {
    let mut it = Situation::established();
    it.edit(&json!({"postgres": {"hba": ["hostssl all all all ldap ldapserver=a ldapbindpasswd=hunter2"]}}));
    it.settle();
    it.assert_snapshot("accepted_with_warnings");
}

#[test]
fn a_missing_member() {
    let mut it = Situation::established();
    it.objects.pods.pop();
    it.agents_status["members"][2] =
        json!({"name": "pg-2", "problem": "the leader does not hear it", "problemCode": "NotHeard"});
    it.reconcile();
    it.reconcile();
    it.assert_snapshot("member_missing");
}

#[test]
fn a_volume_at_its_limit() {
    let mut it = Situation::established();
    it.edit(&json!({"storage": {"size": "10Gi", "autoGrow": {"limit": "10Gi"}}}));
    it.agents_status["members"][0]["outgrown"] = json!(10_u64 << 30);
    it.settle();
    it.assert_snapshot("storage_low");
}

#[test]
fn failing_backups() {
    let mut it = Situation::established();
    it.agents_status["backup"]["repositories"][0]["problem"] = json!("the bucket does not exist");
    it.settle();
    it.assert_snapshot("backup_failing");
}

#[test]
fn a_stopped_cluster() {
    let mut it = Situation::established();
    it.edit(&json!({"instances": 0}));
    it.reconcile();
    it.objects.pods.clear();
    it.objects.slices.clear();
    it.reconcile();
    it.reconcile();
    it.assert_snapshot("stopped");
}

#[test]
fn a_deletion() {
    const TYPES: &str = "AgentOutdated ArchiveGap BackupHealthy CertificatesValid Degraded DivergedMember
        ImageOutdated ImportSkipped ImportSourceChanged LogicalSlotsProtected NodeShared PasswordSuspicious
        PasswordsDiffer PendingRestart Progressing ProxyOutdated ProxyReady QuorumAvailable Ready Reconciling
        RestoreDrillPassed RestoreSkipped Restored RollOutHalted SecretKeysMissing SiteConflict SiteWarning
        SpecValid Stalled StandbySiteCurrent StorageLow SuperuserOverNetwork SurvivesZoneLoss UpdateBlocking
        UpdateWaiting UpgradeBlocked VolumeFaulty OfNextYear";
    let mut it = Situation::established();
    let earlier = |type_| {
        json!({"type": type_, "status": "True", "reason": "Earlier", "message": "from before the deletion",
            "lastTransitionTime": LONG_AGO})
    };
    it.operators_status["conditions"] = TYPES.split_whitespace().map(earlier).collect();
    it.metadata["deletionTimestamp"] = json!(NOW);
    let cluster = it.cluster();
    let why = "the deletion waits for the end of the pods";
    it.serve(async |calls| Box::pin(report_deletion(&calls, &cluster, why)).await.unwrap());
    it.assert_snapshot("deleting");
}

#[test]
fn a_standby_site() {
    const LEASE: &str = include_str!("../../../../tests/released/v5/records/standby-site.json");
    let mut spec = backup_spec();
    spec["site"] = json!({"name": "east", "partner": "west", "group": "shop"});
    let mut it = Situation::created(&spec);
    let lease = LEASE.replace("3d9052db-5a1d-419c-9811-8db891a0af69", UID);
    it.objects.record = RecordRead::of(serde_json::from_str(&lease).unwrap());
    it.agents_status = json!({"members": members("replica"), "site": {
        "role": "Standby", "clusterUid": UID, "state": "Current", "message": "the standby site keeps up",
        "lagBytes": 2048, "lastReplayedCommit": NOW, "partnerReportedAt": NOW,
        "warnings": [{"reason": "LowerLimits", "message": "a takeover would lower max_connections"}],
    }});
    it.settle();
    it.assert_snapshot("standby_site");
}

#[test]
fn a_major_upgrade() {
    let mut it = Situation::established();
    it.edit(&json!({"version": 18, "update": {"major": {"to": 18}}}));
    it.reconcile();
    it.settle();
    it.assert_snapshot("upgrade_checking");

    let mut attempt = led_by_pg_0(3, &json!(healthy().known_record().unwrap().electorates));
    attempt["upgrade"] = json!({"major": 18, "systemIdentifier": 2, "maxPauseMillis": 20_000});
    attempt["attemptedUpgrade"] = it.operators_status["upgrade"]["digest"].clone();
    it.objects.record = record(&attempt);
    it.start_pod(0, false);
    it.reconcile();
    it.assert_snapshot("upgrade_converting");
}
