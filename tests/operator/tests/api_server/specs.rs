//! If the operator or Kubernetes refuses an edit of the spec, the edit has no effect, and the condition
//! `SpecValid` tells the user what to write instead. Undoing the edit makes the condition true again. The
//! end-to-end tests cover specs that the CRD schema refuses.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Namespace, Pod, ResourceQuota, Secret};
use kube::api::{Api, Patch, PatchParams, PostParams};
use operator::config::Defaults;
use serde_json::{Value, json};

use crate::dump::{difference, dump};
use crate::fake_agents::FakeAgents;
use crate::fixtures::{healthy_cluster, settled_cluster, spec_with_instances};
use crate::operator_process::{TestOperator, defaults};
use crate::wait;
use crate::world::{self, OperatorWorld};

/// A field of the spec, an invalid value for that field, and substrings of the expected error message.
type Case = (&'static str, Value, &'static [&'static str]);

fn refused_edits() -> Vec<Case> {
    let command = json!({"spec": {"containers": [{"name": "postgres", "command": ["sleep"]}]}});
    vec![
        ("version", json!(18), &["18 was asked for", "this cluster is 17"]),
        (
            "podTemplate",
            json!({"spec": {"serviceAccountName": "admin"}}),
            &["podTemplate: spec.serviceAccountName belongs to the operator"],
        ),
        ("podTemplate", json!({"spec": {"containers": "many"}}), &["podTemplate: is not a pod template"]),
        ("podTemplate", json!({"metadata": {"labels": {"role": "master"}}}), &["metadata.labels role"]),
        ("podTemplate", command, &["the command of container postgres"]),
    ]
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_refused_spec_changes_nothing_and_heals() {
    let (world, operator, _agents) = settled_cluster("specs", spec_with_instances(2), 500).await;
    let mut before = dump(&world).await;
    before.remove("PostgresCluster/pg");
    for (field, value, pieces) in refused_edits() {
        let (edit, undo) = (json!({field: value}), json!({field: null}));
        let since = Instant::now();
        world.edit("pg", edit.clone()).await;
        world.wait_for_condition("pg", "SpecValid", "False", pieces).await;
        operator.wait_until_quiet(Duration::from_millis(500)).await;
        let writes = operator.traffic.since(since);
        let others = writes.iter().filter(|write| !write.ends_with("/status") && !write.contains("events"));
        assert_eq!(others.count(), 0, "{edit}: {writes:?}");
        assert_eq!(world.condition("pg", "Ready").await.0, "True", "the cluster goes on");
        world.edit("pg", undo).await;
        world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
        world.wait_until_healthy("pg").await;
        operator.wait_until_quiet(Duration::from_millis(500)).await;
        let mut after = dump(&world).await;
        after.remove("PostgresCluster/pg");
        // Ignore the settings ConfigMap: it holds `metadata.generation`, which every edit increases.
        let differs: Vec<String> = difference(&before, &after)
            .lines()
            .filter(|line| !line.starts_with("ConfigMap/pg-settings"))
            .map(ToOwned::to_owned)
            .collect();
        assert!(differs.is_empty(), "after {edit} was undone: {differs:#?}");
    }
}

/// Applies a PostgresCluster as kubectl does.
async fn apply(world: &OperatorWorld, name: &str, spec: Value) -> kube::Result<()> {
    let manifest = json!({"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
        "metadata": {"name": name}, "spec": spec});
    let clusters = world.dynamic(&world::CLUSTER);
    clusters.patch(name, &PatchParams::apply("kubectl"), &Patch::Apply(&manifest)).await.map(drop)
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn values_need_no_quotes_and_all_wrong_parameters_are_reported_at_once() {
    let world = OperatorWorld::new("typing").await;
    let _operator = TestOperator::start(&world).await;
    let plain = json!({"storage": {"size": "1Gi"}, "resources": {"limits": {"cpu": 0.5}},
        "postgres": {"parameters": {"random_page_cost": 1.1, "jit": false, "max_connections": 200}}});
    apply(&world, "pg", plain).await.unwrap();
    wait::until("the settings of the members", async || {
        let map = world.get(&world::CONFIG_MAP, "pg-settings").await.ok_or("none")?;
        let settings: Value = serde_json::from_str(map["data"]["settings.json"].as_str().unwrap()).unwrap();
        let expected = json!({"random_page_cost": "1.1", "jit": "off", "max_connections": "200"});
        assert_eq!(settings["postgres"]["parameters"], expected);
        Ok::<_, &str>(())
    })
    .await;
    wait::until("the limit", async || {
        let set = world.get(&world::STATEFUL_SET, "pg").await.ok_or(Value::Null)?;
        let limit = &set["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["cpu"];
        if limit == "500m" || limit == "0.5" { Ok(()) } else { Err(limit.clone()) }
    })
    .await;

    let guide = json!({"wal_level": "logical", "wal_sender_timeout": "10m", "max_wal_senders": "10", "work_mem": "8MB"});
    let refused =
        apply(&world, "guide", json!({"storage": {"size": "1Gi"}, "postgres": {"parameters": guide}}));
    let refused = refused.await.unwrap_err().to_string();
    for part in [
        "wal_level: set spec.logicalReplication.enabled instead",
        "wal_sender_timeout: belongs to the operator",
        "max_wal_senders: write 20 or more",
    ] {
        assert!(refused.contains(part), "{part}: {refused}");
    }
    assert!(!refused.contains("work_mem") && !refused.contains("fsync"), "{refused}");
    let spec = json!({"storage": {"size": "1Gi"}, "logicalReplication": {"enabled": true}, "durability": {"mode": "async"}});
    let refused = apply(&world, "feed", spec).await.unwrap_err().to_string();
    assert!(refused.contains("logicalReplication: with durability.mode async"), "{refused}");
    for value in [json!({"a": 1}), json!([1]), json!({}), json!([])] {
        let spec = json!({"storage": {"size": "1Gi"}, "postgres": {"parameters": {"work_mem": value}}});
        assert!(apply(&world, "nested", spec).await.is_err(), "{value} is no value of a parameter");
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_template_that_kubernetes_refuses_is_reported_and_heals() {
    let (world, _operator, _agents) = healthy_cluster("template", spec_with_instances(2)).await;
    let bad = json!({"spec": {"containers": [{"name": "Not A Name", "image": "x"}]}});
    world.edit("pg", json!({"podTemplate": bad})).await;
    world.wait_for_condition("pg", "SpecValid", "False", &["Not A Name"]).await;
    assert_eq!(world.condition("pg", "Ready").await.0, "True");
    world.edit("pg", json!({"podTemplate": null})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    world.wait_until_healthy("pg").await;
}

/// Pod Security admits a StatefulSet even if it will refuse the pods. So this test fails if the operator
/// checks a new template only by a dry run of the StatefulSet.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn k12_pods_that_pod_security_refuses_are_reported_before_a_member_is_deleted() {
    let (world, operator, _agents) = settled_cluster("security", spec_with_instances(2), 500).await;

    let before = world.pod_uids("pg").await;
    let enforce = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    let namespaces = Api::<Namespace>::all(world.calls.client().clone());
    namespaces.patch(&world.namespace, &PatchParams::default(), &Patch::Merge(&enforce)).await.unwrap();
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i:1"}]}});
    let pod: Pod = serde_json::from_value(pod).unwrap();
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    wait::until("Pod Security is in effect", async || match world.api().create(&dry_run, &pod).await {
        Err(kube::Error::Api(status)) if status.message.contains("violates PodSecurity") => Ok(()),
        other => Err(other.map(drop)),
    })
    .await;

    let side_car = json!({"spec": {"containers": [{"name": "side", "image": "registry.test/side:1"}]}});
    world.edit("pg", json!({"podTemplate": side_car})).await;
    let pieces = ["PodTemplateRefused", "violates PodSecurity", "side", "relabel the namespace"];
    world.wait_for_condition("pg", "SpecValid", "False", &pieces).await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    assert_eq!(world.pod_uids("pg").await, before, "no member is replaced");
    world.edit("pg", json!({"podTemplate": null, "resources": {"requests": {"cpu": "200m"}}})).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    wait::until("two other pods", async || {
        let now = world.pod_uids("pg").await;
        if now.len() == 2 && now.iter().all(|uid| !before.contains(uid)) { Ok(()) } else { Err(now) }
    })
    .await;
    world.wait_until_healthy("pg").await;
}

/// Fails if a pod and its replacement both count against the quota. Also fails if the operator reports a
/// missing pod without naming the quota as the reason.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_full_quota_allows_replacements_and_says_why_there_is_no_further_member() {
    let (world, _operator, _agents) = healthy_cluster("quota", spec_with_instances(1)).await;
    let quota = json!({"metadata": {"name": "few"}, "spec": {"hard": {"pods": "1"}}});
    let quotas = world.api::<ResourceQuota>();
    let create_quota = async || {
        quotas.create(&PostParams::default(), &serde_json::from_value(quota.clone()).unwrap()).await.unwrap();
        wait::until("a quota that counts the pod", async || {
            let status = quotas.get("few").await.unwrap().status.unwrap_or_default();
            status.used.filter(|used| used.get("pods").is_some_and(|pods| pods.0 == "1")).map(drop).ok_or(())
        })
        .await;
    };
    create_quota().await;
    let first = world.pods("pg").await[0].metadata.uid.clone();
    world.edit("pg", json!({"resources": {"requests": {"cpu": "200m"}}})).await;
    wait::until("another pod", async || {
        let uid = world.pods("pg").await.pop().map(|pod| pod.metadata.uid);
        if uid.is_some_and(|uid| uid != first) {
            Ok(())
        } else {
            Err(world.condition("pg", "SpecValid").await)
        }
    })
    .await;
    world.wait_until_healthy("pg").await;

    // The controller's count of the deleted pod can overwrite that of the new one. A new quota counts again.
    quotas.delete("few", &kube::api::DeleteParams::default()).await.unwrap();
    create_quota().await;
    world.edit("pg", json!({"instances": 2, "durability": {"whenShort": "continue"}})).await;
    let pieces = ["pg-1", "exceeded quota: few", "raise that ResourceQuota"];
    world.wait_for_condition("pg", "Degraded", "True", &pieces).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn existing_members_keep_host_access_and_new_clusters_need_the_chart_option() {
    let world = OperatorWorld::new("host").await;
    let allowed = || Defaults { allow_host_access: true, ..defaults() };
    let operator = TestOperator::start_with(&world, allowed(), None).await;
    let _agents = FakeAgents::start(&world, "pg");
    let template =
        json!({"spec": {"volumes": [{"name": "locales", "hostPath": {"path": "/usr/lib/locale"}}]}});
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 2, "durability": {"whenShort": "continue"}, "podTemplate": template});
    world.create("pg", spec.clone()).await;
    world.wait_until_healthy("pg").await;
    operator.wait_until_quiet(Duration::from_millis(500)).await;
    let before = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    operator.kill();

    let strict = TestOperator::start(&world).await;
    let pieces = &["spec.volumes", "hostPath.path: /usr/lib/locale", "podTemplate.allowHostAccess: true"];
    world.wait_for_condition("pg", "SpecValid", "False", pieces).await;
    strict.wait_until_quiet(Duration::from_millis(500)).await;
    let after = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    assert_eq!(before["spec"], after["spec"]);
    // The operator keeps the old pod template, but still applies changes to the rest of the spec.
    world.edit("pg", json!({"instances": 3})).await;
    world.wait_until_healthy("pg").await;
    let grown = world.get(&world::STATEFUL_SET, "pg").await.unwrap();
    assert_eq!(
        (&grown["spec"]["replicas"], &grown["spec"]["template"]),
        (&json!(3), &before["spec"]["template"])
    );
    world.create("new", spec).await;
    world.wait_for_condition("new", "SpecValid", "False", pieces).await;
    assert!(world.get(&world::STATEFUL_SET, "new").await.is_none());
    strict.kill();

    let _operator = TestOperator::start_with(&world, allowed(), None).await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_foreign_object_with_a_needed_name_is_reported_and_left_alone() {
    let world = OperatorWorld::new("taken").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "orders"},
        "spec": {"selector": {"app": "orders"}, "ports": [{"port": 80}]}});
    world.create_object(&world::SERVICE, service).await;
    let was = world.get(&world::SERVICE, "orders").await.unwrap();
    let spec = json!({"storage": {"size": "1Gi"}, "instances": 1, "services": {"write": {"name": "orders"}}});
    world.create("pg", spec).await;
    let pieces = ["NameTaken", "Service orders", "belongs to another owner"];
    world.wait_for_condition("pg", "SpecValid", "False", &pieces).await;
    assert_eq!(world.get(&world::SERVICE, "orders").await.unwrap(), was);
    operator.kill();
    // A new operator, which does not remember the refusal, must also leave the foreign Service alone.
    let _other = TestOperator::start(&world).await;
    world.edit("pg", json!({"services": {"write": {"name": "orders-write"}}})).await;
    world.wait_until_healthy("pg").await;
    world.wait_for_condition("pg", "SpecValid", "True", &[]).await;
    assert_eq!(world.get(&world::SERVICE, "orders").await.unwrap(), was);
    assert!(world.get(&world::SLICE, "orders-ipv4").await.is_none_or(|slice| slice["endpoints"].is_null()));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_version_without_an_image_is_reported_and_heals_by_another_operator() {
    let world = OperatorWorld::new("noimage").await;
    let operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "pg");
    world.create("pg", json!({"storage": {"size": "1Gi"}, "instances": 1, "version": 16})).await;
    let pieces = ["no image for PostgreSQL 16", "17, 18", "write image"];
    world.wait_for_condition("pg", "SpecValid", "False", &pieces).await;
    assert!(world.get(&world::STATEFUL_SET, "pg").await.is_none(), "nothing is made");
    operator.kill();
    let mut newer = defaults();
    newer.images.insert(16, "registry.test/postgres:16.9".to_owned());
    let _other = TestOperator::start_with(&world, newer, None).await;
    let cluster = world.wait_until_healthy("pg").await;
    assert_eq!(cluster.status.unwrap().operator.pinned.unwrap().version, 16);
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn images_by_digest_reach_the_pods_as_they_are_written() {
    let digest = format!("sha256:{}", "5e".repeat(32));
    let world = OperatorWorld::new("digest").await;
    let mut ours = defaults();
    ours.agent_image = format!("registry.test/matriarch@{digest}");
    ours.images.insert(17, format!("registry.test/postgres:17.6@{digest}"));
    let _operator = TestOperator::start_with(&world, ours.clone(), None).await;
    let untagged = format!("registry.test:5000/own@{digest}");
    let tagged = format!("registry.test/own:17@{digest}");
    for (name, image) in [("default", None), ("untagged", Some(&untagged)), ("tagged", Some(&tagged))] {
        world.create(name, json!({"storage": {"size": "1Gi"}, "instances": 1, "image": image})).await;
        wait::until("the StatefulSet with the image", async || {
            let set = world.get(&world::STATEFUL_SET, name).await.unwrap_or_default();
            let pod = &set["spec"]["template"]["spec"];
            let images = [&pod["initContainers"][0]["image"], &pod["containers"][0]["image"]];
            let right = images[0] == &ours.agent_image && images[1] == image.unwrap_or(&ours.images[&17]);
            if right { Ok(()) } else { Err(format!("{images:?}")) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn renamed_services_leave_nothing_behind() {
    let (world, _operator, _agents) = healthy_cluster("renamed", spec_with_instances(2)).await;
    world.edit("pg", json!({"services": {"write": {"name": "pgwrite"}}})).await;
    wait::until("the Service of the new name alone, with its slice", async || {
        let new = world.get(&world::SLICE, "pgwrite-ipv4").await;
        let leads = new.is_some_and(|slice| slice["endpoints"].as_array().is_some_and(|all| all.len() == 1));
        let old = (
            world.get(&world::SERVICE, "pg-pgwrite").await.is_some(),
            world.get(&world::SLICE, "pg-pgwrite-ipv4").await.is_some(),
        );
        if leads && old == (false, false) { Ok(()) } else { Err((leads, old)) }
    })
    .await;
    world.wait_until_healthy("pg").await;
}

/// The CRD schema, the chart's admission policies and the operator must all accept the released manifests.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn manifests_of_the_first_release_are_accepted() {
    let released = world::tree().join("tests/released/v1");
    let examples = std::fs::read_dir(released.join("examples")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = examples.filter(|path| path.is_file()).collect();
    files.push(released.join("clusters/orders/postgrescluster.json"));
    for (number, file) in files.iter().enumerate() {
        let mut manifest: Value = serde_yaml::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
        let world = OperatorWorld::new(&format!("released-{number}")).await;
        let _operator = TestOperator::start(&world).await;
        let name = manifest["metadata"]["name"].as_str().unwrap().to_owned();
        manifest["metadata"] = json!({"name": name});
        manifest["status"] = json!({});
        // One manifest is paused and names a PriorityClass that does not exist here. Undo both settings.
        manifest["spec"]["paused"] = json!(false);
        if let Some(scheduling) = manifest["spec"].get_mut("scheduling").and_then(Value::as_object_mut) {
            scheduling.remove("priorityClassName");
        }
        let clusters = world.dynamic(&world::CLUSTER);
        clusters.patch(&name, &PatchParams::apply("user"), &Patch::Apply(manifest)).await.unwrap();
        world.wait_for_condition(&name, "SpecValid", "True", &[]).await;
        world.wait_for_object(&world::STATEFUL_SET, &name).await;
    }
}

/// The CRD schema and the operator must accept each part of a spec that these pages show.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn specs_in_the_manual_are_accepted() {
    let world = OperatorWorld::new("manual").await;
    let _operator = TestOperator::start(&world).await;
    let ldap = json!({"metadata": {"name": "pg-ldap"}, "stringData": {"bind-password": "only-for-tests"}});
    world
        .api::<Secret>()
        .create(&PostParams::default(), &serde_json::from_value(ldap).unwrap())
        .await
        .unwrap();
    for page in ["configure", "access", "migrate", "backup-stores"] {
        let text = std::fs::read_to_string(world::tree().join(format!("docs/{page}.md"))).unwrap();
        let blocks = text.split("\n```yaml\n").skip(1).map(|rest| rest.split_once("\n```").unwrap().0);
        let blocks = blocks.map(|block| serde_yaml::from_str::<Value>(block).expect(block));
        let is_cluster = |block: &Value| block.get("kind").is_none_or(|kind| kind == "PostgresCluster");
        let specs: Vec<_> =
            blocks.filter(is_cluster).filter_map(|block| block.get("spec").cloned()).collect();
        assert!(!specs.is_empty(), "{page} shows no spec");
        for (number, mut spec) in specs.into_iter().enumerate() {
            let name = format!("{page}-{number}");
            spec["storage"] = json!({"size": "1Gi"});
            apply(&world, &name, spec).await.expect(&name);
            world.wait_for_condition(&name, "SpecValid", "True", &[]).await;
        }
    }
}
