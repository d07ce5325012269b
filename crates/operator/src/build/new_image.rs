//! Tells the members of a roll-out that an image is new, so that they check collations (decision 79) and extensions.
//!
//! The mark is neither in the template's hash nor in the last good template. So it replaces no pod, and a member
//! does not take the image that a roll-out goes back to for a new one.

use api::names;
use k8s_openapi::api::core::v1::{EnvVar, PodTemplateSpec};

use super::pod::extension_images;
use crate::validate::choices::image_of;

/// `proved_image` stands in for a last good template that was forgotten after a hold. Any extension image is new then.
pub(super) fn mark_if_new(
    template: &mut PodTemplateSpec,
    last_good: Option<&PodTemplateSpec>,
    proved_image: Option<&str>,
) {
    let proved = last_good.and_then(|good| image_of(&good.spec.as_ref()?.containers, names::CONTAINER));
    let proved = proved.as_deref().or(proved_image);
    let extensions = |template: &PodTemplateSpec| {
        template.spec.as_ref().map_or_default(|pod| extension_images::of_pod(pod).0)
    };
    let has_other_extensions = extensions(template) != last_good.map_or_default(extensions);
    let mut containers = template.spec.iter_mut().flat_map(|spec| &mut spec.containers);
    if let Some(container) = containers.find(|it| it.name == names::CONTAINER)
        && proved.is_some()
        && (container.image.as_deref() != proved || has_other_extensions)
    {
        let (name, value) = (names::NEW_IMAGE_VARIABLE.to_owned(), container.image.clone());
        let variables = container.env.get_or_insert_default();
        variables.retain(|variable| variable.name != name);
        variables.push(EnvVar { name, value, value_from: None });
    }
}
