//! Mounts `spec.postgres.extensionImages`, and keeps the members from using them until all have them.

use api::{ExtensionImage, MemberSettings, PostgresClusterSpec, names};
use k8s_openapi::api::core::v1::{EnvVar, ImageVolumeSource, PodSpec, Volume};
use kube::ResourceExt as _;
use postgres::files::extension_images::{ExtensionImages, MountedImage, VARIABLE};

use crate::dereference::ObservedCluster;

fn mounted(entry: &ExtensionImage) -> MountedImage {
    let ExtensionImage { name, major, image, share_path, module_path, library_paths } = entry.clone();
    let root = format!("/extensions/{major}/{name}");
    MountedImage { image, major, root, share: share_path, modules: module_path, libraries: library_paths }
}

fn wanted(spec: &PostgresClusterSpec) -> ExtensionImages {
    ExtensionImages(spec.postgres.extension_images.iter().map(mounted).collect())
}

pub(super) fn add_to(pod: &mut PodSpec, spec: &PostgresClusterSpec) {
    let entries = &spec.postgres.extension_images;
    let Some(container) = pod.containers.first_mut().filter(|_| !entries.is_empty()) else { return };
    let value = serde_json::to_string(&wanted(spec)).ok();
    container.env.get_or_insert_default().push(EnvVar { name: VARIABLE.to_owned(), value, value_from: None });
    for entry in entries {
        let name = format!("extension-{}-{}", entry.major, entry.name);
        let mount = super::read_only(&name, &mounted(entry).root);
        container.volume_mounts.get_or_insert_default().push(mount);
        let image = ImageVolumeSource {
            reference: Some(entry.image.clone()),
            pull_policy: container.image_pull_policy.clone(),
        };
        pod.volumes.get_or_insert_default().push(Volume { name, image: Some(image), ..Volume::default() });
    }
}

pub(in crate::build) fn of_pod(pod: &PodSpec) -> ExtensionImages {
    let container = pod.containers.iter().find(|it| it.name == names::CONTAINER);
    let variable = container.and_then(|it| it.env.as_ref()?.iter().find(|it| it.name == VARIABLE));
    ExtensionImages::parse(variable.and_then(|it| it.value.as_deref()).unwrap_or_default())
}

/// A member without the new list could neither start with an added library, nor lead with a new extension. The last
/// good template counts too, because a halted roll-out returns to it.
pub(in crate::build) fn hold_back(observed: &ObservedCluster, settings: &mut MemberSettings) {
    let (wanted, last_good) = (wanted(&observed.cluster.spec), observed.objects.last_good_pod());
    let electable =
        observed.objects.pods.iter().filter(|pod| observed.facts.members.contains_key(&pod.name_any()));
    let mut pods = electable.filter_map(|pod| pod.spec.as_ref()).chain(&last_good);
    settings.extension_images_pending = observed.has_data() && pods.any(|pod| of_pod(pod) != wanted);
    if settings.extension_images_pending
        && let Some(before) = observed.objects.member_settings()
    {
        let loaded = before.postgres.shared_preload_libraries;
        settings.postgres.shared_preload_libraries.retain(|library| loaded.contains(library));
    }
}
