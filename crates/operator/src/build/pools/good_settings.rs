//! Keeps the settings that depend on the pod in step with the default pool's template (decision 124).
//!
//! One edit often brings an image with its library, or memory with larger buffers. While the last good
//! template stands in for the spec's, its pods could not start with that library, nor hold those buffers.

use std::collections::BTreeMap;

use api::{names, settings::PostgresSettings};
use k8s_openapi::api::core::v1::{Container, PodTemplateSpec};
use serde::{Deserialize, Serialize};

use super::PoolTemplates;
use crate::{
    build::{DesiredMembers, pod},
    dereference::{ObservedCluster, facts::template_hash},
    validate::{cluster::ValidatedCluster, memory},
};

/// The key in the ConfigMap `<cluster>-template`.
const KEY: &str = "good-settings";

/// What the members were last given together with the last good template.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct GoodSettings {
    libraries: Vec<String>,
    buffers: BTreeMap<String, String>,
}

impl GoodSettings {
    fn of(settings: &PostgresSettings) -> Self {
        let mut buffers = settings.parameters.clone();
        buffers.retain(|name, _| memory::is_buffer_size(name));
        Self { libraries: settings.shared_preload_libraries.clone(), buffers }
    }

    fn stored(observed: &ObservedCluster) -> Option<Self> {
        serde_json::from_str(observed.objects.templates.as_ref()?.data.as_ref()?.get(KEY)?).ok()
    }

    fn withhold(&self, settings: &mut PostgresSettings, in_force: &Container, wanted: &Container) {
        if in_force.image != wanted.image {
            settings.shared_preload_libraries.retain(|library| self.libraries.contains(library));
        }
        if in_force.resources != wanted.resources && memory::exceeds_limit(&settings.parameters, in_force) {
            settings.parameters.retain(|name, _| !memory::is_buffer_size(name));
            settings.parameters.extend(self.buffers.clone());
        }
    }
}

/// Takes out of the settings what the template in force cannot run, and stores what a rollback will need.
pub(in crate::build) fn hold_back(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    templates: &PoolTemplates,
    members: &mut DesiredMembers,
) {
    let active = &templates.default;
    let mut good = GoodSettings::stored(observed);
    let good_hash = active.memory.last_good.as_ref().and_then(|it| template_hash(it.metadata.as_ref()));
    if good_hash == Some(active.hash.as_str()) {
        let of_spec = pod::template(cluster, &cluster.default_pool());
        if let Some(good) = &good
            && template_hash(of_spec.metadata.as_ref()) != good_hash
            && let Some(in_force) = postgres_container(&active.template)
            && let Some(wanted) = postgres_container(&of_spec)
        {
            good.withhold(&mut members.settings.postgres, in_force, wanted);
        }
        good = Some(GoodSettings::of(&members.settings.postgres));
    } else if let Some(good) = &mut good
        && active.memory.last_good.as_ref().and_then(image) == image(&active.template)
    {
        good.libraries.clone_from(&members.settings.postgres.shared_preload_libraries);
    }
    if let Some(text) = good.and_then(|it| serde_json::to_string(&it).ok()) {
        members.templates.data.get_or_insert_default().insert(KEY.to_owned(), text);
    }
}

fn postgres_container(template: &PodTemplateSpec) -> Option<&Container> {
    template.spec.as_ref()?.containers.iter().find(|it| it.name == names::CONTAINER)
}

fn image(template: &PodTemplateSpec) -> Option<&String> {
    postgres_container(template)?.image.as_ref()
}
