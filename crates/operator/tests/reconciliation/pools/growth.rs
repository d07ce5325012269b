//! Tests `storage.autoGrow`.

use api::health::Kind;
use kube::ResourceExt as _;
use serde_json::json;

use super::{LONG_AGO, Model, one_of_each};
use crate::common::parse;

const GIB: i64 = 1 << 30;

fn growing_to(limit: &str) -> Model {
    let mut model = Model::with_pools(&one_of_each());
    model.edit(&json!({"storage": {"size": "10Gi", "autoGrow": {"limit": limit}}}));
    model.settle();
    model
}

impl Model {
    /// Reconciles once with this report. Returns the claims that ask for another size, which is stored in them.
    fn outgrow(&mut self, pod: &str, gibibytes: i64) -> Vec<String> {
        self.cluster.status.as_mut().unwrap().leader.members =
            parse(json!([{"name": pod, "outgrown": gibibytes * GIB}]));
        let desired = self.decide();
        self.objects.templates = Some(desired.members.templates);
        let mut resized = Vec::new();
        for (changed, size, _) in desired.objects.unwrap().resized_claims {
            let claim =
                self.objects.claims.iter_mut().find(|it| it.name_any() == changed.name_any()).unwrap();
            claim.spec.as_mut().unwrap().resources = parse(json!({"requests": {"storage": size}}));
            resized.push(format!("{} {size}", claim.name_any().trim_start_matches("pgdata-")));
        }
        resized.sort();
        resized
    }

    fn expand_volumes(&mut self) {
        for claim in &mut self.objects.claims {
            let requests = &claim.spec.as_ref().unwrap().resources.as_ref().unwrap().requests;
            claim.status = parse(json!({"capacity": requests}));
        }
    }

    /// The size of new volumes, and of the volume of `pg-1`, in the members' settings.
    fn told_sizes(&mut self) -> [i64; 2] {
        let settings = self.decide().members.settings;
        let sizes = [settings.storage_bytes, settings.members["pg-1"].storage_bytes];
        sizes.map(|bytes| i64::try_from(bytes.unwrap()).unwrap() / GIB)
    }
}

#[test]
fn a_report_raises_the_size_once_and_up_to_the_limit() {
    let mut model = growing_to("30Gi");
    model.assert_condition(Kind::StorageLow.as_str(), "False", "EnoughSpace");
    let all = |size| ["pg--rep-0", "pg--spare-0", "pg-0", "pg-1", "pg-2"].map(|pod| format!("{pod} {size}"));
    assert_eq!(model.outgrow("pg-1", 10), all("15Gi"));
    assert_eq!(model.outgrow("pg-1", 10), [""; 0]);
    model.assert_condition(Kind::StorageLow.as_str(), "False", "is being expanded to 15Gi");
    assert_eq!(model.told_sizes(), [15, 10]);
    model.expand_volumes();
    assert_eq!(model.told_sizes(), [15, 15]);
    for (from, to) in [(15, "23Gi"), (23, "30Gi")] {
        assert_eq!(model.outgrow("pg-0", from), all(to));
        model.expand_volumes();
    }
    assert_eq!(model.outgrow("pg-0", 30), [""; 0]);
    model.assert_condition(Kind::StorageLow.as_str(), "True", "raise spec.storage.autoGrow.limit");
    assert!(model.deleted.is_empty());
}

#[test]
fn a_restore_grows_in_one_step_and_up_to_the_limit() {
    for (bytes, expected) in [(200 * GIB, 300), (9 * GIB, 15), (-1, 15), (i64::MAX, 500)] {
        let mut model = growing_to("500Gi");
        model.cluster.status.as_mut().unwrap().leader.members =
            parse(json!([{"name": "pg-0", "outgrown": 10 * GIB, "restoreBytes": bytes}]));
        assert_eq!(model.told_sizes(), [expected, 10]);
    }
}

#[test]
fn a_pool_grows_alone_and_the_size_outlives_the_stored_choices() {
    let mut model = growing_to("200Gi");
    assert_eq!(model.outgrow("pg--shadow-0", 80), ["pg--shadow-0 120Gi"]);
    model.outgrow("pg-0", 10);
    model.expand_volumes();
    model.objects.templates = None;
    assert_eq!(model.outgrow("pg-0", 10), [""; 0]);
    assert_eq!(model.told_sizes(), [15, 15]);
}

#[test]
fn a_crash_after_storing_the_size_still_expands_the_claims() {
    let mut model = growing_to("30Gi");
    let before = model.objects.claims.clone();
    let wanted = model.outgrow("pg-0", 10);
    model.objects.claims = before;
    assert_eq!(model.outgrow("pg-0", 1), wanted);
}

#[test]
fn a_claim_that_does_not_grow_is_reported() {
    let mut model = growing_to("30Gi");
    model.edit(&json!({"paused": true}));
    model.outgrow("pg-0", 10);
    model.assert_condition(Kind::StorageLow.as_str(), "True", "spec.paused is set");
    model.edit(&json!({"paused": false}));
    model.outgrow("pg-0", 10);
    model.assert_condition(Kind::StorageLow.as_str(), "False", "Expanding");
    for claim in &mut model.objects.claims {
        claim.metadata.managed_fields = parse(json!([{"time": LONG_AGO}]));
    }
    model.outgrow("pg-0", 10);
    model.assert_condition(
        Kind::StorageLow.as_str(),
        "True",
        "does not grow to 15Gi: the storage driver has not done it",
    );
}

#[test]
fn without_the_field_a_report_changes_nothing() {
    let mut model = Model::with_pools(&json!([]));
    assert_eq!(model.outgrow("pg-0", 10), [""; 0]);
    assert!(model.status().operator.conditions.iter().all(|it| it.type_ != Kind::StorageLow));
}

#[test]
fn a_full_file_system_that_has_not_followed_its_volume_is_reported() {
    let mut model = growing_to("30Gi");
    model.outgrow("pg-0", 10);
    model.expand_volumes();
    for claim in &mut model.objects.claims {
        claim.metadata.managed_fields = parse(json!([{"time": LONG_AGO}]));
    }
    assert_eq!(model.outgrow("pg-0", 9), [""; 0]);
    model.assert_condition(Kind::StorageLow.as_str(), "True", "volume of 9Gi, which does not grow to 15Gi");
}
