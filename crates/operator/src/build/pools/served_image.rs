//! Keeps a rollback from taking away an image on which the data may already depend (decision 124).
//!
//! Once the primary serves with a user's image, clients can use its extensions and collations. A template may
//! become good much later, or never.

use api::names::{CONTAINER, labels};
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};

use crate::{
    build::pod::{extension_images, time_zones},
    dereference::{
        ObservedCluster, major_upgrade::hash_without_next, pool_facts::PoolFacts,
        template_memory::TemplateMemory,
    },
    digest::short_digest,
    validate::choices::{image_in_pod_template, image_of},
};

/// Puts the image of `wanted` into the last good template, if the primary serves with it.
pub(super) fn keep(observed: &ObservedCluster, wanted: &PodTemplateSpec, memory: &mut TemplateMemory) {
    if let Some(wanted) = &wanted.spec
        && let Some(image) = served_image(observed)
        && image_of(&wanted.containers, CONTAINER).as_ref() == Some(&image)
        && let Some(amended) = memory.last_good.clone().and_then(|good| with_image(good, &image, wanted))
    {
        memory.last_good = Some(amended);
    }
}

/// A stopped pool takes no part in roll-outs. Once the data has left its images, it must not go back to them,
/// so it starts like a new pool.
pub(super) fn usable_memory(observed: &ObservedCluster, pool: &PoolFacts) -> TemplateMemory {
    let memory = observed.objects.pool_memory(&pool.id, pool.role);
    let images = |pod: &PodSpec| (image_of(&pod.containers, CONTAINER), extension_images::of_pod(pod));
    if pool.replicas == Some(0)
        && let Some(own) = memory.last_good.as_ref().and_then(|good| good.spec.as_ref())
        && observed.objects.last_good_pod().is_some_and(|of_data| images(&of_data) != images(own))
    {
        return TemplateMemory::default();
    }
    memory
}

/// The operator's own images differ in nothing that data depends on, unless a user has accepted that.
fn served_image(observed: &ObservedCluster) -> Option<String> {
    let ObservedCluster { cluster, facts, objects, .. } = observed;
    let leader = facts.leadership.leader().filter(|_| facts.leadership.accepts_writes())?;
    let image = image_of(&objects.declared_spec(objects.pod(leader)?)?.containers, CONTAINER)?;
    let is_users_choice = cluster.spec.image.is_some()
        || image_in_pod_template(cluster).is_some()
        || cluster.spec.update.accept_collation_change_of.as_ref() == Some(&image);
    (is_users_choice && facts.member(leader)?.ready).then_some(image)
}

/// Returns `None` if `good` has that image already.
fn with_image(mut good: PodTemplateSpec, image: &str, wanted: &PodSpec) -> Option<PodTemplateSpec> {
    let pod = good.spec.as_mut()?;
    let container = pod.containers.iter_mut().find(|it| it.name == CONTAINER)?;
    if container.image.replace(image.to_owned()).as_deref() == Some(image) {
        return None;
    }
    time_zones::set_image(pod, image);
    // The image may need these to be pulled.
    for secret in wanted.image_pull_secrets.iter().flatten() {
        let secrets = pod.image_pull_secrets.get_or_insert_default();
        if !secrets.contains(secret) {
            secrets.push(secret.clone());
        }
    }
    // With the old hash, an undone edit would select this template, and old pods would count as current.
    let hash = good.metadata.as_mut()?.annotations.as_mut()?.get_mut(labels::TEMPLATE_HASH)?;
    let plain = hash_without_next(hash).to_owned();
    *hash = hash.replacen(&plain, &short_digest(&format!("{plain}{image}")), 1);
    Some(good)
}
