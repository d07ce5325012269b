//! Reads single values from the spec of a member's pod.

use api::{Size, names};
use k8s_openapi::api::core::v1::PodSpec;

/// The memory limit of the container `postgres`, in bytes.
pub fn memory_limit(pod: &PodSpec) -> Option<u64> {
    let container = pod.containers.iter().find(|it| it.name == names::CONTAINER)?;
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    limit.0.parse::<Size>().ok().map(Size::as_bytes)
}
