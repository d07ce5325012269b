//! Builds the temporary cluster of a restore drill. A drill is a trial restore of the backups of another
//! cluster, the *original*. The temporary cluster has one member, and its spec copies only the fields that a
//! restore needs. It must not be able to affect the original, the original's clients or other databases.

use std::collections::BTreeMap;

use api::{
    Backup, Bootstrap, DeletionPolicy, Init, Postgres, PostgresCluster, PostgresClusterSpec, Restore,
    Scheduling, SuperuserLogin,
    names::{self, labels},
};
use k8s_openapi::{
    api::core::v1::{Affinity, PodAffinityTerm, PodAntiAffinity, WeightedPodAffinityTerm},
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::{dereference::choices::Choices, ownership::owner_reference};

pub(super) fn belongs_to(temporary: &PostgresCluster, cluster: &PostgresCluster) -> bool {
    let is_owner = |uid: &str| cluster.metadata.uid.as_deref() == Some(uid);
    temporary.owner_references().iter().any(|owner| owner.controller == Some(true) && is_owner(&owner.uid))
}

/// Returns `None` until the status of `cluster` says where its backups are.
pub(super) fn build(cluster: &PostgresCluster, choices: &Choices) -> Option<PostgresCluster> {
    let (name, spec) = (cluster.name_any(), &cluster.spec);
    let backup = spec.backup.as_ref()?;
    let repository = backup.drilled()?;
    let drill = backup.restore_drill.as_ref()?;
    let restore = Restore {
        repository: Some(repository.name.clone()),
        cluster_uid: Some(cluster.status.as_ref()?.backup.as_ref()?.cluster_uid.clone()),
        // Unlike a restore, a drill shares its nodes with the original.
        processes: Some(backup.processes.unwrap_or(2)),
        checks: drill.sql.clone(),
        // The names are those of the original, which may have dropped its first database.
        allow_missing_database: true,
        ..Restore::default()
    };
    // Velero drops owner references, so a restored temporary cluster would stay and block all later drills.
    let mut common_metadata = spec.common_metadata.clone();
    common_metadata.labels.insert("velero.io/exclude-from-backup".to_owned(), "true".to_owned());
    let least = json!({"storage": &spec.storage});
    let spec = PostgresClusterSpec {
        version: Some(choices.version),
        image: choices.image_despite(spec).or(spec.image.as_ref()).or(choices.image.as_ref()).cloned(),
        image_pull_policy: spec.image_pull_policy,
        instances: 1,
        postgres: postgres(&spec.postgres),
        resources: spec.resources.clone(),
        scheduling: Some(scheduling(&name, spec.scheduling.clone().unwrap_or_default())),
        security_context: spec.security_context.clone(),
        service_account: drill.service_account.clone().or_else(|| spec.service_account.clone()),
        common_metadata,
        network_policy: spec.network_policy,
        bootstrap: Bootstrap {
            init: Init { sql: Vec::new(), ..spec.bootstrap.init.clone() },
            restore: Some(restore),
            import: None,
        },
        backup: Some(Backup { repositories: vec![repository.for_reader(&name)], ..Backup::default() }),
        pod_template: spec.pod_template.as_ref().and_then(pod_template),
        deletion_policy: DeletionPolicy::Delete,
        // Deserializing a minimal spec gives all other fields their defaults.
        ..serde_json::from_value(least).ok()?
    };
    let mut metadata = ObjectMeta {
        name: Some(names::restore_drill(&name)),
        namespace: cluster.namespace(),
        labels: Some([(labels::MANAGED_BY_KEY.to_owned(), api::MANAGED_BY.to_owned())].into()),
        owner_references: Some(vec![owner_reference(cluster)?]),
        ..ObjectMeta::default()
    };
    spec.common_metadata.add_to(&mut metadata);
    Some(PostgresCluster { metadata, spec, status: None })
}

fn postgres(original: &Postgres) -> Postgres {
    const WORKERS: &str = "max_worker_processes";
    let mut parameters = original.parameters.clone();
    parameters.retain(|name, _| !name.eq_ignore_ascii_case(WORKERS));
    // Disable background workers. Otherwise restored logical replication subscriptions would consume changes
    // that are meant for the original, and extensions would run their jobs a second time.
    parameters.insert(WORKERS.to_owned(), "0".into());
    Postgres {
        parameters,
        shared_preload_libraries: original.shared_preload_libraries.clone(),
        extension_images: original.extension_images.clone(),
        // Reject all network logins. The restored roles have the same passwords as in the original, but the
        // original's `pg_hba.conf` restrictions are not copied. The drill's SQL checks use the Unix socket.
        hba: vec!["host all all all reject".to_owned()],
        hba_secret: None,
        superuser_login: Some(SuperuserLogin::Local),
    }
}

/// The drill's pod runs on the same kind of nodes as the original cluster. It prefers a node without a member
/// of that cluster. The pod has no priority class, so it preempts no other pod.
fn scheduling(original: &str, wanted: Scheduling) -> Scheduling {
    let members = LabelSelector {
        match_labels: Some([(labels::CLUSTER.to_owned(), original.to_owned())].into()),
        ..LabelSelector::default()
    };
    let apart = WeightedPodAffinityTerm {
        weight: 100,
        pod_affinity_term: PodAffinityTerm {
            label_selector: Some(members),
            topology_key: "kubernetes.io/hostname".to_owned(),
            ..PodAffinityTerm::default()
        },
    };
    Scheduling {
        affinity: Some(Affinity {
            // Copy only the node affinity, because the user's pod affinities refer to the original's members.
            node_affinity: wanted.affinity.and_then(|affinity| affinity.node_affinity),
            pod_anti_affinity: Some(PodAntiAffinity {
                preferred_during_scheduling_ignored_during_execution: Some(vec![apart]),
                ..PodAntiAffinity::default()
            }),
            ..Affinity::default()
        }),
        node_selector: wanted.node_selector,
        tolerations: wanted.tolerations,
        topology_spread_constraints: None,
        priority_class_name: None,
    }
}

/// Returns the user's pod template without the fields in `DROPPED`, and without labels, annotations and
/// sidecars. Those three could make other programs treat the drill's pod as a member of the original.
fn pod_template(template: &Value) -> Option<Value> {
    const DROPPED: [&str; 4] = ["affinity", "topologySpreadConstraints", "priorityClassName", "priority"];
    let mut spec: BTreeMap<String, Value> = serde_json::from_value(template.get("spec")?.clone()).ok()?;
    spec.retain(|field, _| !DROPPED.contains(&field.as_str()));
    let text =
        |container: &Value, field: &str| container.get(field).and_then(Value::as_str).map(str::to_owned);
    if let Some(Value::Array(containers)) = spec.get_mut("containers") {
        containers.retain(|container| text(container, "name").as_deref() == Some(names::CONTAINER));
    }
    if let Some(Value::Array(containers)) = spec.get_mut("initContainers") {
        containers.retain(|container| text(container, "restartPolicy").as_deref() != Some("Always"));
    }
    Some(json!({"spec": spec}))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn original() -> PostgresCluster {
        serde_json::from_value(json!({
            "apiVersion": "matriarch.dev/v1alpha1", "kind": "PostgresCluster",
            "metadata": {"name": "pg", "namespace": "shop", "uid": "u"},
            "spec": {
                "storage": {"size": "5Gi", "storageClass": "fast"},
                "durability": {"acks": 2},
                "pools": [{"name": "rep", "role": "reporting"}],
                "postgres": {
                    "parameters": {"shared_buffers": "1GB", "Max_Worker_Processes": 30},
                    "sharedPreloadLibraries": ["pg_cron"], "hba": ["hostssl all all 10.0.0.0/8 cert"],
                },
                "services": {"write": {"name": "db"}},
                "scheduling": {"priorityClassName": "high", "nodeSelector": {"disk": "ssd"}},
                "podTemplate": {
                    "metadata": {"labels": {"app": "shop"}},
                    "spec": {"imagePullSecrets": [{"name": "registry"}],
                        "containers": [{"name": "exporter", "image": "e"}, {"name": "postgres", "tty": true}]},
                },
                "backup": {
                    "repositories": [{"name": "main", "retention": {"full": 2},
                        "s3": {"bucket": "b", "endpoint": "s3.test", "credentialsSecret": "keys"}}],
                    "schedules": [{"name": "a", "cron": "@daily", "type": "full"}],
                    "restoreDrill": {"cron": "@weekly", "sql": ["select count(*) > 0 from orders"]},
                },
            },
            "status": {"backup": {"clusterUid": "first"}},
        }))
        .unwrap()
    }

    fn choices() -> Choices {
        serde_json::from_value(json!({"version": 17, "image": "pg:17.6", "agentImage": "agent"})).unwrap()
    }

    #[test]
    fn the_temporary_cluster_restores_and_checks_without_writing_backups() {
        let original = original();
        let temporary = build(&original, &choices()).unwrap();
        assert!(belongs_to(&temporary, &original) && !belongs_to(&original, &original));
        let PostgresClusterSpec { version, image, instances, storage, deletion_policy, .. } = &temporary.spec;
        assert_eq!((*version, image.as_deref(), *instances), (Some(17), Some("pg:17.6"), 1));
        assert_eq!((storage, *deletion_policy), (&original.spec.storage, DeletionPolicy::Delete));
        let restore = temporary.spec.bootstrap.restore.unwrap();
        assert_eq!(restore.cluster_uid.as_deref(), Some("first"));
        assert_eq!(restore.checks, ["select count(*) > 0 from orders"]);
        let backup = temporary.spec.backup.unwrap();
        assert!(!backup.is_written() && backup.restore_drill.is_none());
        assert_eq!(backup.repositories[0].encryption_secret.as_deref(), Some("pg-backup-key"));
    }

    #[test]
    fn the_temporary_cluster_has_the_members_annotations_unless_the_drill_has_its_own() {
        let account =
            |role: &str| Some(api::MemberAccount { annotations: [("role".into(), role.into())].into() });
        let mut original = original();
        original.spec.service_account = account("writer");
        assert_eq!(build(&original, &choices()).unwrap().spec.service_account, account("writer"));
        let drill = original.spec.backup.as_mut().unwrap().restore_drill.as_mut().unwrap();
        drill.service_account = account("reader");
        assert_eq!(build(&original, &choices()).unwrap().spec.service_account, account("reader"));
    }

    #[test]
    fn the_temporary_cluster_is_isolated_from_the_original_and_its_clients() {
        let spec = build(&original(), &choices()).unwrap().spec;
        let parameters = serde_json::to_value(&spec.postgres.parameters).unwrap();
        assert_eq!(parameters, json!({"max_worker_processes": "0", "shared_buffers": "1GB"}));
        assert_eq!(spec.postgres.hba, ["host all all all reject"]);
        assert_eq!(spec.pools, []);
        assert_eq!(spec.services, api::Services::default());
        let scheduling = spec.scheduling.unwrap();
        assert_eq!(scheduling.priority_class_name, None, "it preempts no other pod");
        assert_eq!(scheduling.node_selector["disk"], "ssd");
        let pod = json!({"spec": {"imagePullSecrets": [{"name": "registry"}],
            "containers": [{"name": "postgres", "tty": true}]}});
        assert_eq!(spec.pod_template, Some(pod));
    }
}
