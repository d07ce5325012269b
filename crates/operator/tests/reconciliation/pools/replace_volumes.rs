//! Tests the request `replace-volumes`.

use api::names::labels::{REPLACE_VOLUMES, RETIRED};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use operator::dereference::claims;
use serde_json::{Value, json};

use super::{Model, dead, one_of_each};
use crate::common::parse;

const REQUEST: &str = "replace-volumes";
const GIB: i64 = 1 << 30;

fn fitting() -> Value {
    json!({"usedBytes": 3 * GIB})
}

fn smaller() -> Value {
    json!({"size": "5Gi", "storageClass": "fast", "autoGrow": {"limit": "100Gi"}})
}

fn asking(pools: &Value, storage: &Value) -> Model {
    let mut model = Model::with_pools(pools);
    model.ask_for(storage);
    model
}

impl Model {
    fn ask_for(&mut self, storage: &Value) {
        for claim in &mut self.objects.claims {
            claim.metadata.uid = Some(format!("old-{}", claim.name_any()));
        }
        self.edit(&json!({"storage": storage}));
        self.annotate(REQUEST, "1");
    }

    /// Reconciles while every member reports these fields. Only one claim is annotated each time, as if the
    /// operator crashed.
    fn run_reporting(&mut self, steps: usize, fields: &Value) {
        for _ in 0..steps {
            for member in &mut self.cluster.status.as_mut().unwrap().leader.members {
                let mut report = fields.clone();
                (report["name"], report["pendingRestart"]) = (json!(member.name), json!(false));
                *member = parse(report);
            }
            let (leader, standbys) = (self.leader.clone(), self.standbys.clone());
            let members = self.step();
            if let Some(deletion) = &members.plan.delete {
                assert!(deletion.pod != leader && !standbys.contains(&deletion.pod) && !standbys.is_empty());
            }
            if let Some((changed, is_retired)) = members.volumes.retirements.first() {
                let claim = self.objects.claims.iter_mut().find(|it| it.uid() == changed.uid()).unwrap();
                claim.metadata.annotations = is_retired.then(|| parse(json!({RETIRED: "true"})));
            }
        }
    }

    fn replace_one(&mut self) {
        for _ in 0..20 {
            self.run_reporting(usize::from(self.deleted_claims.is_empty()), &fitting());
        }
        assert_eq!(self.deleted_claims, ["pgdata-pg-2"]);
    }

    fn volume(&self, pod: &str) -> String {
        let claim = self.objects.claims.iter().find(|it| claims::pod_of(it) == Some(pod)).unwrap();
        let class = claims::storage_class(claim).map_or("default", String::as_str);
        let mark = if claims::is_retired(claim) { " retired" } else { "" };
        format!("{} {class}{mark}", claims::request(claim).unwrap())
    }
}

#[test]
fn members_move_in_the_order_of_a_roll_out_and_a_shadow_waits_for_its_user() {
    let mut model = asking(&one_of_each(), &smaller());
    model.run_reporting(40, &fitting());
    let moved = ["pg-2", "pg-1", "pg--spare-0", "pg-0", "pg--rep-0"];
    assert_eq!(model.deleted, moved);
    assert_eq!(moved.map(|pod| model.volume(pod)), ["5Gi fast"; 5]);
    model.assert_request(REQUEST, "CopyNeeded: the shadow pg--shadow-0");
    model.annotate("reclone", r#"{"member":"pg--shadow-0","claimUid":"old-pgdata-pg--shadow-0"}"#);
    model.run_reporting(10, &fitting());
    assert_eq!(model.volume("pg--shadow-0"), "80Gi fast");
    model.assert_request(REQUEST, "Completed");

    model.edit(&json!({"storage": {"size": "5Gi", "storageClass": "faster"}}));
    model.run_reporting(20, &fitting());
    assert_eq!(model.deleted.len(), 6, "a request runs once");
}

#[test]
fn neither_a_grown_size_nor_a_removed_member_keeps_the_volumes_large() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"instances": 4, "storage": {"size": "10Gi", "autoGrow": {"limit": "100Gi"}}}));
    model.settle();
    model.edit(&json!({"instances": 3}));
    model.run_reporting(10, &json!({"outgrown": 10 * GIB}));
    model.ask_for(&smaller());
    model.run_reporting(30, &fitting());
    model.assert_request(REQUEST, "their copies of the data: pgdata-pg-3");
    model.cluster.annotations_mut().remove(REPLACE_VOLUMES);
    model.run_reporting(5, &fitting());
    assert_eq!([model.volume("pg-0"), model.volume("pg-3")], ["5Gi fast", "10Gi default retired"]);
    assert!(model.decide().objects.unwrap().resized_claims.is_empty());
}

#[test]
fn only_a_smaller_volume_waits_for_the_usage() {
    let mut model = asking(&json!([]), &smaller());
    model.run_reporting(10, &json!({}));
    model.assert_request(REQUEST, "has not reported yet");
    assert!(model.decide().members.settings.report_usage && model.volume("pg-2") == "10Gi default");
    model.edit(&json!({"storage": {"size": "20Gi", "storageClass": "fast"}}));
    model.run_reporting(4, &json!({}));
    let desired = model.decide();
    assert!(!desired.members.settings.report_usage && desired.objects.unwrap().resized_claims.is_empty());
    model.run_reporting(20, &json!({}));
    assert_eq!(model.volume("pg-0"), "20Gi fast");
}

#[test]
fn each_step_repeats_the_checks_and_a_refusal_is_final() {
    for (report, words) in [
        (json!({"usedBytes": 15 * GIB / 4 + 1}), "% of 5Gi; raise its storage.size to at least 7682Mi"),
        (json!({"outgrown": 10 * GIB}), "has to grow"),
        (json!({"divergedWal": [{"path": "kept", "bytes": 1}]}), "DivergedWal"),
    ] {
        for replaced in [0, 1] {
            let mut model = asking(&json!([]), &smaller());
            if replaced == 1 {
                model.replace_one();
            }
            model.run_reporting(1, &report);
            model.run_reporting(10, &fitting());
            model.assert_request(REQUEST, words);
            assert_eq!(model.deleted.len(), replaced);
            assert!(!model.objects.claims.iter().any(claims::is_retired));
        }
    }
}

#[test]
fn the_advised_size_suits_the_fullest_member_even_if_it_reports_last() {
    let mut model = asking(&json!([]), &smaller());
    for of_leader in [None, Some(5 * GIB)] {
        for member in &mut model.cluster.status.as_mut().unwrap().leader.members {
            member.used_bytes = if member.name == "pg-0" { of_leader } else { Some(4 * GIB) };
        }
        model.step();
    }
    model.assert_request(REQUEST, "pg-0 has 5120Mi");
    model.assert_request(REQUEST, "at least 10240Mi");
}

#[test]
fn a_small_or_stopped_cluster_is_refused() {
    for (instances, words) in [(2, "raise spec.instances to 3 for the time"), (0, "Stopped")] {
        let mut model = asking(&json!([]), &smaller());
        model.edit(&json!({"instances": instances}));
        model.run_reporting(1, &fitting());
        model.assert_request(REQUEST, words);
    }
}

#[test]
fn an_unready_member_holds_the_rest_and_only_a_withdrawal_ends_the_retirement() {
    let mut model = asking(&json!([]), &smaller());
    model.replace_one();
    model.break_pod("pg-2", dead());
    for value in ["1", "2"] {
        model.annotate(REQUEST, value);
        model.run_reporting(5, &fitting());
        assert_eq!(model.volume("pg-1"), "10Gi default retired");
    }
    model.cluster.annotations_mut().remove(REPLACE_VOLUMES);
    model.run_reporting(5, &fitting());
    assert_eq!(model.volume("pg-1"), "10Gi default");
}

#[test]
fn a_driver_that_rounds_up_causes_no_second_clone() {
    let mut model = asking(&json!([]), &smaller());
    model.replace_one();
    model.objects.claims.last_mut().unwrap().status = parse(json!({"capacity": {"storage": "8Gi"}}));
    model.run_reporting(30, &fitting());
    assert_eq!((model.deleted.len(), model.volume("pg-0").as_str()), (3, "8Gi fast"));
    model.assert_request(REQUEST, "Completed");
}

#[test]
fn a_roll_out_goes_first() {
    let mut model = asking(&json!([]), &smaller());
    model.replace_one();
    model.annotate("restarted-at", "now");
    model.run_reporting(30, &fitting());
    assert_eq!(model.deleted[1..4], ["pg-2", "pg-1", "pg-0"]);
    assert_eq!((model.deleted.len(), model.deleted_claims.len()), (6, 3));
}

#[test]
fn a_misspelt_class_can_be_corrected_by_removing_it() {
    let claim = |class: Option<&str>, volume: Option<&str>| -> PersistentVolumeClaim {
        parse(json!({"spec": {"storageClassName": class, "volumeName": volume}}))
    };
    let (template, bound) = (claim(None, None), [claim(Some("standard"), Some("volume"))]);
    let is_withdrawn =
        |class, all| claims::awaits_withdrawn_volume(&claim(Some(class), None), &template, all);
    assert!(is_withdrawn("fsat", &bound[..]));
    assert!(!is_withdrawn("standard", &bound[..]) && !is_withdrawn("standard", &bound[..0]));
}

#[test]
fn a_request_that_has_replaced_a_volume_tolerates_some_growth() {
    let grown = json!({"usedBytes": 3 * GIB + 1});
    let mut model = asking(&json!([]), &smaller());
    model.run_reporting(1, &grown);
    model.assert_request(REQUEST, "more than 60 % of 5Gi; raise its storage.size to at least 6146Mi");
    model.annotate(REQUEST, "2");
    model.replace_one();
    model.run_reporting(30, &grown);
    model.assert_request(REQUEST, "Completed");
}

#[test]
fn an_earlier_value_that_comes_back_replaces_nothing() {
    let mut model = asking(&json!([]), &smaller());
    for value in ["1", "2"] {
        model.annotate(REQUEST, value);
        model.run_reporting(30, &fitting());
    }
    model.ask_for(&json!({"size": "5Gi", "storageClass": "faster"}));
    model.run_reporting(30, &fitting());
    assert_eq!(model.deleted_claims.len(), 3);
    model.assert_request(REQUEST, "Repeated");

    model.cluster.annotations_mut().remove(REPLACE_VOLUMES);
    model.step();
    model.annotate(REQUEST, "1");
    model.run_reporting(30, &fitting());
    assert_eq!(model.volume("pg-0"), "5Gi faster");
}

#[test]
fn a_class_that_is_taken_back_halfway_names_the_members_that_have_it() {
    let mut model = asking(&json!([]), &smaller());
    model.run_reporting(30, &fitting());
    model.deleted_claims.clear();
    model.lead("pg-0");
    model.ask_for(&json!({"size": "5Gi", "storageClass": "faster"}));
    model.annotate(REQUEST, "2");
    model.replace_one();
    model.edit(&json!({"storage": smaller()}));
    model.run_reporting(10, &fitting());
    model.assert_request(REQUEST, "to move pg-2");
}
