//! Gives PostgreSQL the old names of time zones, such as `US/Eastern`, which Debian 13 lacks (decision 132).

use std::path::Path;

use api::names::{self, paths};
use k8s_openapi::DeepMerge as _;
use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};

use super::{VOLUME_BIN, VOLUME_ETC, mount, read_only};
use crate::validate::cluster::ValidatedCluster;

/// `pod` already includes `spec.podTemplate`, which may have another image, or time zones of its own.
pub(super) fn add_to(pod: &mut PodSpec, cluster: &ValidatedCluster) {
    let Some(postgres) = pod.containers.iter_mut().find(|it| it.name == names::CONTAINER) else { return };
    let mounts = postgres.volume_mounts.get_or_insert_default();
    let init_containers = pod.init_containers.get_or_insert_default();
    let install = init_containers.iter().find(|it| it.name == names::INSTALL_CONTAINER);
    // An agent that the user has chosen may be too old for the command.
    let install = install.filter(|it| it.image.as_ref() == Some(&cluster.choices.agent_image));
    let Some(install) = install.filter(|_| !mounts.iter().any(overlaps_zones)) else { return };

    let sub_path = paths::TIME_ZONES.rsplit('/').next().map(str::to_owned);
    mounts.push(VolumeMount { sub_path, ..read_only(VOLUME_ETC, paths::TIME_ZONES_IN_IMAGE) });
    // What a user has set to get the first init container admitted must hold for this one too.
    let mut time_zones = Container {
        name: names::TIME_ZONES_CONTAINER.to_owned(),
        image: postgres.image.clone(),
        image_pull_policy: postgres.image_pull_policy.clone(),
        command: Some(vec![paths::AGENT.to_owned(), names::TIME_ZONES_COMMAND.to_owned()]),
        resources: install.resources.clone(),
        security_context: install.security_context.clone(),
        volume_mounts: Some(vec![read_only(VOLUME_BIN, paths::BIN), mount(VOLUME_ETC, paths::ETC)]),
        ..Container::default()
    };
    if let Some(index) = init_containers.iter().position(|it| it.name == time_zones.name) {
        time_zones.merge_from(init_containers.remove(index));
    }
    init_containers.push(time_zones);
}

/// Gives the init container the image that PostgreSQL's container gets.
pub(in crate::build) fn set_image(pod: &mut PodSpec, image: &str) {
    let mut init_containers = pod.init_containers.iter_mut().flatten();
    if let Some(time_zones) = init_containers.find(|it| it.name == names::TIME_ZONES_CONTAINER) {
        time_zones.image = Some(image.to_owned());
    }
}

/// `/etc/localtime` is a link into the zones, so our mount would hide a mount there.
fn overlaps_zones(mount: &VolumeMount) -> bool {
    let mounted = Path::new(&mount.mount_path);
    let zones = Path::new(paths::TIME_ZONES_IN_IMAGE);
    mounted.starts_with(zones) || zones.starts_with(mounted) || mounted == Path::new("/etc/localtime")
}
