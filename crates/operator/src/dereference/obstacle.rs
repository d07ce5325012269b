//! Finds out why a member's pod is not ready, and whether its template is the cause.
//!
//! A pod that waits for a node, a volume or an image is not broken. For example, an autoscaler needs minutes
//! to add a node. So the operator rolls a change back only if the pod template itself is wrong (K12).

use std::time::Duration;

use api::{
    member_pod::{condition, containers, unready_side_cars},
    names::{self, DEFAULT_POOL, labels},
};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kubernetes::nodes::NodeLookup;

use super::{
    facts::{pod_phase, scheduling_failure},
    objects::ObservedObjects,
};
use crate::admission::advise;

/// No obstacle is reported until a pod is this old, because most startup problems resolve themselves.
pub const REPORTED_AFTER: Duration = Duration::from_secs(30);

/// The `reason` values of the kubelet's warning Events for a pod whose containers cannot start yet.
pub const NOT_STARTED: [&str; 3] = ["FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox"];

/// Substrings of permanent registry errors: the image or registry does not exist, or access is denied.
const NO_SUCH_IMAGE: [&str; 9] = [
    "not found",
    "manifest unknown",
    "name unknown",
    "does not exist",
    "no such host",
    "no match for platform",
    "denied",
    "unauthorized",
    "forbidden",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodObstacle {
    /// The pod template is wrong, so no pod with this template can become ready.
    Template(String),
    /// The template is right, but something else must be corrected: `spec.storage`, a quota, a policy.
    Elsewhere(String),
    /// The pod waits for something that may still arrive, such as a node, a volume or an image.
    Waiting(String),
}

impl PodObstacle {
    /// The member in this pod has refused its image for its collations, and the user has not accepted them.
    pub fn of_refused_image(cluster: &api::PostgresCluster, pod: &Pod) -> Option<Self> {
        let refused = cluster.status.as_ref()?.last_refused_image.as_ref()?;
        let is_accepted = cluster.spec.update.accept_collation_change_of.as_ref() == Some(&refused.image);
        (pod.metadata.uid.as_ref() == Some(&refused.pod_uid) && !is_accepted)
            .then(|| Self::Template(refused.message.clone()))
    }

    pub fn why(&self) -> &str {
        match self {
            Self::Template(why) | Self::Elsewhere(why) | Self::Waiting(why) => why,
        }
    }

    /// The obstacle of a pod that Kubernetes refuses to create. `why` is the message of the refusal.
    pub fn of_refused_pod(why: &str) -> Self {
        Self::Elsewhere(format!("Kubernetes does not create the pod: {why}; {}", advise(why)))
    }

    /// What keeps a deleted pod from ending.
    pub fn of_ending(pod: &Pod, terminating_for: Duration, observed: &ObservedObjects) -> Option<Self> {
        if terminating_for < REPORTED_AFTER {
            return None;
        }
        let runs = |it: &&ContainerStatus| it.state.as_ref().is_some_and(|state| state.running.is_some());
        let running: Vec<&str> = containers(pod).filter(runs).map(|it| it.name.as_str()).collect();
        let finalizers = pod.metadata.finalizers.as_deref().unwrap_or_default();
        Some(Self::Waiting(if let Some(node) = silent_node(pod, observed) {
            format!(
                "its node {node} does not answer; the pod ends when that returns, or when its Node is deleted"
            )
        } else if !running.is_empty() {
            format!(
                "its end waits for the container {}, at most for the pod's grace period; see that container's log",
                running.join(" and ")
            )
        } else if !finalizers.is_empty() {
            format!("its end waits for the finalizer {}", finalizers.join(" and "))
        } else {
            return None;
        }))
    }

    pub fn find(pod: &Pod, age: Duration, observed: &ObservedObjects) -> Option<Self> {
        if age < REPORTED_AFTER {
            return None;
        }
        containers(pod)
            .find_map(|container| of_container(pod, container))
            .or_else(|| of_scheduling(pod, observed))
            .or_else(|| of_start(pod, observed))
    }
}

/// Whether a registry has answered that this pod cannot have its agent's image. An unknown host is no
/// answer, because DNS may only be down.
pub(crate) fn is_agent_image_refused(pod: &Pod) -> bool {
    let install = containers(pod).find(|it| it.name == names::INSTALL_CONTAINER);
    let Some(waiting) = install.and_then(|it| it.state.as_ref()?.waiting.as_ref()) else { return false };
    let message = waiting.message.as_deref().unwrap_or_default().to_lowercase();
    matches!(waiting.reason.as_deref(), Some("ErrImagePull" | "ImagePullBackOff"))
        && !message.contains("no such host")
        && NO_SUCH_IMAGE.iter().any(|words| message.contains(words))
}

/// Whether the pod is scheduled, but at most its init containers have run.
pub fn is_starting(pod: &Pod) -> bool {
    let is_assigned = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    is_assigned && pod_phase(pod) == Some("Pending")
}

/// The pod's node, if it is gone or its kubelet has stopped reporting.
pub(crate) fn silent_node<'a>(pod: &'a Pod, observed: &ObservedObjects) -> Option<&'a String> {
    pod.spec.as_ref()?.node_name.as_ref().filter(|name| match observed.nodes.get(*name) {
        Some(NodeLookup::Known(node)) => node.silent,
        Some(NodeLookup::Missing) => true,
        Some(NodeLookup::Unknown) | None => false,
    })
}

/// Names the side-cars that alone keep the pod unready, if there are any.
pub(super) fn of_side_cars(pod: &Pod, observed: &ObservedObjects) -> Option<String> {
    let names: Vec<&str> = unready_side_cars(pod).iter().map(|it| it.name.as_str()).collect();
    match names.as_slice() {
        _ if silent_node(pod, observed).is_some() => None,
        [] => None,
        [one] => Some(format!("the side-car {one} is not ready")),
        several => Some(format!("the side-cars {} are not ready", several.join(", "))),
    }
}

/// Why a waiting container does not start. Quotes the kubelet's message only if it names a mistake in the
/// spec. Other messages have varying details, such as back-off times, that would keep changing the status.
fn of_container(pod: &Pod, container: &ContainerStatus) -> Option<PodObstacle> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let message = waiting.message.as_deref().unwrap_or_default();
    // The kubelet reports the image of a volume at the container that mounts it.
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mounted =
        volumes.filter_map(|it| it.image.as_ref()?.reference.as_ref()).find(|it| message.contains(*it));
    let image = mounted.unwrap_or(&container.image);
    let name = owner_of_image(container);
    let reason = waiting.reason.as_deref()?;
    Some(match reason {
        "ErrImagePull" | "ImagePullBackOff" | "RegistryUnavailable" | "ImageInspectError" => {
            let why = format!("{name}: cannot pull image {image}");
            let message = message.to_lowercase();
            let is_final = NO_SUCH_IMAGE.iter().any(|words| message.contains(words));
            if is_final { PodObstacle::Template(why) } else { PodObstacle::Waiting(why) }
        }
        "ErrImageNeverPull" => PodObstacle::Template(format!("{name}: the node has no image {image}")),
        "SignatureValidationFailed" => {
            PodObstacle::Template(format!("{name}: the signature of image {image} is not valid"))
        }
        "InvalidImageName" => PodObstacle::Template(format!("{name}: {image} is not the name of an image")),
        "CreateContainerConfigError" => {
            let detail = message.lines().next().unwrap_or_default();
            PodObstacle::Template(format!("{}: {reason}: {detail}", container.name))
        }
        "CrashLoopBackOff" | "CreateContainerError" | "RunContainerError" => {
            PodObstacle::Template(format!("{}: {reason}", container.name))
        }
        _ => return None,
    })
}

/// The init container for time zones is the first to need PostgreSQL's image, but users know that as `postgres`.
fn owner_of_image(container: &ContainerStatus) -> &str {
    if container.name == names::TIME_ZONES_CONTAINER { names::CONTAINER } else { &container.name }
}

/// Part of the scheduler's message when a pod's claim should get a volume at once (mode `Immediate`) but has
/// none.
const NO_VOLUME: &str = "unbound immediate PersistentVolumeClaims";

fn of_scheduling(pod: &Pod, observed: &ObservedObjects) -> Option<PodObstacle> {
    let message = scheduling_failure(pod)?.message.as_deref().unwrap_or_default();
    if message.contains(NO_VOLUME)
        && let Some(why) = missing_volume(pod, observed)
    {
        return Some(PodObstacle::Elsewhere(why));
    }
    Some(PodObstacle::Waiting(format!("waits for a node: {message}")))
}

fn missing_volume(pod: &Pod, observed: &ObservedObjects) -> Option<String> {
    let name = names::data_claim(pod.metadata.name.as_deref()?);
    let claim = observed.claims.iter().find(|claim| claim.metadata.name.as_ref() == Some(&name))?;
    let class = claim.spec.as_ref()?.storage_class_name.as_deref();
    let class = class.filter(|class| !class.is_empty()).map_or_else(
        || "there is no default StorageClass".to_owned(),
        |class| format!("the StorageClass {class} does not exist or makes none"),
    );
    let pool = pod.metadata.labels.as_ref().and_then(|all| all.get(labels::POOL));
    let field = pool
        .filter(|pool| *pool != DEFAULT_POOL)
        .map_or_else(|| "spec.storage".to_owned(), |pool| format!("the storage of the pool {pool}"));
    Some(format!("the claim {name} has no volume: {class}; correct {field}"))
}

/// Returns the reason why a scheduled pod is still starting. The kubelet sets up volumes and the network
/// first, then pulls each image.
fn of_start(pod: &Pod, observed: &ObservedObjects) -> Option<PodObstacle> {
    if !is_starting(pod) {
        return None;
    }
    let has_volumes = condition(pod, "PodReadyToStartContainers", "True").is_some();
    if has_volumes {
        let is_waiting = |container: &&ContainerStatus| {
            container.state.as_ref().is_some_and(|state| state.waiting.is_some())
        };
        let next = containers(pod).find(is_waiting)?;
        return Some(PodObstacle::Waiting(format!(
            "{}: waits for image {}",
            owner_of_image(next),
            next.image
        )));
    }
    let Some(warning) = observed.warnings.get(pod.metadata.name.as_deref()?) else {
        return Some(PodObstacle::Waiting("waits for its volumes".to_owned()));
    };
    let is_object_missing = warning.contains("references non-existent config key")
        || warning.ends_with(" not found")
            && [" configmap \"", " secret \""].iter().any(|kind| warning.contains(kind));
    Some(if is_object_missing {
        PodObstacle::Template(warning.clone())
    } else {
        PodObstacle::Waiting(format!("waits for its volumes: {warning}"))
    })
}
