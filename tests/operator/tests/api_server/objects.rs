//! Checks the objects that the operator creates for the smallest manifest and for each one in `examples/`.
//!
//! Fails if an owner reference is missing, a Role is too broad, or the write or read Service has a selector.

use std::collections::{BTreeMap, BTreeSet};

use api::{PostgresCluster, names};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::PostParams;
use kube::{Resource, ResourceExt as _};
use serde_json::json;

use crate::fake_agents::FakeAgents;
use crate::fixtures::{healthy_cluster, minimal_spec, spec_with_instances};
use crate::operator_process::TestOperator;
use crate::wait;
use crate::world::{self, OperatorWorld};

/// Whether the object stays when a cluster with `deletionPolicy: Retain` is deleted. Such an object has no
/// owner reference (K15).
fn is_kept(kind: &str, name: &str, cluster: &str) -> bool {
    kind == "Lease"
        || kind == "PersistentVolumeClaim"
        || name == names::backup_key_secret(cluster)
        || [names::ca_secret(cluster), names::superuser_secret(cluster), names::app_secret(cluster)]
            .contains(&name.to_owned())
}

async fn assert_owners(world: &OperatorWorld, cluster: &PostgresCluster) {
    let name = cluster.name_any();
    for kind in world::KINDS {
        if kind == world::CLUSTER || kind == world::POD {
            continue;
        }
        for object in world.all(&kind).await {
            let labels = &object["metadata"]["labels"];
            let ours = labels[names::labels::CLUSTER] == name.as_str();
            let of_us = kind != world::SLICE || labels[names::labels::SLICE_MANAGED_BY] == api::MANAGED_BY;
            if !ours || !of_us {
                continue;
            }
            let there = object["metadata"]["name"].as_str().unwrap();
            let owner = &object["metadata"]["ownerReferences"];
            if is_kept(kind.kind, there, &name) {
                assert!(owner.is_null(), "{} {there} is kept, so nobody owns it: {owner}", kind.kind);
            } else {
                let wanted = json!([{"apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
                    "name": name, "uid": cluster.uid(), "controller": true}]);
                assert_eq!(*owner, wanted, "{} {there}", kind.kind);
            }
        }
    }
}

async fn assert_all_objects(world: &OperatorWorld, cluster: &PostgresCluster) {
    let name = cluster.name_any();
    let (write, read) = services_of(cluster);
    assert_owners(world, cluster).await;
    assert_services(world, cluster, &write, &read).await;
    assert_secrets(world, cluster, &write).await;
    assert_rights(world, cluster, &write, &read).await;
    assert_stateful_set(world, cluster).await;
    let budget: PodDisruptionBudget = world.api().get(&names::disruption_budget(&name)).await.unwrap();
    let spec = budget.spec.unwrap();
    assert_eq!(spec.max_unavailable, Some(IntOrString::Int(1)));
    let has_spares = cluster.spec.pools.iter().any(|pool| !pool.role.is_passive());
    assert_eq!(spec.selector.unwrap().match_labels.unwrap(), member_labels(&name, has_spares));
    let settings = world.get(&world::CONFIG_MAP, &names::settings(&name)).await.unwrap();
    let settings = settings["data"][names::SETTINGS_KEY].as_str().unwrap();
    let settings = api::MemberSettings::from_json(settings).unwrap();
    assert_eq!(settings.members.len(), pods_of(cluster).len());
    assert_eq!((settings.services.write, settings.services.read), (write, read));
    assert_eq!(settings.cluster.uid, cluster.uid().unwrap());
}

/// The labels that select the default pool, or several pools.
fn member_labels(cluster: &str, several_pools: bool) -> BTreeMap<String, String> {
    let mut labels = names::labels::pool_selector(cluster, names::DEFAULT_POOL);
    labels.retain(|key, _| !several_pools || key != names::labels::POOL);
    labels
}

/// The names of the pods of all pools.
fn pods_of(cluster: &PostgresCluster) -> Vec<String> {
    let name = cluster.name_any();
    let pools = cluster.spec.pools.iter().map(|pool| (names::pool(&name, &pool.name), pool.instances));
    let sets = pools.chain([(name.clone(), cluster.spec.instances)]);
    sets.flat_map(|(set, count)| (0..count.unsigned_abs()).map(move |it| names::pod(&set, it))).collect()
}

fn services_of(cluster: &PostgresCluster) -> (String, String) {
    let (spec, name) = (&cluster.spec.services, cluster.name_any());
    let write = spec.write.name.clone().unwrap_or_else(|| names::write_service(&name));
    (write, spec.read.name.clone().unwrap_or_else(|| names::read_service(&name)))
}

/// The write and read Services must have no selector, and must use their EndpointSlice's port name (K1, K2).
async fn assert_services(world: &OperatorWorld, cluster: &PostgresCluster, write: &str, read: &str) {
    let name = &cluster.name_any();
    let headless: Service = world.api().get(&names::headless_service(name)).await.unwrap();
    let headless = headless.spec.unwrap();
    assert_eq!(headless.cluster_ip.as_deref(), Some("None"));
    assert_eq!(headless.publish_not_ready_addresses, Some(true));
    assert_eq!(headless.selector, Some(member_labels(name, !cluster.spec.pools.is_empty())));
    for service in [write, read] {
        let there: Service = world.api().get(service).await.unwrap();
        let spec = there.spec.unwrap();
        assert_eq!(spec.selector, None, "{service}: a selector would keep a cut-off member's address");
        assert_eq!(spec.type_.as_deref(), Some("ClusterIP"));
        let ports = spec.ports.unwrap();
        assert_eq!((ports.len(), ports[0].port), (1, 5432));
        let slice: EndpointSlice = world.api().get(&format!("{service}-ipv4")).await.unwrap();
        assert_eq!(slice.labels()["kubernetes.io/service-name"], service);
        assert_eq!(slice.labels()["endpointslice.kubernetes.io/managed-by"], "matriarch.dev");
        let port = slice.ports.unwrap().remove(0);
        assert_eq!((port.name, port.port), (ports[0].name.clone(), Some(5432)), "kube-proxy matches by name");
    }
}

/// The connection URIs in the app Secret must set keepalives and timeouts, so that a client's connection to a
/// vanished node ends (K6).
async fn assert_secrets(world: &OperatorWorld, cluster: &PostgresCluster, write: &str) {
    let name = cluster.name_any();
    let data = |secret: Secret| -> BTreeMap<String, String> {
        let data = secret.data.unwrap_or_default();
        data.into_iter().map(|(key, value)| (key, String::from_utf8(value.0).unwrap())).collect()
    };
    let app = data(world.api().get(&names::app_secret(&name)).await.unwrap());
    let keys: BTreeSet<&str> = app.keys().map(String::as_str).collect();
    for key in ["host", "port", "dbname", "user", "password", "uri", "libpq-uri", "jdbc-uri", "ca.crt"] {
        assert!(keys.contains(key), "the app Secret has {key}: {keys:?}");
    }
    assert!(app["host"].starts_with(&format!("{write}.{}", world.namespace)), "{}", app["host"]);
    assert_eq!((app["dbname"].as_str(), app["user"].as_str()), ("app", "app"));
    let uri = &app["libpq-uri"];
    assert!(uri.starts_with(&format!("postgresql://app:{}@{}:5432/app?", app["password"], app["host"])));
    assert!(uri.starts_with(&app["uri"]), "{uri}");
    for setting in ["connect_timeout=", "keepalives=1", "keepalives_idle=", "tcp_user_timeout="] {
        assert!(uri.contains(setting), "{setting} in the URI");
    }
    let jdbc = &app["jdbc-uri"];
    assert!(jdbc.starts_with(&format!("jdbc:postgresql://{}:5432/app?", app["host"])));
    for setting in ["tcpKeepAlive=true", "connectTimeout="] {
        assert!(jdbc.contains(setting), "{setting} in the JDBC URI");
    }
    let superuser = data(world.api().get(&names::superuser_secret(&name)).await.unwrap());
    assert_eq!(superuser["username"], "postgres");
    assert!(superuser["password"].len() >= 24 && superuser["password"] != app["password"]);
    let authority = data(world.api().get(&names::ca_secret(&name)).await.unwrap());
    for secret in [names::server_secret(&name), names::peer_secret(&name), names::client_secret(&name)] {
        let leaf = data(world.api().get(&secret).await.unwrap());
        assert_eq!(leaf["ca.crt"], authority["ca.crt"], "{secret}");
        assert!(pki::keys_match(&leaf["tls.crt"], &leaf["tls.key"]).is_ok(), "{secret}");
    }
    assert_eq!(app["ca.crt"], authority["ca.crt"]);
}

/// Members may access only the objects of their own cluster (K17).
async fn assert_rights(world: &OperatorWorld, cluster: &PostgresCluster, write: &str, read: &str) {
    let name = cluster.name_any();
    let account: ServiceAccount = world.api().get(&names::member_role(&name)).await.unwrap();
    assert_eq!(account.automount_service_account_token, Some(false));
    let binding: RoleBinding = world.api().get(&names::member_role(&name)).await.unwrap();
    let subject = binding.subjects.unwrap().remove(0);
    assert_eq!((subject.kind.as_str(), subject.name), ("ServiceAccount", account.name_any()));
    assert_eq!(binding.role_ref.name, names::member_role(&name));
    let role: Role = world.api().get(&names::member_role(&name)).await.unwrap();
    let mut named = BTreeMap::<String, BTreeSet<String>>::new();
    for rule in role.rules.unwrap() {
        let resource = rule.resources.unwrap().remove(0);
        let allowed = rule.resource_names.unwrap_or_default();
        let creates =
            rule.verbs.iter().all(|verb| verb == "create" || (resource == "events" && verb == "patch"));
        assert!(!allowed.is_empty() || creates, "{resource} {:?} without names", rule.verbs);
        assert!(!rule.verbs.iter().any(|verb| verb == "*" || verb == "delete"), "{resource}");
        named.entry(resource).or_default().extend(allowed);
    }
    let set = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    assert_eq!(named["pods"], set(&pods_of(cluster)));
    assert_eq!(named["leases"], set(&[names::lease(&name)]));
    assert_eq!(named["configmaps"], set(&[names::settings(&name)]));
    assert!(!named["secrets"].contains(&names::ca_secret(&name)), "the authority's key is not for members");
    let proxies = names::proxy_services(&name).into_iter().filter(|_| cluster.spec.proxy.is_some());
    let services = [write, read].map(str::to_owned).into_iter().chain(proxies);
    let slices = services.flat_map(|service| ["ipv4", "ipv6"].map(|family| format!("{service}-{family}")));
    assert_eq!(named["endpointslices"], slices.collect::<BTreeSet<_>>());
}

/// Asserts the StatefulSet's update and retention policies, and its pods' security settings (K9, K12, K13).
async fn assert_stateful_set(world: &OperatorWorld, cluster: &PostgresCluster) {
    let name = cluster.name_any();
    let set: StatefulSet = world.api().get(&names::stateful_set(&name)).await.unwrap();
    let spec = set.spec;
    assert_eq!(spec.replicas, Some(cluster.spec.instances));
    assert_eq!(spec.pod_management_policy.as_deref(), Some("Parallel"));
    assert_eq!(spec.update_strategy.unwrap().type_.as_deref(), Some("OnDelete"));
    assert_eq!(spec.service_name.as_deref(), Some(names::headless_service(&name).as_str()));
    let retention = spec.persistent_volume_claim_retention_policy.unwrap();
    let retain = Some("Retain".to_owned());
    assert_eq!((retention.when_deleted, retention.when_scaled), (retain.clone(), retain));
    let claim = spec.volume_claim_templates.unwrap().remove(0);
    assert_eq!(claim.name_any(), names::DATA_CLAIM);
    let requests = claim.spec.unwrap().resources.unwrap().requests.unwrap();
    assert_eq!(requests["storage"], cluster.spec.storage.size.to_quantity());
    let pod = spec.template.spec.unwrap();
    assert_eq!(pod.automount_service_account_token, Some(false));
    assert_eq!(pod.service_account_name, Some(names::member_role(&name)));
    let security = pod.security_context.unwrap();
    assert_eq!(security.run_as_non_root, Some(true));
    assert_eq!(security.fs_group_change_policy.as_deref(), Some("OnRootMismatch"));
    assert!(!pod.topology_spread_constraints.unwrap_or_default().is_empty(), "spread over nodes and zones");
    assert_eq!(pod.termination_grace_period_seconds, Some(1800));
    let main = pod.containers.iter().find(|one| one.name == names::CONTAINER).unwrap();
    assert!(main.startup_probe.is_none(), "K7");
    assert_eq!(main.security_context.as_ref().unwrap().read_only_root_filesystem, Some(true));
    let claims: Vec<PersistentVolumeClaim> =
        world.calls.list(&world.namespace, &format!("{}={name}", names::labels::CLUSTER)).await.unwrap();
    assert_eq!(claims.len(), pods_of(cluster).len());
    let identity = cluster.uid().unwrap();
    assert!(claims.iter().all(|claim| claim.labels()[names::labels::CLUSTER_UID] == identity));
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn the_smallest_cluster_has_every_object() {
    let world = OperatorWorld::new("objects").await;
    let operator = TestOperator::start(&world).await;
    let made = world.create("pg", minimal_spec()).await;
    let record = world.wait_for_record("pg").await;
    assert_eq!(record.record(), &ha::Record::uninitialised(made.uid().unwrap()), "before any member ran");

    let _agents = FakeAgents::start(&world, "pg");
    let cluster = world.wait_until_healthy("pg").await;
    assert_all_objects(&world, &cluster).await;
    assert_eq!(cluster.spec.instances, 3, "the default of the schema");
    assert_eq!(cluster.finalizers(), [names::FINALIZER]);
    let status = cluster.status.unwrap();
    assert_eq!((status.leader.master.as_deref(), status.leader.epoch), (Some("pg-0"), Some(1)));
    assert_eq!((status.operator.instances, status.operator.ready_instances), (Some(3), Some(3)));
    assert_eq!(status.operator.selector, Some(names::labels::pool_selector_text("pg", "default")));
    let pinned = status.operator.pinned.unwrap();
    assert_eq!((pinned.version, pinned.image.as_deref()), (17, Some("registry.test/postgres:17.6")));
    for (type_, is) in
        [("Ready", "True"), ("Progressing", "False"), ("Degraded", "False"), ("SpecValid", "True")]
    {
        assert_eq!(world.condition("pg", type_).await.0, is, "{type_}");
    }
    operator.kill();
}

#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn every_example_has_its_objects() {
    let world = OperatorWorld::new("examples").await;
    let _operator = TestOperator::start(&world).await;
    let mut agents = Vec::new();
    let mut all = Vec::new();
    for entry in std::fs::read_dir(world::tree().join("examples")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "yaml") {
            continue;
        }
        let text = std::fs::read_to_string(path).unwrap();
        // Only the first object of a file can be a cluster.
        let first = text.split("\n---\n").next().unwrap_or_default();
        let manifest: serde_json::Value = serde_yaml::from_str(first).unwrap();
        if manifest["kind"] != "PostgresCluster" {
            continue;
        }
        let cluster = world.create_from_manifest(&manifest).await;
        assert!(cluster.spec.storage.size.as_bytes() >= 6 << 30, "too small for some clouds: {manifest}");
        agents.push(FakeAgents::start(&world, &cluster.name_any()));
        all.push(cluster.name_any());
    }
    assert!(all.len() >= 5, "{all:?}");
    for name in all {
        let cluster = world.wait_until_healthy(&name).await;
        println!("{name}: {} {}", PostgresCluster::kind(&()), cluster.spec.instances);
        assert_all_objects(&world, &cluster).await;
    }
}

/// Argo CD assigns objects to an application by the label `app.kubernetes.io/instance`. The operator sets
/// that label to the cluster's name, which is often the application's name too. Argo CD would then treat the
/// cluster's objects as part of the application, and prune them because they are not in Git.
///
/// Fails if a claim, a password Secret or the record's Lease lacks the annotations that prevent pruning.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn argo_cd_deletes_nothing_that_outlives_a_cluster() {
    let (world, _operator, _agents) = healthy_cluster("gitops", spec_with_instances(2)).await;
    wait::until("annotations on all objects without an owner", async || {
        let (mut kept, mut bare) = (0, Vec::new());
        for kind in world::KINDS.into_iter().filter(|kind| *kind != world::CLUSTER) {
            for object in world.all(&kind).await {
                let metadata = &object["metadata"];
                let is_tracked = metadata["labels"][names::labels::INSTANCE_KEY] == "pg";
                if !is_tracked || !metadata["ownerReferences"].is_null() {
                    continue;
                }
                kept += 1;
                let annotations = &metadata["annotations"];
                let stays = annotations["argocd.argoproj.io/sync-options"] == "Prune=false,Delete=false"
                    && annotations["argocd.argoproj.io/compare-options"] == "IgnoreExtraneous";
                if !stays {
                    bare.push(format!("{} {}", kind.kind, metadata["name"]));
                }
            }
        }
        // The six objects are two claims, the Lease, two Secrets with passwords, and the CA's Secret.
        if kept == 6 && bare.is_empty() { Ok(()) } else { Err((kept, bare)) }
    })
    .await;
}

/// Fails if the operator replaces the password in a Secret that the user created first. Also fails if it
/// writes to an unrelated Secret that merely has the name of the app Secret.
#[tokio::test]
#[ignore = "needs an API server: cargo xtask test operator"]
async fn a_secret_with_a_password_that_was_there_first_is_adopted() {
    let world = OperatorWorld::new("adopted").await;
    let make = async |name: &str, entries: serde_json::Value| {
        let secret =
            json!({"metadata": {"name": name}, "type": "kubernetes.io/basic-auth", "stringData": entries});
        let secret: Secret = serde_json::from_value(secret).unwrap();
        world.api().create(&PostParams::default(), &secret).await.unwrap()
    };
    make("own-app", json!({"username": "app", "password": "chosen"})).await;
    let foreign = make("shop-app", json!({"password": "chosen", "API_KEY": "secret"})).await;
    let _operator = TestOperator::start(&world).await;
    let _agents = FakeAgents::start(&world, "own");
    world.create("own", spec_with_instances(1)).await;
    world.wait_until_healthy("own").await;
    let own = world.api::<Secret>().get("own-app").await.unwrap();
    let entry = |key: &str| String::from_utf8(own.data.as_ref().unwrap()[key].0.clone()).unwrap();
    assert_eq!(entry("password"), "chosen");
    assert!(entry("uri").starts_with("postgresql://app:chosen@own-pgwrite."), "{}", entry("uri"));

    world.create("shop", spec_with_instances(1)).await;
    world
        .wait_for_condition(
            "shop",
            "SpecValid",
            "False",
            &["NameTaken", "Secret shop-app", "spec.appPasswordSecret"],
        )
        .await;
    assert_eq!(world.api::<Secret>().get("shop-app").await.unwrap(), foreign);
}
