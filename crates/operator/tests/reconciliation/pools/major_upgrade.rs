//! Tests the operator's decisions in a major upgrade. `tests/operator` tests its writes during the pause.

use api::{
    Phase,
    major_upgrade::{ObstacleCode as Code, UpgradeSettings, UpgradeStatus, UpgradeStep as Step},
    names::labels,
};
use kube::ResourceExt as _;
use operator::{
    build::major_upgrade::patches::CommitPatches, config::Defaults, dereference::choices::Choices,
    validate::validate,
};
use serde_json::{Value, json};

use super::{Model, NOW, StatusInputs, compute_status, crashing, dead, one_of_each, without_node};
use crate::common::{defaults, parse};

const OLD: &str = "registry.test/postgres:17";
const NEW: &str = "registry.test/postgres:18";

fn request() -> Value {
    json!({"version": 18, "update": {"major": {"to": 18, "withoutBackup": true}}})
}

impl Model {
    fn prepared(pools: &Value) -> Self {
        let mut it = Self::with_pools(pools);
        it.edit(&request());
        it.settle();
        it.deleted.clear();
        it
    }

    fn upgrade(&self) -> &UpgradeStatus {
        self.status().operator.upgrade.as_ref().unwrap()
    }

    fn images(&self, pod: &str) -> Vec<&str> {
        let containers = &self.objects.pod(pod).unwrap().spec.as_ref().unwrap().containers;
        containers.iter().filter_map(|it| it.image.as_deref()).collect()
    }

    fn report(&mut self, mut report: Value) -> Option<UpgradeSettings> {
        self.settle();
        (report["digest"], report["checkedAt"]) = (json!(self.upgrade().digest), json!(NOW));
        self.cluster.status.as_mut().unwrap().leader.upgrade_report = parse(report);
        self.settle().settings.upgrade
    }

    fn record_commit(&mut self, major: u16) {
        self.recorded = json!({"attemptedUpgrade": self.upgrade().digest, "upgraded": {"major": major, "epoch": 2, "former": [1]}});
    }

    /// Applies the patches of the ConfigMap and the pods. The next step writes the StatefulSets.
    fn commit(&mut self) {
        self.record_commit(18);
        let observed = self.observe();
        let patches = CommitPatches::new(&observed, &observed.facts.upgrade.as_ref().unwrap().target);
        let data = self.objects.templates.as_mut().unwrap().data.as_mut().unwrap();
        for (key, value) in patches.choices.unwrap().1["data"].as_object().unwrap() {
            data.remove(key);
            data.extend(value.as_str().map(|text| (key.clone(), text.to_owned())));
        }
        for (patched, patch) in patches.pods {
            let pod = self.objects.pods.iter_mut().find(|it| it.uid() == patched.uid()).unwrap();
            pod.spec.as_mut().unwrap().containers[0].image =
                parse(patch["spec"]["containers"][0]["image"].clone());
        }
    }

    fn stored_choices(&self) -> Choices {
        Choices::from_config_map(self.objects.templates.as_ref().unwrap()).unwrap()
    }

    #[track_caller]
    fn assert_edit_refused(&mut self, edit: &Value, words: &str) {
        self.edit(edit);
        let why = validate(&self.observe(), &defaults()).cluster.unwrap_err().to_string();
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn patched_pods_stay_until_the_upgrade_is_done_and_another_can_follow() {
    let mut it = Model::prepared(&one_of_each());
    for pod in ["pg-0", "pg--rep-0", "pg--spare-0"] {
        assert_eq!(it.images(pod), [OLD, NEW]);
    }
    assert_eq!((it.images("pg--shadow-0"), it.upgrade().warnings.len()), (vec![OLD], 1));
    it.commit();
    it.settle();
    assert_eq!((it.upgrade().step, it.images("pg-0")), (Step::Finishing, vec![NEW, NEW]));
    assert_eq!(it.deleted, ["pg--shadow-0"]);
    assert_eq!(it.report(json!({"finished": 18, "pauseMs": 9000})), None);
    assert!(it.pods().iter().all(|pod| it.images(pod) == [NEW]));
    assert_eq!(
        (it.upgrade().step, it.upgrade().pause_ms, it.stored_choices().upgrade),
        (Step::Done, Some(9000), None)
    );
    assert_eq!(it.status().operator.phase, Some(Phase::Healthy));

    it.edit(&json!({"version": 19, "image": "own:19", "update": {"major": {"to": 19}}}));
    it.settle();
    assert_eq!((it.upgrade().step, it.images("pg-0")), (Step::Checking, vec![NEW, "own:19"]));
}

#[test]
fn a_mistake_starts_nothing() {
    let mut it = Model::with_pools(&json!([]));
    it.assert_edit_refused(&json!({"version": 18}), "update.major.to: 18");
    it.assert_edit_refused(&json!({"update": {"major": {"to": 19}}}), "update.major.to: 18");
    it.assert_edit_refused(&json!({"version": 19}), "no image for PostgreSQL 19");
    it.assert_edit_refused(&json!({"image": OLD}), "is the present image");
    let side_car = json!({"spec": {"containers": [{"name": "next", "image": "a"}]}});
    it.assert_edit_refused(&json!({"image": "own:19", "podTemplate": side_car}), "the container name next");
    it.assert_edit_refused(&json!({"version": 16, "update": {"major": {"to": 16}}}), "lower version");
}

#[test]
fn a_mistyped_image_is_taken_back_and_can_be_corrected() {
    let mut it = Model::with_pools(&json!([]));
    it.edit(&request());
    it.edit(&json!({"image": "typo:18"}));
    it.step();
    it.step();
    let next = json!({"name": "next", "image": "typo:18", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}});
    it.break_pod("pg-2", json!({"phase": "Pending", "containerStatuses": [next]}));
    it.step();
    it.broken.clear();
    it.settle();
    it.assert_condition("UpgradeBlocked", "True", "next: cannot pull image typo:18");
    assert_eq!(it.deleted, ["pg-2", "pg-2"]);
    it.assert_edit_refused(&json!({"version": 17}), "to cancel it, also write registry.test/postgres:17");
    it.edit(&json!({"version": 18, "image": "own:18"}));
    it.settle();
    assert_eq!(it.images("pg-0"), [OLD, "own:18"]);
}

#[test]
fn consent_needs_a_window_no_obstacle_and_a_digest_without_an_attempt() {
    let mut it = Model::prepared(&one_of_each());
    let ask = |it: &mut Model, edit: Value| {
        it.edit(&edit);
        (it.report(json!({"request": "r"})).unwrap().consent.is_some(), it.upgrade().step)
    };
    let mut edit = request();
    edit["update"]["maintenanceWindows"] = json!(["02:00-03:00"]);
    assert_eq!(ask(&mut it, edit), (false, Step::Waiting));
    let mut edit = request();
    edit["update"]["major"]["checkOnly"] = json!(true);
    assert_eq!(ask(&mut it, edit), (false, Step::Checked));
    assert_eq!(ask(&mut it, request()), (true, Step::Checking));

    it.recorded = json!({"attemptedUpgrade": it.upgrade().digest});
    assert_eq!(ask(&mut it, request()), (false, Step::Failed));
    it.deleted.clear();
    it.annotate("upgrade-attempt", "2");
    assert_eq!(ask(&mut it, request()), (true, Step::Checking));
    assert!(it.deleted.is_empty());

    it.recorded = json!({"attemptedUpgrade": it.upgrade().digest});
    assert_eq!(ask(&mut it, request()), (false, Step::Failed));
    it.annotate("restarted-at", "now");
    let newer = Defaults { agent_image: "newer".to_owned(), ..defaults() };
    assert_eq!(validate(&it.observe(), &newer).cluster.unwrap().choices.agent_image, defaults().agent_image);
    assert_eq!(ask(&mut it, request()), (true, Step::Checking));

    // Removing the two annotations grants no further attempt.
    it.recorded = json!({"attemptedUpgrade": it.upgrade().digest});
    it.cluster.metadata.annotations = None;
    assert_eq!(ask(&mut it, request()), (false, Step::Failed));

    it.annotate("replay-shadow", "hold");
    let edit =
        json!({"imagePullPolicy": "Always", "proxy": {}, "update": {"major": {"to": 18, "maxPause": "21s"}}});
    assert_eq!(ask(&mut it, edit), (false, Step::Blocked));
    it.report(json!({"obstacles": [{"code": "Tablespace", "message": "drop it"}]}));
    let codes: Vec<Code> = it.upgrade().obstacles.iter().map(|it| it.code).collect();
    assert_eq!(codes, [Code::ShadowHeld, Code::PodSettings, Code::Backup, Code::Tablespace]);
    it.assert_condition("SpecValid", "True", "holdTimeout is below 31s");
}

#[test]
fn an_old_agent_is_not_stopped_amid_an_upgrade() {
    let mut it = Model::prepared(&json!([]));
    let older = Choices { agent_revision: api::AgentRevision(4), ..it.stored_choices() };
    it.objects.templates.as_mut().unwrap().data.as_mut().unwrap().extend(older.to_data());
    it.commit();
    it.edit(&json!({"instances": 0}));
    let hold = validate(&it.observe(), &defaults()).hold.unwrap();
    assert_eq!((hold.unfinished, hold.stops), (Some("major upgrade"), false));
}

#[test]
fn a_cancellation_removes_next_unless_the_commit_comes_first() {
    for is_committed in [false, true] {
        let mut it = Model::prepared(&json!([]));
        it.edit(&json!({"version": 17}));
        assert_eq!((it.step().settings.upgrade, it.upgrade().step), (None, Step::Cancelling));
        it.step();
        if is_committed {
            let replaced = ["pg-1", "pg-2"].into_iter().find(|pod| it.images(pod) == [OLD]).unwrap();
            it.commit();
            it.break_pod(replaced, dead());
            assert_eq!(it.step().plan.delete.unwrap().pod, replaced);
            it.broken.clear();
            it.report(json!({"finished": 18}));
            it.assert_condition("SpecValid", "False", "already upgraded to PostgreSQL 18");
            it.edit(&json!({"version": 18}));
        }
        it.settle();
        assert!(it.pods().iter().all(|pod| it.images(pod) == [if is_committed { NEW } else { OLD }]));
        assert_eq!(
            (it.stored_choices().upgrade, it.status().operator.upgrade.is_some()),
            (None, is_committed)
        );
    }
}

#[test]
fn a_new_version_that_crashes_is_not_rolled_back() {
    let mut it = Model::prepared(&json!([]));
    it.commit();
    for pod in ["pg-0", "pg-1", "pg-2"] {
        it.break_pod(pod, crashing());
    }
    assert_eq!((it.settle().halted, it.deleted.len(), it.upgrade().step), (None, 0, Step::Starting));
    it.assert_condition("Ready", "False", "CrashLoopBackOff");
}

#[test]
fn a_shadow_that_was_held_meanwhile_keeps_the_old_version_until_it_is_released() {
    let mut it = Model::prepared(&one_of_each());
    it.annotate("replay-shadow", "hold");
    it.commit();
    it.report(json!({"finished": 18}));
    assert!(it.deleted.iter().all(|pod| pod != "pg--shadow-0"));
    it.objects.pods.retain(|pod| pod.name_any() != "pg--shadow-0");
    it.settle();
    assert_eq!((it.images("pg--shadow-0"), it.images("pg-0")), (vec![OLD], vec![NEW]));
    it.annotate("replay-shadow", "resume");
    it.settle();
    assert_eq!((it.images("pg--shadow-0"), it.stored_choices().upgrade), (vec![NEW], None));
}

#[test]
fn next_stays_until_the_first_backup_ends_or_fails() {
    let mut it = Model::prepared(&json!([]));
    it.edit(&json!({"backup": {"repositories": [{"name": "main", "encryptionSecret": "k", "gcs": {"bucket": "b", "credentialsSecret": "k"}}]}}));
    it.settle();
    it.commit();
    it.report(json!({"finished": 18}));
    assert_eq!((it.upgrade().step, it.images("pg-1")), (Step::Done, vec![NEW, NEW]));
    let directory = format!("{}-18", it.cluster.uid().unwrap());
    it.cluster.status.as_mut().unwrap().leader.backup =
        parse(json!({"clusterUid": directory, "repositories": [{"name": "main", "problem": "no bucket"}]}));
    it.settle();
    assert_eq!(it.images("pg-1"), [NEW]);
}

#[test]
fn k24_only_the_stored_target_is_followed_even_if_only_the_claims_know_it() {
    let mut it = Model::prepared(&json!([]));
    let note = json!(it.decide().objects.unwrap().volume_note).to_string();
    it.objects.claims[0].annotations_mut().insert(labels::VOLUME_NOTE.to_owned(), note);
    (it.objects.templates, it.objects.stateful_set, it.objects.settings) = (None, None, None);
    it.objects.pods.clear();
    for (recorded, image) in [(19, OLD), (18, NEW)] {
        it.record_commit(recorded);
        assert_eq!(it.decide().cluster.image, image);
    }
}

#[test]
fn a_change_that_was_taken_back_blocks_the_upgrade() {
    let mut it = Model::prepared(&json!([]));
    it.edit(&json!({"podTemplate": {"spec": {"containers": [{"name": "bad", "image": "a"}]}}}));
    it.step();
    it.step();
    let replaced = ["pg-1", "pg-2"].into_iter().find(|pod| it.images(pod).contains(&"a")).unwrap();
    it.break_pod(replaced, crashing());
    it.step();
    it.broken.clear();
    assert_eq!(it.report(json!({"request": "r"})).unwrap().consent, None);
    it.assert_condition("UpgradeBlocked", "True", "taken back");
    it.edit(&json!({"podTemplate": {"spec": {"hostPID": true}}}));
    assert_eq!(it.report(json!({"request": "r"})).unwrap().consent, None);
    it.edit(&json!({"podTemplate": null}));
    assert!(it.report(json!({"request": "r"})).unwrap().consent.is_some());
}

#[test]
fn a_full_node_is_an_obstacle_and_gets_its_member_back() {
    let mut it = Model::with_pools(&json!([]));
    it.edit(&request());
    it.step();
    it.step();
    it.break_pod("pg-2", without_node());
    it.settle();
    it.assert_condition("UpgradeBlocked", "True", "needs room");
    assert_eq!(it.images("pg-2"), [OLD]);
}

#[test]
fn a_minor_update_says_that_it_waits_for_the_upgrade() {
    let mut it = Model::prepared(&json!([]));
    let (observed, mut newer) = (it.observe(), defaults());
    newer.images.insert(17, "newer:17".to_owned());
    let image = validate(&observed, &newer).image;
    let operator = compute_status(&StatusInputs { image, ..StatusInputs::of_observed(&observed) });
    it.cluster.status = Some(api::PostgresClusterStatus { operator, ..Default::default() });
    it.assert_condition("UpdateWaiting", "True", "cancel or finish the upgrade first");
}

#[test]
fn gitops_does_not_wait_for_the_obstacles_of_a_check() {
    let mut it = Model::prepared(&json!([]));
    for check_only in [true, false] {
        it.edit(&json!({"update": {"major": {"to": 18, "checkOnly": check_only}}}));
        it.report(json!({}));
        it.assert_condition("UpgradeBlocked", "True", "Backup");
        assert_eq!(it.status().operator.conditions.iter().all(|it| it.type_ != "Reconciling"), check_only);
    }
}

#[test]
fn finishing_shows_the_indexes_and_only_the_present_failure() {
    let mut it = Model::prepared(&json!([]));
    it.report(json!({"failure": "old"}));
    it.commit();
    it.report(json!({"indexesToRebuild": ["i"]}));
    assert_eq!((it.upgrade().step, it.upgrade().failure.as_deref()), (Step::Finishing, None));
    it.report(json!({"failure": "division by zero"}));
    assert!(it.upgrade().message.ends_with("division by zero"));
    assert_eq!(it.upgrade().indexes_to_rebuild, ["i"]);
    it.report(json!({"finished": 18}));
    assert_eq!((it.upgrade().step, it.upgrade().failure.as_deref()), (Step::Done, None));
}

#[test]
fn tables_without_statistics_stay_in_the_status() {
    let mut it = Model::prepared(&json!([]));
    it.commit();
    it.report(json!({"finished": 18, "failure": "app.public.people"}));
    it.cluster.status.as_mut().unwrap().leader.upgrade_report = None;
    it.settle();
    assert_eq!((it.upgrade().step, it.upgrade().failure.as_deref()), (Step::Done, Some("app.public.people")));
}

#[test]
fn a_check_replaces_no_leader_whose_slot_would_end_with_it() {
    let settle_with_slot = |it: &mut Model| {
        it.deleted.clear();
        for _ in 0..20 {
            it.cluster.status.as_mut().unwrap().leader.logical_slots =
                parse(json!([{"name": "feed", "endsWithLeader": true}]));
            it.step();
        }
        assert!(it.deleted.is_empty(), "{:?}", it.deleted);
    };
    let mut it = Model::with_pools(&json!([]));
    it.edit(&request());
    settle_with_slot(&mut it);
    it.assert_condition("UpgradeBlocked", "True", "the logical slot feed");
    it.settle();
    assert_eq!(it.images("pg-0"), [OLD, NEW]);
    // Taking `next` away again would need a switchover too.
    settle_with_slot(&mut it);
}

#[test]
fn risks_that_the_plugin_has_accepted_end_with_its_upgrade() {
    let mut it = Model::with_pools(&json!([]));
    it.annotate("upgrade-generation", "1");
    it.edit(&request());
    it.settle();
    it.cluster.metadata.generation = Some(2);
    assert!(it.settle().settings.upgrade.is_some());
    it.edit(&json!({"version": 17}));
    it.settle();
    it.assert_edit_refused(&json!({"version": 18}), "withoutBackup");
    it.cluster.annotations_mut().clear();
    assert!(it.settle().settings.upgrade.is_some());
}

#[test]
fn parameters_of_the_new_version_do_not_stall_an_upgrade() {
    for is_stalled in [true, false] {
        let mut it = if is_stalled { Model::with_pools(&json!([])) } else { Model::prepared(&json!([])) };
        it.cluster.status.as_mut().unwrap().leader.members[0] =
            parse(json!({"name": "pg-0", "observedGeneration": 1,
            "parametersRefused": "unrecognized", "parametersRefusedCode": api::RefusalCode::Parameters}));
        it.decide();
        assert_eq!(it.status().operator.conditions.iter().any(|it| it.type_ == "Stalled"), is_stalled);
    }
}

#[test]
fn trusted_roles_reach_the_leader_and_bring_a_new_check() {
    let mut it = Model::prepared(&json!([]));
    let before = it.settle().settings.upgrade.unwrap();
    let mut edit = request();
    edit["update"]["major"]["trustRoles"] = json!(["app"]);
    it.edit(&edit);
    let after = it.settle().settings.upgrade.unwrap();
    assert_eq!(after.trust_roles, ["app"]);
    assert!(before.allows_other_namespaces && after.digest != before.digest);
}

#[test]
fn a_lost_agent_image_is_replaced_although_an_upgrade_is_requested() {
    let mut newer = defaults();
    let pinned = std::mem::replace(&mut newer.agent_image, "registry.test/matriarch:2".to_owned());
    let mut it = Model::prepared(&json!([]));
    let chosen = |it: &mut Model| validate(&it.observe(), &newer).cluster.unwrap().choices.agent_image;
    assert_eq!(chosen(&mut it), pinned);
    let install = json!({"name": api::names::INSTALL_CONTAINER, "image": pinned, "imageID": "", "ready": false,
        "restartCount": 0, "state": {"waiting": {"reason": "ErrImagePull", "message": "manifest unknown"}}});
    it.break_pod("pg-2", json!({"phase": "Pending", "initContainerStatuses": [install]}));
    assert_eq!(chosen(&mut it), newer.agent_image);
}
