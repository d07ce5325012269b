//! Builds the temporary cluster of a restore drill. A drill is a trial restore of the backups of another
//! cluster, the *original*.

use api::{PostgresCluster, Restore, trial_restore::temporary_cluster};
use kube::ResourceExt as _;

use crate::{dereference::choices::Choices, ownership::owner_reference};

pub(super) fn belongs_to(temporary: &PostgresCluster, cluster: &PostgresCluster) -> bool {
    let is_owner = |uid: &str| cluster.metadata.uid.as_deref() == Some(uid);
    temporary.owner_references().iter().any(|owner| owner.controller == Some(true) && is_owner(&owner.uid))
}

/// Returns `None` until the status of `cluster` says where its backups are.
pub(super) fn build(cluster: &PostgresCluster, choices: &Choices) -> Option<PostgresCluster> {
    let spec = &cluster.spec;
    let backup = spec.backup.as_ref()?;
    let restore = Restore {
        repository: Some(backup.drilled()?.name.clone()),
        cluster_uid: Some(cluster.status.as_ref()?.leader.backup.as_ref()?.cluster_uid.clone()),
        checks: backup.restore_drill.as_ref()?.sql.clone(),
        ..Restore::default()
    };
    let mut temporary = temporary_cluster(cluster, restore)?;
    temporary.spec.version = Some(choices.version);
    temporary.spec.image =
        choices.image_despite(spec).or(spec.image.as_ref()).or(choices.image.as_ref()).cloned();
    temporary.metadata.owner_references = Some(vec![owner_reference(cluster)?]);
    Some(temporary)
}

#[cfg(test)]
mod tests {
    use api::{DeletionPolicy, PostgresClusterSpec};
    use serde_json::json;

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
