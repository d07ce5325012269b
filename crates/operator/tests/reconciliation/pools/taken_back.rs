//! Tests changes of the pods that a user or the operator takes back.

use operator::dereference::pool_id::PoolId;
use operator::dereference::references::{PodRequirement, Reference};
use operator::validate::image_update::{ImageUpdate, allowed_update};
use serde_json::{Value, json};

use super::{LONG_AGO, Model, NOW, crashing};
use crate::common::parse;

pub(super) fn unready_since(time: &str) -> Value {
    let container = json!({"name": "postgres", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"running": {"startedAt": time}}});
    json!({"phase": "Running", "containerStatuses": [container]})
}

impl Model {
    fn replace_first_pod(&mut self) {
        self.step();
        self.step();
        assert_eq!(std::mem::take(&mut self.deleted), ["pg-2"]);
    }

    fn roll_back(&mut self) {
        self.replace_first_pod();
        self.break_pod("pg-2", crashing());
        self.step();
        self.broken.clear();
        self.settle();
        self.assert_condition("RollOutHalted", "True", "pg-2");
        self.deleted.clear();
    }
}

#[test]
fn an_unready_pod_of_an_undone_change_is_replaced_unless_it_may_still_come_up() {
    for (since, mut report, is_replaced) in [
        (NOW, json!({"problemCode": "NotReady", "problem": "busy with cloning"}), false),
        (NOW, json!({"problemCode": "OperationFails"}), true),
        (NOW, json!({"problemCode": "PostgresExits"}), true),
        (LONG_AGO, json!({}), true),
        (LONG_AGO, json!({"recovering": true}), false),
    ] {
        report["name"] = json!("pg-2");
        for correction in [None, Some("registry.test/right:17")] {
            let mut model = Model::with_pools(&json!([]));
            model.edit(&json!({"image": "registry.test/wrong:17"}));
            model.replace_first_pod();
            model.break_pod("pg-2", unready_since(since));
            model.edit(&json!({"image": correction}));
            model.cluster.status.as_mut().unwrap().leader.members = vec![parse(report.clone())];
            model.step();
            assert_eq!(model.deleted == ["pg-2"], is_replaced, "{since} {report} {correction:?}");
        }
    }
}

#[test]
fn an_unready_pod_with_the_last_good_template_still_holds_a_roll_out_up() {
    let mut model = Model::with_pools(&json!([]));
    model.break_pod("pg-2", unready_since(LONG_AGO));
    model.annotate("restarted-at", "now");
    model.settle();
    assert!(model.deleted.is_empty(), "{:?}", model.deleted);
}

#[test]
fn a_roll_out_stays_halted_when_the_stored_templates_are_deleted() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"image": "registry.test/wrong:17"}));
    model.roll_back();
    model.objects.templates = None;
    model.settle();
    assert!(model.deleted.is_empty(), "{:?}", model.deleted);
    model.assert_condition("RollOutHalted", "True", "pg-template");

    model.annotate("restarted-at", "again");
    model.roll_back();
}

#[test]
fn a_restart_that_was_rolled_back_admits_no_later_images() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"update": {"strategy": "manual"}}));
    model.annotate("restarted-at", "1");
    model.roll_back();
    assert!(matches!(allowed_update(&model.observe()), ImageUpdate::Postponed(_)));
    model.annotate("restarted-at", "2");
    assert_eq!(allowed_update(&model.observe()), ImageUpdate::All);
}

#[test]
fn a_rollback_withholds_the_libraries_that_came_with_the_image() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"postgres": {"sharedPreloadLibraries": ["auto_explain"]}}));
    model.settle();
    let both = ["auto_explain", "pg_cron"];
    model.edit(&json!({"image": "registry.test/cron:17", "postgres": {"sharedPreloadLibraries": both}}));
    model.roll_back();
    assert_eq!(model.step().settings.postgres.shared_preload_libraries, ["auto_explain"]);
    model.annotate("restarted-at", "again");
    assert_eq!(model.step().settings.postgres.shared_preload_libraries, both);
}

#[test]
fn a_pod_that_keeps_failing_with_the_last_good_template_gets_the_correction() {
    let mut model = Model::with_pools(&json!([]));
    model.break_pod("pg-2", unready_since(LONG_AGO));
    model.edit(&json!({"image": "registry.test/right:17"}));
    model.step();
    model.cluster.status.as_mut().unwrap().leader.members =
        vec![parse(json!({"name": "pg-2", "problemCode": "OperationFails"}))];
    model.step();
    assert_eq!(model.deleted, ["pg-2"]);
}

#[test]
fn buffers_do_not_grow_without_the_memory_that_came_with_them() {
    let sized = |memory: &str, buffers: &str, timeout: &str| {
        json!({"resources": {"limits": {"memory": memory}},
            "postgres": {"parameters": {"shared_buffers": buffers, "lock_timeout": timeout}}})
    };
    let mut model = Model::with_pools(&json!([]));
    model.edit(&sized("512Mi", "100MB", "1s"));
    model.settle();
    model.lead("pg-0");
    model.settle();
    model.deleted.clear();
    model.edit(&sized("4Gi", "1GB", "2s"));
    let refused = model.decide().members_after_refusal(&model.observe(), &[PoolId::Default].into());
    model.roll_back();
    for members in [refused, model.step()] {
        let parameters = members.settings.postgres.parameters;
        assert_eq!(parameters["shared_buffers"], "100MB");
        assert_eq!(parameters["lock_timeout"], "2s");
    }
    model.edit(&sized("4Gi", "120MB", "2s"));
    assert_eq!(model.step().settings.postgres.parameters["shared_buffers"], "120MB");
}

#[test]
fn a_pod_that_waits_for_more_memory_does_not_restart_with_the_new_parameters() {
    for (memory, restarts) in [("2Gi", true), ("4Gi", false)] {
        let mut model = Model::with_pools(&json!([]));
        model.edit(&json!({"resources": {"limits": {"memory": "2Gi"}}}));
        model.settle();
        let secret = PodRequirement { object: Reference::Secret("ldap".into()), key: None };
        model.objects.references.missing.insert(secret);
        let container = json!({"name": "postgres", "envFrom": [{"secretRef": {"name": "ldap"}}]});
        model.edit(&json!({"podTemplate": {"spec": {"containers": [container]}},
            "resources": {"limits": {"memory": memory}}}));
        model.settle();
        model.cluster.status.as_mut().unwrap().leader.members[0].pending_restart = Some(true);
        assert_eq!(!model.step().plan.instructions.restart.is_empty(), restarts, "{memory}");
    }
}

#[test]
fn no_pod_is_replaced_while_its_successor_would_lack_the_hba_secret() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"postgres": {"hbaSecret": {"name": "ldap"}}}));
    model.annotate("restarted-at", "now");
    let report =
        json!({"name": "pg-0", "parametersRefused": "missing", "parametersRefusedCode": "HbaSecret"});
    for _ in 0..5 {
        model.cluster.status.as_mut().unwrap().leader.members[0] = parse(report.clone());
        model.step();
    }
    assert!(model.deleted.is_empty(), "{:?}", model.deleted);
    model.settle();
    assert_eq!(model.deleted.len(), 3);
}

#[test]
fn the_libraries_in_force_are_read_for_a_cluster_with_extension_images() {
    let mut model = Model::with_pools(&json!([]));
    let images = json!([{"name": "cron", "major": 18, "image": "registry.test/cron:18"}]);
    model.edit(&json!({"postgres": {"extensionImages": images}}));
    assert!(model.observe().objects.member_settings().is_some());
}

#[test]
fn the_pod_of_a_backup_volume_keeps_the_proved_agent_image() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"backup": {"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]}}));
    let mut cluster = model.decide().cluster;
    let proved = std::mem::replace(&mut cluster.choices.agent_image, "registry.test/untried".to_owned());
    let repository = operator::build::repository::build(&cluster, &model.observe()).unwrap().unwrap();
    assert_eq!(repository.stateful_set.spec.template.spec.unwrap().containers[0].image, Some(proved));
}

#[test]
fn the_pod_of_a_backup_volume_gets_its_programs_read_only() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"backup": {"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]}}));
    let cluster = model.decide().cluster;
    let repository = operator::build::repository::build(&cluster, &model.observe()).unwrap().unwrap();
    let mounts = repository.stateful_set.spec.template.spec.unwrap().containers.remove(0).volume_mounts;
    let programs = mounts.unwrap().into_iter().find(|it| it.mount_path == api::names::paths::BIN);
    assert_eq!(programs.unwrap().read_only, Some(true));
}

#[test]
fn a_rollback_keeps_the_image_with_which_the_primary_has_served() {
    const IMAGE: &str = "registry.test/vector:17";
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"image": IMAGE, "resources": {"requests": {"cpu": "7"}}}));
    for _ in 0..20 {
        if model.deleted.len() < 3 {
            model.step();
        }
    }
    model.break_pod("pg-0", crashing());
    model.step();
    model.broken.clear();
    assert!(model.settle().halted.is_some());
    for pod in &model.objects.pods {
        let container = json!(pod)["spec"]["containers"][0].clone();
        assert_eq!(container["image"], IMAGE);
        assert_eq!(json!(pod)["spec"]["initContainers"][1]["image"], IMAGE);
        assert_ne!(container["resources"]["requests"]["cpu"], "7");
    }
}

#[test]
fn a_rollback_keeps_the_served_image_although_a_webhook_renames_it() {
    const IMAGE: &str = "registry.test/vector:17";
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"image": IMAGE, "resources": {"requests": {"cpu": "7"}}}));
    let step = |model: &mut Model| {
        for pod in &mut model.objects.pods {
            let image = pod.spec.as_mut().unwrap().containers[0].image.as_mut().unwrap();
            *image = image.replace("registry.test", "mirror.test");
        }
        model.step();
    };
    for _ in 0..20 {
        if model.deleted.len() < 3 {
            step(&mut model);
        }
    }
    model.break_pod("pg-0", crashing());
    step(&mut model);
    model.broken.clear();
    assert!(model.settle().halted.is_some());
    assert_eq!(json!(model.objects.pod("pg-0"))["spec"]["containers"][0]["image"], IMAGE);
}

#[test]
fn an_agent_image_that_is_gone_makes_way_for_the_operators() {
    let mut newer = crate::common::defaults();
    let pinned = std::mem::replace(&mut newer.agent_image, "registry.test/matriarch:2".to_owned());
    for (message, is_kept) in [("manifest unknown", false), ("i/o timeout", true), ("no such host", true)] {
        let mut model = Model::with_pools(&json!([]));
        let install = json!({"name": api::names::INSTALL_CONTAINER, "image": pinned, "imageID": "", "ready": false,
            "restartCount": 0, "state": {"waiting": {"reason": "ErrImagePull", "message": message}}});
        model.break_pod("pg-2", json!({"phase": "Pending", "initContainerStatuses": [install]}));
        let cluster = operator::validate::validate(&model.observe(), &newer).cluster.unwrap();
        assert_eq!(cluster.choices.agent_image == pinned, is_kept, "{message}");
    }
}

#[test]
fn the_pod_of_a_backup_volume_moves_only_after_the_members() {
    let mut model = Model::with_pools(&json!([]));
    model.edit(&json!({"backup": {"repositories": [{"name": "local", "volume": {"size": "1Gi"}}]},
        "scheduling": {"nodeSelector": {"disk": "fast"}}}));
    for has_moved in [false, true] {
        let repository = model.decide().objects.unwrap().repository.unwrap();
        assert_eq!(json!(repository.stateful_set).to_string().contains("fast"), has_moved);
        model.settle();
    }
}

#[test]
fn a_stopped_pool_never_returns_to_an_image_that_the_data_has_left() {
    const IMAGE: &str = "registry.test/other:17";
    let pools = |instances: u32| json!([{"name": "rep", "role": "reporting", "instances": instances}]);
    let mut model = Model::with_pools(&pools(1));
    for edit in [json!({"pools": pools(0)}), json!({"image": IMAGE})] {
        model.edit(&edit);
        model.settle();
    }
    model.edit(&json!({"pools": pools(1)}));
    model.break_pod("pg--rep-0", crashing());
    model.settle();
    let pod = json!(model.objects.pod("pg--rep-0").unwrap());
    assert_eq!(pod["spec"]["containers"][0]["image"], IMAGE);
}
