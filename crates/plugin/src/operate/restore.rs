//! `restore --as`: creates a second cluster from the backups of the first, with a copy of its spec.

use anyhow::{Result, ensure};
use api::health::{Kind, Reason};
use api::names::{self, labels};
use api::{DeletionPolicy, PostgresCluster, Restore, RestoreTarget};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{ListParams, PostParams};
use serde_json::{Value, json};

use super::follow::{Progress, follow};
use super::{backup, directories, in_place, stop, upgrade};
use crate::connection::{Cluster, Connection};
use crate::outcome::Outcome;
use crate::rights::Right;
use crate::{cli, terminal};

/// With these fields, the copy could take the original's clients, addresses, passwords or repository, would not
/// start, or would open with indexes from before an accepted change of collations.
const LEFT_OUT: [&str; 14] = [
    "/appPasswordSecret",
    "/superuserPasswordSecret",
    "/backup",
    "/services",
    "/tls",
    "/paused",
    "/pools",
    "/site",
    "/update/major",
    "/update/acceptCollationChangeOf",
    "/failover/priorities",
    "/bootstrap/init/sql",
    "/bootstrap/import",
    "/podTemplate/metadata/labels",
];

pub(crate) async fn run(connection: &Connection, arguments: &cli::Restore) -> Result<Outcome> {
    match &arguments.copy {
        Some(name) => create_copy(connection, arguments, name).await,
        None => Box::pin(in_place::restore(connection, arguments)).await,
    }
}

async fn create_copy(connection: &Connection, arguments: &cli::Restore, name: &str) -> Result<Outcome> {
    let original = connection.cluster(&arguments.operation.cluster).await?;
    backup::ensure_repository(&original.object, arguments.repository.as_deref())?;
    ensure!(name != original.name(), "--as must name a new cluster; to keep the name, use --in-place");
    ensure_no_volumes(&original, name).await?;
    let clusters = original.untyped_api();
    let mut spec =
        Right("get postgresclusters").call(clusters.get(&original.name())).await?.data["spec"].take();
    if upgrade::pending_target(&original.object).is_some() && original.object.spec.image.is_some() {
        spec["image"] = json!(upgrade::former_image(&original).await?);
    }
    let manifest = manifest(&original.object, spec, name, choose_source(&original, arguments).await?);
    if arguments.dry_run {
        terminal::print(serde_yaml::to_string(&manifest)?.trim_end())?;
        return Ok(Outcome::Success);
    }
    let manifest = serde_json::from_value(manifest)?;
    let created =
        Right("create postgresclusters").write(clusters.create(&PostParams::default(), &manifest)).await?;
    let copy = Cluster::new(original.client(), created.try_parse()?);
    let what = format!("the restore into {name}");
    follow(&what, arguments.operation.waiting, async || Ok(progress_of_copy(&copy.reread().await?))).await
}

async fn choose_source(original: &Cluster, arguments: &cli::Restore) -> Result<Restore> {
    let mut restore = Restore {
        repository: arguments.repository.clone(),
        cluster_uid: arguments.from_directory.clone(),
        target: Some(in_place::source::target(arguments)).filter(|it| *it != RestoreTarget::default()),
        ..Restore::default()
    };
    let time = arguments.to.as_ref().map(|to| to.time).filter(|_| restore.cluster_uid.is_none());
    if let Some(time) = time.filter(|time| directories::precedes_present(&original.object, *time)) {
        let backups = directories::list_backups(&original.api(), &original.name()).await?;
        let named = arguments.repository.as_deref();
        if let Some(earlier) = directories::find_earlier(&original.object, &backups, named, time) {
            (restore.repository, restore.cluster_uid) = (Some(earlier.repository), Some(earlier.directory));
        }
    }
    Ok(restore)
}

/// The copy would take over the volumes of an earlier cluster of its name, and its deletion could destroy them.
async fn ensure_no_volumes(original: &Cluster, copy: &str) -> Result<()> {
    let api = original.api::<PersistentVolumeClaim>();
    let claims = Right("list persistentvolumeclaims").call(api.list(&ListParams::default())).await?;
    let is_of_copy = |claim: &&PersistentVolumeClaim| {
        let name = claim.name_any();
        let ordinal = name.rsplit('-').next().and_then(|last| last.parse().ok());
        claim.labels().get(labels::CLUSTER).is_some_and(|cluster| cluster == copy)
            || ordinal.is_some_and(|ordinal| name == names::data_claim(&names::pod(copy, ordinal)))
    };
    let taken: Vec<String> =
        claims.items.iter().filter(is_of_copy).map(PersistentVolumeClaim::name_any).collect();
    ensure!(
        taken.is_empty(),
        "the data of a cluster {copy} already exists in the volumes {}, so nothing would be restored; choose another name for --as",
        taken.join(", ")
    );
    Ok(())
}

fn manifest(original: &PostgresCluster, mut spec: Value, name: &str, source: Restore) -> Value {
    for (parent, field) in LEFT_OUT.iter().filter_map(|path| path.rsplit_once('/')) {
        if let Some(Value::Object(parent)) = spec.pointer_mut(parent) {
            parent.remove(field);
        }
    }
    let instances = stop::usual_instances(original).unwrap_or(1);
    spec["instances"] = json!(instances);
    // Without the original's spares, the API server could refuse the durability.
    let durability = &original.spec.durability;
    if instances > 1 && !durability.tolerates_a_loss(instances) {
        spec["durability"]["acks"] = json!(durability.acks.min(instances - 1));
        spec["durability"]["whenShort"] = json!(durability.when_short());
    }
    // The operator's default may be a newer major version by now.
    if let Some(pinned) = original.status.as_ref().and_then(|status| status.operator.pinned.as_ref()) {
        spec["version"] = json!(pinned.version);
    }
    spec["bootstrap"]["restore"] = json!(Restore { cluster: Some(original.name_any()), ..source });
    json!({
        "apiVersion": format!("{}/{}", api::GROUP, api::VERSION),
        "kind": "PostgresCluster",
        "metadata": {"name": name, "namespace": original.namespace()},
        "spec": spec,
    })
}

fn progress_of_copy(copy: &PostgresCluster) -> Progress {
    let name = copy.name_any();
    let effect = match copy.spec.deletion_policy {
        DeletionPolicy::Delete => {
            "destroys the data on its volumes unless you first set spec.deletionPolicy to Retain"
        }
        DeletionPolicy::Retain => "keeps its volumes",
    };
    progress(copy, |why| format!("{why}; {name} stays, so correct it or delete it, which {effect}"))
}

/// How far a new cluster has come with its restore. `advise` adds to the cause of a failure what the user can do.
pub(super) fn progress(copy: &PostgresCluster, advise: impl Fn(&str) -> String) -> Progress {
    let name = copy.name_any();
    let stays = |why: &str| Progress::Failed(advise(why));
    match Progress::of_obstacle(copy) {
        Some(Progress::Failed(why)) => return stays(&why),
        Some(obstacle) => return obstacle,
        None => {}
    }
    if let Some(taken) = copy.condition(Kind::SpecValid).filter(|it| it.status == "False") {
        return stays(&taken.message);
    }
    let Some(ready) = copy.condition(Kind::Ready) else { return Progress::Unseen };
    // The volumes of an earlier cluster of this name have writes that the backups lack, or other data altogether.
    if let Some(skipped) = copy.condition(Kind::RestoreSkipped) {
        return stays(&format!(
            "nothing was restored, because {name} found the data of an earlier cluster ({})",
            skipped.message
        ));
    }
    if ready.reason == Reason::CannotInitialise {
        return stays(&ready.message);
    }
    match copy.condition(Kind::Restored).filter(|_| ready.status == "True") {
        None => Progress::Running(ready.message.clone()),
        Some(it) if it.status == "True" => {
            Progress::Done(format!("{name} accepts connections, and makes no backups yet: {}", it.message))
        }
        Some(it) => Progress::Doubtful(format!("{name} accepts connections, but {}", it.message)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members;

    #[test]
    fn the_copy_has_the_spec_but_cannot_take_what_is_the_originals() {
        let original = members::example(json!({}), &json!({"pinned": {"version": 16, "agentImage": ""}}));
        let spec = json!({
            "backup": {}, "services": {"write": {"name": "pgwrite"}}, "ofANewerOperator": 1,
            "appPasswordSecret": {"name": "shop"}, "superuserPasswordSecret": {"name": "admin"},
            "bootstrap": {"init": {"database": "shop", "sql": []}, "restore": {"optional": true}, "import": {}},
            "podTemplate": {"metadata": {"labels": {"app": "db"}}},
        });
        let source = serde_json::from_value(json!({"target": {"time": "2026-12-24T15:30:00Z"}})).unwrap();
        let copy = manifest(&original, spec, "copy", source);
        let restore = json!({"cluster": "pg", "target": {"time": "2026-12-24T15:30:00.000000Z"}});
        assert_eq!(
            copy["spec"],
            json!({
                "instances": 3, "version": 16, "ofANewerOperator": 1, "podTemplate": {"metadata": {}},
                "bootstrap": {"init": {"database": "shop"}, "restore": restore},
            })
        );
    }

    #[test]
    fn a_copy_without_the_spares_states_a_durability_that_it_can_meet() {
        let spares = json!([{"name": "a", "role": "spare", "instances": 2}]);
        let spec = json!({"instances": 2, "pools": spares, "durability": {"acks": 2}});
        let copy = manifest(&members::example(spec.clone(), &json!({})), spec, "copy", Restore::default());
        assert_eq!(copy["spec"]["durability"], json!({"acks": 1, "whenShort": "block"}));
    }

    #[test]
    fn ready_alone_does_not_mean_restored() {
        let with = |type_: &str, status: &str| {
            let condition = |type_: &str, status: &str| json!({"type": type_, "status": status, "reason": "", "message": "", "lastTransitionTime": "2026-12-24T15:30:00Z"});
            let conditions = [condition("Ready", "True"), condition(type_, status)];
            progress_of_copy(&members::example(
                json!({}),
                &json!({"observedGeneration": 1, "conditions": conditions}),
            ))
        };
        assert!(matches!(with("Restored", "True"), Progress::Done(_)));
        assert!(matches!(with("Restored", "Unknown"), Progress::Doubtful(_)));
        assert!(matches!(with("RestoreSkipped", "False"), Progress::Failed(_)));
        assert!(matches!(with("Degraded", "False"), Progress::Running(_)));
    }
}
