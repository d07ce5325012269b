//! Reads single values from the spec of a member's pod.

use api::{Size, names};
use k8s_openapi::api::core::v1::PodSpec;

/// The memory limit of the container `postgres`, in bytes.
pub fn memory_limit(pod: &PodSpec) -> Option<u64> {
    let container = pod.containers.iter().find(|it| it.name == names::CONTAINER)?;
    let limit = container.resources.as_ref()?.limits.as_ref()?.get("memory")?;
    Size::from_quantity(&limit.0).map(Size::as_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_with_an_exponent_counts() {
        let pod = "containers: [{name: postgres, resources: {limits: {memory: '1e9'}}}]";
        assert_eq!(memory_limit(&serde_yaml::from_str(pod).unwrap()), Some(1_000_000_000));
    }
}
