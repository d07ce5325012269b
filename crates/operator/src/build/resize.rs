//! Decides which size an existing volume claim should ask for (K13).

use api::Size;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use crate::{
    dereference::{
        claims::{capacity, fails_to_grow, is_requested_by_operator, is_retired, request},
        pool_id::PoolId,
    },
    validate::cluster::ValidatedCluster,
};

/// What asks for a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeSource {
    /// This field of the spec.
    Field(&'static str),
    AutoGrow,
}

/// Returns `None` if a member's claim stays as it is.
pub(crate) fn of_member(
    cluster: &ValidatedCluster,
    claim: &PersistentVolumeClaim,
) -> Option<(PersistentVolumeClaim, Size, SizeSource)> {
    if is_retired(claim) {
        return None;
    }
    let id = PoolId::of_claim(&cluster.name, claim).unwrap_or_default();
    let own = match &id {
        PoolId::Default => None,
        // The claims of a removed pool stay as they are.
        PoolId::Named(name) => cluster.spec.pools.iter().find(|pool| pool.name == *name)?.storage.as_ref(),
    };
    let written = own.unwrap_or(&cluster.spec.storage).size;
    let (wanted, source) = match cluster.growth.requests.get(&id) {
        Some(grown) if *grown > written => (*grown, SizeSource::AutoGrow),
        _ => (written, SizeSource::Field(if own.is_some() { "pools.storage.size" } else { "storage.size" })),
    };
    new_request(claim, wanted).map(|size| (claim.clone(), size, source))
}

/// Returns the claim's new request, or `None` if it stays as it is.
///
/// The operator lowers only its own request, and only after the expansion has failed. One that a user has raised
/// stays, because some drivers also report an error while they wait.
/// Kubernetes accepts a lower request only if it is above the volume's capacity.
pub fn new_request(claim: &PersistentVolumeClaim, wanted: Size) -> Option<Size> {
    let is_pending = claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"));
    let asked = request(claim).filter(|_| !is_pending)?;
    if asked < wanted {
        return Some(wanted);
    }
    let least = Size::from_mebibytes((capacity(claim)?.as_bytes() >> 20) + 1);
    Some(wanted.max(least))
        .filter(|lower| *lower < asked && fails_to_grow(claim) && is_requested_by_operator(claim))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn requested_by(manager: &str) -> serde_json::Value {
        json!({"managedFields": [
            {"manager": "matriarch.dev/operator", "fieldsV1": {"f:metadata": {}}},
            {"manager": manager, "fieldsV1": {"f:spec": {"f:resources": {"f:requests": {"f:storage": {}}}}}},
        ]})
    }

    #[test]
    fn a_request_that_was_raised_by_hand_outlasts_an_error_of_the_driver() {
        for (manager, is_lowered) in [("kubectl-edit", false), ("matriarch.dev/operator", true)] {
            let claim = json!({"metadata": requested_by(manager), "spec": {"resources": {"requests": {"storage": "50Gi"}}},
                "status": {"capacity": {"storage": "10Gi"}, "conditions": [{"type": "ControllerResizeError", "status": "True"}]}});
            let next = new_request(&serde_json::from_value(claim).unwrap(), "10Gi".parse().unwrap());
            assert_eq!(next.is_some(), is_lowered, "{manager}");
        }
    }

    #[test]
    fn a_request_is_raised_at_once_and_lowered_only_if_the_volume_cannot_grow() {
        let next = |asked: &str, resize: &str, wanted: &str| {
            let claim = json!({"metadata": requested_by("matriarch.dev/operator"),
                "spec": {"resources": {"requests": {"storage": asked}}},
                "status": {"phase": "Bound", "capacity": {"storage": "10Gi"}, "allocatedResourceStatuses": {"storage": resize}}});
            let next = new_request(&serde_json::from_value(claim).unwrap(), wanted.parse().unwrap());
            next.map_or_default(|size| size.to_string())
        };
        assert_eq!(next("10Gi", "", "20Gi"), "20Gi");
        assert_eq!(next("10Gi", "", "5Gi"), "");
        assert_eq!(next("1000Gi", "ControllerResizeInProgress", "20Gi"), "");
        assert_eq!(next("1000Gi", "ControllerResizeInfeasible", "20Gi"), "20Gi");
        assert_eq!(next("1000Gi", "ControllerResizeInfeasible", "10Gi"), "10241Mi");
        assert_eq!(next("10241Mi", "ControllerResizeInfeasible", "10Gi"), "");
    }
}
