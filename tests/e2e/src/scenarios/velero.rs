//! Imitates a restore by Velero, which creates saved objects without their UIDs, owners and status. The volume
//! claims stay in place of restored snapshots.

use anyhow::{Result, ensure};
use api::health::Kind;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::ResourceExt as _;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, ObjectMeta, PostParams};
use serde_json::json;

use crate::cluster::{FORM_TIMEOUT, HEAL_TIMEOUT, merge};
use crate::steps::{expect_condition, sql};
use crate::wait;
use crate::world::E2eWorld;

pub(crate) async fn restored(world: &E2eWorld) -> Result<()> {
    let cluster = world.new_cluster().await?;
    cluster.wait_until_whole(world, 3, FORM_TIMEOUT).await?;
    sql(world, &cluster, "CREATE TABLE saved AS SELECT 42").await?;
    let mut saved = Vec::new();
    for kind in kinds_in_order() {
        let api = Api::<DynamicObject>::namespaced_with(world.client.clone(), &cluster.namespace, &kind);
        let all = api.list(&ListParams::default()).await?.into_iter();
        saved.extend(all.filter(|it| it.name_any().starts_with(&cluster.name)).map(|it| (api.clone(), it)));
    }

    cluster.delete_and_wait(world).await?;
    for (api, object) in &saved {
        wait::until("the original is gone", HEAL_TIMEOUT, async || {
            let deleted = api.delete(&object.name_any(), &DeleteParams::default()).await;
            wait::when(matches!(deleted, Err(kube::Error::Api(it)) if it.code == 404), || object.name_any())
        })
        .await?;
    }
    for (api, object) in saved {
        match api.create(&PostParams::default(), &as_restored(object)).await {
            // Velero skips what the operator has created meanwhile.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            created => drop(created?),
        }
    }

    let remedy = format!("kubectl delete lease {} -n {}", cluster.name, cluster.namespace);
    expect_condition(world, &cluster, Kind::Ready, "False", &remedy).await?;
    world.api::<Lease>(&cluster.namespace).delete(&cluster.name, &DeleteParams::default()).await?;
    cluster.wait_until_whole(world, 3, HEAL_TIMEOUT).await?;
    ensure!(sql(world, &cluster, "TABLE saved").await?.trim() == "42", "the row is lost");
    Ok(())
}

fn kinds_in_order() -> [ApiResource; 13] {
    [
        ApiResource::erase::<ServiceAccount>(&()),
        ApiResource::erase::<Secret>(&()),
        ApiResource::erase::<ConfigMap>(&()),
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<Service>(&()),
        ApiResource::erase::<EndpointSlice>(&()),
        ApiResource::erase::<Lease>(&()),
        ApiResource::erase::<NetworkPolicy>(&()),
        ApiResource::erase::<PodDisruptionBudget>(&()),
        ApiResource::erase::<api::PostgresCluster>(&()),
        ApiResource::erase::<Role>(&()),
        ApiResource::erase::<RoleBinding>(&()),
        ApiResource::erase::<StatefulSet>(&()),
    ]
}

fn as_restored(mut object: DynamicObject) -> DynamicObject {
    let ObjectMeta { name, labels, annotations, finalizers, .. } = object.metadata;
    object.metadata = ObjectMeta { name, labels, annotations, finalizers, ..ObjectMeta::default() };
    merge(&mut object.data, &json!({"status": null}));
    if let Some(spec) = object.data.get_mut("spec").filter(|spec| spec["clusterIP"] != "None") {
        merge(spec, &json!({"nodeName": null, "clusterIP": null, "clusterIPs": null}));
    }
    object
}
