//! The writes that start the new version after the commit, as strategic merge patches.
//!
//! They depend only on the existing objects, because clients wait for them even if the spec is refused or
//! paused. Each image comes from the object's own container `next`, which a webhook may have renamed.

use std::collections::BTreeMap;

use api::names::{CONTAINER, NEXT_CONTAINER, TIME_ZONES_CONTAINER, labels};
use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Pod},
};
use serde_json::{Value, json};

use crate::dereference::{
    ObservedCluster,
    choices::Choices,
    facts::template_hash,
    major_upgrade::{UpgradeTarget, hash_without_next, image_in},
    template_memory::is_memory_key,
};

/// The objects that still have the old version, each with its patch, in the order of writing.
#[derive(Debug)]
pub struct CommitPatches<'a> {
    pub choices: Option<(&'a ConfigMap, Value)>,
    pub sets: Vec<(&'a StatefulSet, Value)>,
    pub pods: Vec<(&'a Pod, Value)>,
}

impl<'a> CommitPatches<'a> {
    pub fn new(observed: &'a ObservedCluster, target: &UpgradeTarget) -> Self {
        Self {
            choices: observed.objects.templates.as_ref().and_then(|map| Some((map, of_choices(map)?))),
            sets: observed.sets_with_next(target).into_iter().map(|set| (set, of_set(set, target))).collect(),
            pods: observed.unpatched_pods(target).into_iter().map(|pod| (pod, of_pod(pod))).collect(),
        }
    }
}

/// The same write forgets the last good templates, so that no rollback can bring the old version back.
fn of_choices(map: &ConfigMap) -> Option<Value> {
    let mut choices = Choices::from_config_map(map).filter(|it| it.pending_upgrade().is_some())?;
    choices.commit_upgrade();
    let forgotten = map.data.as_ref()?.keys().filter(|key| is_memory_key(key)).map(|key| (key.clone(), None));
    let data: BTreeMap<_, _> =
        forgotten.chain(choices.to_data().map(|(key, text)| (key, Some(text)))).collect();
    Some(json!({"data": data}))
}

fn of_set(set: &StatefulSet, target: &UpgradeTarget) -> Value {
    let template = &set.spec.template;
    let hash = template_hash(template.metadata.as_ref()).map(hash_without_next);
    let image = image_in(template.spec.as_ref(), NEXT_CONTAINER).unwrap_or(&target.image);
    let mut patch = json!({"spec": {"template": {
        "metadata": {"labels": {labels::NEXT: null}, "annotations": {labels::TEMPLATE_HASH: hash}},
        "spec": {"containers": [{"name": CONTAINER, "image": image}, {"name": NEXT_CONTAINER, "$patch": "delete"}]},
    }}});
    let mut init_containers = template.spec.iter().flat_map(|pod| pod.init_containers.iter().flatten());
    if init_containers.any(|it| it.name == TIME_ZONES_CONTAINER) {
        let time_zones = json!({"name": TIME_ZONES_CONTAINER, "image": image});
        patch["spec"]["template"]["spec"]["initContainers"] = json!([time_zones]);
    }
    patch
}

fn of_pod(pod: &Pod) -> Value {
    let image = image_in(pod.spec.as_ref(), NEXT_CONTAINER);
    json!({"metadata": {"uid": pod.metadata.uid}, "spec": {"containers": [{"name": CONTAINER, "image": image}]}})
}
