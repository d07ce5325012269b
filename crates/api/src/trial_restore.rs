//! Builds the temporary cluster of a trial restore: a restore drill, or the rehearsal of a restore in place.
//!
//! The temporary cluster has one member, and its spec copies only the fields of the *original* that a restore needs.
//! It must not be able to affect the original, the original's clients or other databases.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::Affinity,
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::{
    Backup, Bootstrap, DeletionPolicy, Init, Postgres, PostgresCluster, PostgresClusterSpec, Restore,
    Scheduling, Size, SuperuserLogin,
    member_pod::avoid_nodes_of,
    names::{self, labels},
};

/// Returns a cluster without an owner, which has the original's `version` and `image`. `None` if the original has no
/// repository of the name in `restore`.
pub fn temporary_cluster(original: &PostgresCluster, restore: Restore) -> Option<PostgresCluster> {
    let name = original.name_any();
    let spec = &original.spec;
    let backup = spec.backup.as_ref()?;
    let repository = backup.repositories.iter().find(|it| Some(&it.name) == restore.repository.as_ref())?;
    let restore = Restore {
        // Unlike a restore, a trial shares its nodes with the original.
        processes: Some(backup.processes.unwrap_or(2)),
        // The names are those of the original, which may have dropped its first database.
        allow_missing_database: true,
        ..restore
    };
    // Velero drops owner references, so a restored temporary cluster would stay and block all later drills.
    let mut common_metadata = spec.common_metadata.clone();
    common_metadata.labels.insert("velero.io/exclude-from-backup".to_owned(), "true".to_owned());
    let drill_account = backup.restore_drill.as_ref().and_then(|drill| drill.service_account.clone());
    let least = json!({"storage": &spec.storage});
    let spec = PostgresClusterSpec {
        version: spec.version,
        image: spec.image.clone(),
        image_pull_policy: spec.image_pull_policy,
        instances: 1,
        postgres: postgres(&spec.postgres),
        resources: spec.resources.clone(),
        scheduling: Some(scheduling(&name, spec.scheduling.clone().unwrap_or_default())),
        security_context: spec.security_context.clone(),
        service_account: drill_account.or_else(|| spec.service_account.clone()),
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
        namespace: original.namespace(),
        labels: Some([(labels::MANAGED_BY_KEY.to_owned(), crate::MANAGED_BY.to_owned())].into()),
        ..ObjectMeta::default()
    };
    spec.common_metadata.add_to(&mut metadata);
    Some(PostgresCluster { metadata, spec, status: None })
}

/// Whether `cluster` is the temporary cluster of a drill or a rehearsal. The original owns both.
pub fn is_temporary(cluster: &PostgresCluster) -> bool {
    let name = cluster.name_any();
    let mut owners = cluster.owner_references().iter();
    owners.any(|owner| owner.kind == "PostgresCluster" && names::restore_drill(&owner.name) == name)
}

/// Raises `storage.size` to that of the original's volumes, whose data may need more than the spec says.
pub fn fit_volume(temporary: &mut PostgresCluster, largest: Size) {
    let storage = &mut temporary.spec.storage;
    let size = storage.size.max(largest);
    storage.size = size;
    // The volumes may be larger than the limit, which the API server would refuse.
    storage.auto_grow.take_if(|it| it.limit < size);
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
        tuning: original.tuning,
        min_tls_version: original.min_tls_version,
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
    Scheduling {
        affinity: Some(Affinity {
            // Copy only the node affinity, because the user's pod affinities refer to the original's members.
            node_affinity: wanted.affinity.and_then(|affinity| affinity.node_affinity),
            pod_anti_affinity: Some(avoid_nodes_of([(100, members)])),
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
