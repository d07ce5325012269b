//! Tests which pod states mean that the pod template is wrong, and which mean that the pod only waits (K12).

use operator::dereference::{
    objects::ObservedObjects,
    obstacle::{PodObstacle, REPORTED_AFTER},
};
use serde_json::{Value, json};

use crate::common::{nothing, parse};

fn obstacle(status: &Value, warning: Option<&str>) -> Option<PodObstacle> {
    let pod =
        json!({"metadata": {"name": "pg-2"}, "spec": {"nodeName": "n", "containers": []}, "status": status});
    let warnings = warning.map(|warning| ("pg-2".to_owned(), warning.to_owned())).into_iter().collect();
    let observed = ObservedObjects { warnings, ..nothing() };
    PodObstacle::find(&parse(pod), REPORTED_AFTER, &observed)
}

pub(crate) fn waiting_container(reason: &str, message: &str) -> Value {
    json!({"name": "postgres", "image": "r/p:1", "imageID": "", "ready": false, "restartCount": 0,
        "state": {"waiting": {"reason": reason, "message": message}}})
}

#[test]
fn postgres_is_named_although_an_init_container_first_misses_its_image() {
    let mut container = waiting_container("ErrImagePull", "not found");
    container["name"] = json!(api::names::TIME_ZONES_CONTAINER);
    let found = obstacle(&json!({"phase": "Pending", "initContainerStatuses": [container]}), None);
    assert_eq!(found, Some(PodObstacle::Template("postgres: cannot pull image r/p:1".to_owned())));
}

#[test]
fn k12_only_an_image_that_does_not_exist_is_a_mistake_in_the_template() {
    let pull = |reason: &str, message: &str| {
        let containers = [waiting_container(reason, message)];
        obstacle(&json!({"phase": "Pending", "containerStatuses": containers}), None).expect("an obstacle")
    };
    let why = "postgres: cannot pull image r/p:1".to_owned();
    for message in [
        "failed to resolve reference \"r/p:1\": r/p:1: not found",
        "Back-off pulling image \"r/p:1\": ErrImagePull: pull access denied, repository does not exist",
        "reading manifest 1 in r/p: manifest unknown",
        "unexpected status from HEAD request: 401 Unauthorized",
        "dial tcp: lookup r: no such host",
    ] {
        assert_eq!(pull("ErrImagePull", message), PodObstacle::Template(why.clone()), "{message}");
    }
    for message in [
        "dial tcp 10.0.0.1:443: i/o timeout",
        "dial tcp 10.0.0.1:443: connect: connection refused",
        "toomanyrequests: You have reached your pull rate limit",
        "unexpected status from HEAD request: 503 Service Unavailable",
        "Back-off pulling image \"r/p:1\"",
    ] {
        assert_eq!(pull("ImagePullBackOff", message), PodObstacle::Waiting(why.clone()), "{message}");
    }
}

#[test]
fn what_a_pod_waits_for_is_named() {
    let starting = |has_volumes: &str| {
        json!({"phase": "Pending", "conditions": [{"type": "PodReadyToStartContainers", "status": has_volumes}],
            "containerStatuses": [waiting_container("PodInitializing", "")]})
    };
    let waits = |why: &str| Some(PodObstacle::Waiting(why.to_owned()));
    assert_eq!(obstacle(&starting("True"), None), waits("postgres: waits for image r/p:1"));
    assert_eq!(obstacle(&starting("False"), None), waits("waits for its volumes"));
    let attached = "Multi-Attach error for volume \"pvc-1\"";
    let why = format!("waits for its volumes: {attached}");
    assert_eq!(obstacle(&starting("False"), Some(attached)), waits(&why));
    let missing = "MountVolume.SetUp failed for volume \"v\" : configmap \"typo\" not found";
    assert_eq!(obstacle(&starting("False"), Some(missing)), Some(PodObstacle::Template(missing.to_owned())));
    assert_eq!(obstacle(&json!({"phase": "Running"}), None), None);
}
