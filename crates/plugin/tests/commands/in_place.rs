//! What `restore --in-place` deletes, and from where it restores.

use std::sync::{Arc, Mutex, MutexGuard};

use api::names::labels;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::mock::{self, Mock};
use crate::object_store::{ObjectStore, Objects, merge};

const CLUSTER: &str = "postgresclusters/pg";
const DRILL: &str = "postgresclusters/pg-drill";
const JOURNAL: &str = "configmaps/pg-restore";
const CLAIMS: [&str; 2] = ["persistentvolumeclaims/pgdata-pg-0", "persistentvolumeclaims/pgdata-pg-1"];
const FIRST_BACKUP: &str = "2020-06-01T00:00:00Z";
const RESTORE: &str = "restore pg --in-place --yes --to 2020-07-01T00:00:00Z";

fn condition(type_: &str, status: &str, reason: &str) -> Value {
    json!({"type": type_, "status": status, "reason": reason, "message": reason, "lastTransitionTime": FIRST_BACKUP})
}

fn report(directory: &str) -> Value {
    let whole = |name| json!({"name": name, "restorableFrom": FIRST_BACKUP});
    json!({"clusterUid": directory, "repositories": [whole("main"), whole("local")]})
}

fn stored_backup(directory: &str, time: &str) -> Value {
    let repository = if directory == "present" { "main" } else { "local" };
    json!({"metadata": {"name": directory, "labels": {labels::CLUSTER: "pg"}}, "spec": {"cluster": {"name": "pg"}},
        "status": {"phase": "Completed", "repository": repository, "clusterUid": directory, "backup": {"name": "F",
            "type": "full", "startedAt": time, "duration": "1s", "restorableFrom": time, "size": 1, "storedSize": 1}}})
}

/// Does at once what the operator and the members would do. A primary that accepts writes reports its stop.
fn operate(objects: &mut Objects) {
    for key in [CLUSTER, DRILL] {
        let Some(cluster) = objects.all.get_mut(key) else { continue };
        if cluster["status"].is_null() {
            let conditions =
                [condition("Ready", "True", "Writable"), condition("Restored", "True", "TargetReached")];
            cluster["status"] = json!({"conditions": conditions, "backup": report("new")});
        }
        if cluster["spec"]["instances"] == 0 && cluster["status"]["phase"] == "Healthy" {
            let end = json!({"covers": Timestamp::now(), "lsn": "0/9000000", "segment": ""});
            merge(&mut cluster["status"], &json!({"lastStop": {"epoch": 1, "walEnd": end}}));
        }
        let change = json!({
            "observedGeneration": cluster["metadata"]["generation"],
            "phase": if cluster["spec"]["instances"] == 0 { json!("Stopped") } else { cluster["status"]["phase"].clone() },
            "podCheck": {"request": cluster["metadata"]["annotations"][labels::CHECK_PODS]},
        });
        merge(&mut cluster["status"], &change);
    }
}

struct World(Mock);

impl World {
    /// `pg-0` leads. `change` is merged into the PostgresCluster, and `interfere` runs after each write.
    fn new(change: &Value, mut interfere: impl FnMut(&mut Objects) + Send + 'static) -> Self {
        let volume = |name| json!({"name": name, "volume": {"size": "1Gi"}});
        let mut cluster = Mock::healthy().cluster;
        let base = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
            "spec": {"instances": 2, "backup": {"repositories": [volume("main"), volume("local")]},
                "bootstrap": {"init": {"sql": [{"text": "SELECT"}]}}},
            "status": {"backup": report("present"), "podCheck": {}, "pinned": {"version": 17, "agentImage": "", "oldestAgent": 6}}});
        merge(&mut cluster, &base);
        merge(&mut cluster, change);
        let mut objects = Objects::default();
        let uid = objects.insert("postgresclusters", cluster)["metadata"]["uid"].clone();
        let owner = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster", "name": "pg", "uid": uid});
        let pod = json!({"spec": {"containers": [{"name": "postgres", "image": "pg:17"}]}});
        let account = json!({"metadata": {"annotations": {"cloud.test/role": "backups"}}, "imagePullSecrets": [{"name": "pull"}]});
        for (kind, name, mut object) in [
            ("statefulsets", "pg", json!({"spec": {"selector": {}, "template": pod}})),
            ("persistentvolumeclaims", "pgdata-pg-0", json!({"spec": {"volumeName": "a"}})),
            ("persistentvolumeclaims", "pgdata-pg-1", json!({"spec": {"volumeName": "b"}})),
            ("leases", "pg", mock::lease()),
            ("serviceaccounts", "pg-member", account),
            ("postgresbackups", "present", stored_backup("present", FIRST_BACKUP)),
            ("postgresbackups", "second", stored_backup("second", "2020-04-01T00:00:00Z")),
            ("postgresbackups", "first", stored_backup("first", "2020-02-01T00:00:00Z")),
        ] {
            let metadata =
                json!({"name": name, "labels": {labels::CLUSTER: "pg"}, "ownerReferences": [owner]});
            merge(&mut object["metadata"], &metadata);
            objects.insert(kind, object);
        }
        let controller = Box::new(move |objects: &mut Objects| {
            operate(objects);
            interfere(objects);
        });
        Self(Mock {
            store: Some(Arc::new(Mutex::new(ObjectStore { objects, controller }))),
            ..Mock::healthy()
        })
    }

    fn store(&self) -> MutexGuard<'_, ObjectStore> {
        self.0.store.as_ref().unwrap().lock().unwrap()
    }

    #[track_caller]
    fn restore(&self, code: i32, flags: &str, words: &str) -> String {
        self.0.expect(code, format!("{RESTORE} {flags}").trim_end(), words)
    }

    fn created(&self, key: &str) -> Value {
        self.store().objects.created[key]["spec"].clone()
    }

    fn deleted_claims(&self) -> Vec<String> {
        self.store().objects.deleted.iter().filter(|key| CLAIMS.contains(&key.as_str())).cloned().collect()
    }

    #[track_caller]
    fn assert_untouched(&self) {
        let store = self.store();
        let (objects, metadata) = (&store.objects, &store.objects.all[CLUSTER]["metadata"]);
        assert_eq!(
            (&metadata["generation"], &metadata["annotations"][labels::CHECK_PODS]),
            (&json!(1), &Value::Null)
        );
        assert!(objects.deleted.iter().all(|key| key == JOURNAL) && !objects.all.contains_key(JOURNAL));
        assert!(!objects.created.contains_key(DRILL), "the refusal has cost a rehearsal");
    }
}

fn note_diverged_wal(objects: &mut Objects, claim: &str) {
    if let Some(claim) = objects.all.get_mut(claim) {
        claim["metadata"]["annotations"][labels::DIVERGED_WAL] = json!("true");
    }
}

fn age_check_of_archive(objects: &mut Objects) {
    let Some(text) = objects.all.get_mut(JOURNAL).map(|it| &mut it["data"]["restore.json"]) else { return };
    let mut state: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
    state["present"]["checkedAt"] = json!(FIRST_BACKUP);
    *text = json!(state.to_string());
}

#[test]
fn diverged_wal_and_a_pod_that_could_not_start_are_refused_before_anything_stops() {
    let world = World::new(&json!({}), |objects| note_diverged_wal(objects, CLAIMS[1]));
    world.restore(1, "", "diverged-wal pg-1 --discard, or pass --allow-data-loss");
    world.assert_untouched();

    // The operator notices the missing Secret only when it is asked.
    let world = World::new(&json!({}), |objects| {
        let check = &mut objects.all.get_mut(CLUSTER).unwrap()["status"]["podCheck"];
        if check["request"].is_string() {
            check["obstacle"] = json!("the Secret shipper is missing");
        }
    });
    world.restore(1, "--no-rehearsal", "the Secret shipper is missing");
    world.assert_untouched();
}

#[test]
fn each_deletion_is_checked_and_the_leaders_volume_goes_last() {
    let late_wal: fn(&mut Objects) = |objects| note_diverged_wal(objects, CLAIMS[0]);
    let cases = [(age_check_of_archive as fn(&mut Objects), "too long ago"), (late_wal, "diverged WAL")];
    std::thread::scope(|scope| {
        for (interfere, words) in cases {
            scope.spawn(move || {
                let world = World::new(&json!({}), move |objects| {
                    if CLAIMS.iter().any(|claim| !objects.all.contains_key(*claim)) {
                        interfere(objects);
                    }
                });
                assert!(
                    world.restore(1, "--no-rehearsal", words).contains("The last primary's volume was kept")
                );
                assert_eq!(world.deleted_claims(), [CLAIMS[1]]);
                assert_eq!(world.created(CLUSTER)["bootstrap"]["restore"], Value::Null);
            });
        }
    });
}

#[test]
fn only_a_repository_that_reaches_the_target_is_restored() {
    let fails_at_the_stop = |objects: &mut Objects| {
        let stop = objects.all.get_mut(CLUSTER).and_then(|it| it.pointer_mut("/status/lastStop"));
        if let Some(stop) = stop {
            stop["unarchivedIn"] = json!(["main"]);
        }
    };
    let world = World::new(&json!({}), fails_at_the_stop);
    world.restore(0, "--no-rehearsal", "pg is restored");
    assert_eq!(world.created(CLUSTER)["bootstrap"]["restore"]["repository"], "local");

    let world = World::new(&json!({}), fails_at_the_stop);
    world.restore(1, "--no-rehearsal --repository main", "may not reach the target");
    assert_eq!(world.store().objects.all[CLUSTER]["spec"]["instances"], 2);
    assert!(world.deleted_claims().is_empty());

    let mut failing = report("present");
    failing["repositories"][0]["problem"] = json!("read-only");
    let world = World::new(&json!({"status": {"backup": failing}}), |_| {});
    world.restore(1, "--no-rehearsal --repository main", "read-only");
    world.assert_untouched();
}

#[test]
fn earlier_directories_and_the_service_account_stay_in_use() {
    let world = World::new(&json!({}), |_| {});
    for (flags, directory) in [
        ("--to 2020-03-01T00:00:00Z", "first"),
        ("--to 2020-05-01T00:00:00Z", "second"),
        ("--from-directory other --to-lsn 0/1", "other"),
    ] {
        world.0.expect(
            0,
            &format!("restore pg --as copy --dry-run {flags}"),
            &format!("clusterUid: {directory}"),
        );
    }
    let early = "restore pg --in-place --yes --to 2020-03-01T00:00:00Z";
    world.0.expect(1, &format!("{early} --no-rehearsal"), "--from-directory first");
    world.0.expect(0, early, "pg is restored");
    for spec in [DRILL, CLUSTER].map(|key| world.created(key)) {
        let restore = &spec["bootstrap"]["restore"];
        assert_eq!((&restore["repository"], &restore["clusterUid"]), (&json!("local"), &json!("first")));
        assert_eq!(spec["backup"]["repositories"][0]["encryptionSecret"], "pg-backup-key");
        assert!(spec["bootstrap"]["init"]["sql"][0].is_null());
    }
    let drill = world.created(DRILL);
    assert_eq!(drill["serviceAccount"]["annotations"]["cloud.test/role"], "backups");
    assert_eq!(drill["podTemplate"]["spec"]["imagePullSecrets"][0]["name"], "pull");
    for kept in ["serviceaccounts/pg-member", "postgresbackups/present"] {
        assert_eq!(world.store().objects.all[kept]["metadata"]["ownerReferences"], json!([]));
    }
}

#[test]
fn a_present_that_cannot_be_saved_needs_the_flag_and_a_rehearsal() {
    let mut failing = report("present");
    failing["repositories"][0]["problem"] = json!("read-only");
    failing["repositories"][1]["gap"] = json!({"lastSegment": "7", "cause": "Dropped"});
    let down =
        json!({"status": {"phase": "NoMaster", "conditions": [condition("Ready", "False", "NoLeader")]}});
    let unarchived = json!({"status": {"backup": failing, "lastStop": null, "epoch": 2}});
    let stopped = json!({"spec": {"instances": 0}, "status": {"phase": "Stopped"}});
    std::thread::scope(|scope| {
        for change in [down, unarchived, stopped] {
            scope.spawn(move || {
                let world = World::new(&change, |objects| note_diverged_wal(objects, CLAIMS[1]));
                world.restore(1, "", "or pass --allow-data-loss, which gives up what the backups lack");
                world.assert_untouched();
                let printed = world.restore(0, "--allow-data-loss", "the diverged WAL of pg-1");
                assert!(
                    printed.contains("the rehearsal has passed") && printed.contains("was not saved"),
                    "{printed}"
                );
                assert_eq!(world.deleted_claims(), [CLAIMS[1], CLAIMS[0]]);
                assert_eq!(world.created(CLUSTER)["instances"], 2);
            });
        }
    });
}

#[test]
fn a_failed_rehearsal_keeps_the_data_despite_the_flag() {
    let world = World::new(&json!({"spec": {"instances": 0}, "status": {"phase": "Stopped"}}), |objects| {
        if let Some(drill) = objects.all.get_mut(DRILL) {
            drill["status"]["conditions"][1] = condition("Restored", "Unknown", "EndsBeforeTarget");
        }
    });
    world.restore(1, "--allow-data-loss", "Nothing was deleted");
    assert_eq!(world.store().objects.all[CLUSTER]["spec"]["instances"], 0);
    assert!(world.deleted_claims().is_empty());
}

fn add_pod_on_lost_node(objects: &mut Objects) {
    let conditions =
        json!([{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]);
    let metadata = json!({"name": "pg-1", "labels": {labels::CLUSTER: "pg", labels::POOL: "default"}});
    let spec = json!({"nodeName": "n3", "containers": []});
    objects.insert("pods", json!({"metadata": metadata, "spec": spec, "status": {"conditions": conditions}}));
}

#[test]
fn a_pod_on_a_lost_node_never_leaves_the_cluster_stopped() {
    let world = World::new(&json!({}), |_| {});
    add_pod_on_lost_node(&mut world.store().objects);
    for flags in ["", "--no-rehearsal"] {
        world.restore(1, flags, "kubectl taint node n3");
        world.assert_untouched();
    }

    let world = World::new(&json!({}), |objects| {
        if objects.all[CLUSTER]["spec"]["instances"] == 0 {
            add_pod_on_lost_node(objects);
        }
    });
    assert!(world.restore(1, "--no-rehearsal", "kubectl taint node n3").contains("starting pg again"));
    assert_eq!(world.store().objects.all[CLUSTER]["spec"]["instances"], 2);
    assert!(world.deleted_claims().is_empty());
}

#[test]
fn a_former_primary_that_has_not_rejoined_needs_the_flag() {
    // The claims are created now, and only those from before the failover count.
    let failover = json!({"from": "pg-1", "to": "pg-0", "reason": "", "at": "2100-01-01T00:00:00Z"});
    let world = World::new(&json!({"status": {"lastFailover": failover}}), |_| {});
    world.restore(1, "", "let pg-1 run again, or pass --allow-data-loss");
    world.assert_untouched();
    world.restore(0, "--allow-data-loss", "the diverged WAL of pg-1");
}

#[test]
fn only_the_flag_keeps_the_indexes_of_a_changed_collation() {
    let accepted = |spec: &Value| spec["update"]["acceptCollationChangeOf"].clone();
    let world = World::new(&json!({"spec": {"update": {"acceptCollationChangeOf": "pg:17"}}}), |_| {});
    let copy = world.0.expect(0, "restore pg --as copy --dry-run", "kind: PostgresCluster");
    assert!(!copy.contains("acceptCollationChangeOf"), "{copy}");
    world.restore(0, "", "pg is restored");
    assert!([DRILL, CLUSTER].iter().all(|key| accepted(&world.created(key)).is_null()));
    assert_eq!(accepted(&world.store().objects.all[CLUSTER]["spec"]), "pg:17");

    let world = World::new(&json!({}), |objects| {
        if let Some(drill) = objects.all.get_mut(DRILL) {
            drill["status"]["conditions"][1] = condition("Restored", "Unknown", "CollationsDiffer");
            drill["status"]["restored"] = json!({"lsn": "0/1", "end": "Target"});
        }
    });
    world.restore(1, "", "pass --accept-collation-change");
    world.restore(0, "--accept-collation-change", "until you rebuild them");
    assert!([DRILL, CLUSTER].iter().all(|key| accepted(&world.created(key)) == "pg:17"));
    assert!(accepted(&world.store().objects.all[CLUSTER]["spec"]).is_null());
}

#[test]
fn only_a_rehearsals_proof_spares_the_verification() {
    let proof = json!({"request": "digest", "backup": "F", "timeline": 1, "lsn": "0/1"});
    for (flags, expected) in [("", proof.clone()), ("--no-rehearsal", Value::Null)] {
        let restored = json!({"lsn": "0/1", "end": "Target", "proof": proof});
        let world = World::new(&json!({}), move |objects| {
            if let Some(drill) = objects.all.get_mut(DRILL) {
                drill["status"]["restored"] = restored.clone();
            }
        });
        world.restore(0, flags, "pg is restored");
        let restore = &world.created(CLUSTER)["bootstrap"]["restore"];
        assert_eq!((&restore["rehearsal"], &restore["skipVerification"]), (&expected, &Value::Null));
        assert!(world.store().objects.all[CLUSTER]["spec"]["bootstrap"]["restore"].is_null());
    }
}

#[test]
fn the_flag_of_an_unconfirmed_command_does_not_outlive_it() {
    let world = World::new(&json!({}), |objects| {
        note_diverged_wal(objects, CLAIMS[1]);
        let journal = objects.all.get(JOURNAL).and_then(|it| it["data"]["restore.json"].as_str());
        let is_slow = journal.is_some_and(|text| text.contains(r#""allowsDataLoss":true"#));
        if let Some(drill) = objects.all.get_mut(DRILL) {
            drill["status"]["conditions"][0]["status"] = json!(if is_slow { "False" } else { "True" });
        }
    });
    world.restore(4, "--allow-data-loss --timeout 1s", "the time is up");
    world.restore(1, "", "--discard, or pass --allow-data-loss");
    assert!(world.deleted_claims().is_empty());
}

#[test]
fn a_released_journal_is_continued() {
    let text = std::fs::read_to_string("../../tests/released/v6/journals/deleting/restore.json").unwrap();
    let mut state: Value = serde_json::from_str(&text).unwrap();
    let world = World::new(&json!({}), |_| {});
    let mut store = world.store();
    // That release began with the first volume, which is the leader's here.
    for gone in [CLUSTER, CLAIMS[0]] {
        store.objects.all.remove(gone);
    }
    let uid_of = |key: &str| store.objects.all[key]["metadata"]["uid"].clone();
    let noted =
        json!({"epoch": 1, "leaseUid": uid_of("leases/pg"), "claims": {"pgdata-pg-1": uid_of(CLAIMS[1])}});
    merge(&mut state["original"], &noted);
    state["restore"]["target"] = json!({"time": "2020-07-01T00:00:00.000000Z"});
    (state["request"], state["present"]["checkedAt"]) = (json!({}), json!(FIRST_BACKUP));
    let metadata = json!({"name": "pg-restore", "labels": {labels::IN_PLACE_RESTORE: "pg"}});
    store
        .objects
        .insert("configmaps", json!({"metadata": metadata, "data": {"restore.json": state.to_string()}}));
    drop(store);
    world.restore(1, "", "kubectl delete pvc pgdata-pg-1");
    assert!(world.deleted_claims().is_empty());
    world.store().objects.all.remove(CLAIMS[1]);
    world.restore(0, "", "pg is restored");
}
