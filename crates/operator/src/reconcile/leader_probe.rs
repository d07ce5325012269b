//! Asks the leader for a sign of life when its pod's readiness may be out of date. Only the status depends on
//! the answer (decision 83).

use std::net::SocketAddr;

use api::{ProblemCode, member_pod, names};
use kube::ResourceExt as _;
use kubernetes::pods::PodFacts;
use wire::Question;

use crate::dereference::ObservedCluster;
use crate::lost_record::build_member_client;

/// Whether the leader's agent answers. `None` if it was not asked.
pub(super) async fn probe_if_in_doubt(observed: &ObservedCluster) -> Option<bool> {
    let ObservedCluster { cluster, objects, facts, .. } = observed;
    let name = facts.leadership.leader()?;
    let pod = objects.pod(name)?;
    let is_in_doubt = if facts.is_ready(name) {
        let mut members = cluster.reported_members().iter();
        members.any(|it| it.name == *name && it.problem_code == Some(ProblemCode::NotHeard))
    } else {
        // For a silent node, Kubernetes withdraws only the pod's condition `Ready`.
        member_pod::condition(pod, "ContainersReady", "True").is_some()
    };
    if !is_in_doubt {
        return None;
    }
    let address = SocketAddr::new(*PodFacts::of(pod)?.addresses.first()?, names::ports::PEER);
    let client = build_member_client(objects.certificates.peer.as_ref()).ok()?;
    let host = names::member_host(&facts.cluster, &cluster.namespace()?, name);
    Some(client.ask(&host, address, Question::LostRecord).await.is_ok())
}
