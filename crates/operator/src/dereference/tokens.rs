//! Finds the pods whose token belongs to a deleted ServiceAccount.
//!
//! The API server refuses such a token, even if an account of the same name exists again. Its member can neither
//! win an election nor write to the status, so the operator tells from the objects' times.
//!
//! The agents' metrics show a refused token too, but they are not authenticated and must not cause deletions.

use std::collections::BTreeSet;

use api::names;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use kube::ResourceExt as _;
use kubernetes::{CallError, Calls};

use super::{facts::pod_phase, objects::ObservedObjects};

/// The kubelet renews a token after 48 minutes, at its next periodic check of the pod.
const RENEWED_WITHIN: SignedDuration = SignedDuration::from_mins(50);
/// The API server remembers a good token for 10 s. The rest allows for differing clocks.
const ACCEPTED_FOR: SignedDuration = SignedDuration::from_secs(20);
/// The account and the pods of a new cluster may get their times from different API servers.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub struct RefusedTokens {
    pub pods: BTreeSet<String>,
    pub is_account_missing: bool,
    /// The account is so new that the old tokens may work for some more seconds.
    pub may_still_work: bool,
}

impl RefusedTokens {
    pub(super) fn find(objects: &ObservedObjects, now: Timestamp) -> Self {
        let is_refused = |pod: &&Pod| {
            objects.account_created.is_none_or(|account| {
                now.duration_since(account) < RENEWED_WITHIN
                    && scheduled_at(pod).is_some_and(|at| account.duration_since(at) > CLOCK_TOLERANCE)
                    && lease_written_at(objects, pod)
                        .is_none_or(|at| at.duration_since(account) < ACCEPTED_FOR)
            })
        };
        let running = objects.pods.iter().filter(|pod| pod_phase(pod) == Some("Running"));
        Self {
            pods: running.filter(is_refused).map(Pod::name_any).collect(),
            is_account_missing: objects.account_created.is_none(),
            may_still_work: objects.account_created.is_some_and(|at| now.duration_since(at) < ACCEPTED_FOR),
        }
    }
}

pub(super) async fn read_account_creation(
    calls: &Calls,
    namespace: &str,
    cluster: &str,
) -> Result<Option<Timestamp>, CallError> {
    let account = calls.get::<ServiceAccount>(namespace, &names::member_role(cluster)).await?;
    Ok(account.and_then(|it| it.metadata.creation_timestamp).map(|time| time.0))
}

/// A pod gets its first token on its node.
fn scheduled_at(pod: &Pod) -> Option<Timestamp> {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let scheduled =
        conditions.find(|it| it.type_ == "PodScheduled").and_then(|it| it.last_transition_time.as_ref());
    scheduled.or(pod.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}

/// A leader renews the Lease every few seconds, which shows that its token works.
fn lease_written_at(objects: &ObservedObjects, pod: &Pod) -> Option<Timestamp> {
    let leader = objects.known_record()?.leader.as_ref()?;
    let renewed = objects.lease()?.spec.as_ref()?.renew_time.as_ref()?;
    (pod.metadata.uid.as_ref() == Some(&leader.pod_uid)).then_some(renewed.0)
}
