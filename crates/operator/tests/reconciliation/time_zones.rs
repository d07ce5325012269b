//! Tests the init container that adds the old names of time zones.

use api::names;
use k8s_openapi::api::core::v1::Container;
use operator::validate::cluster::ValidatedCluster;

use crate::common::{accepted, default_template};

/// Returns the init container, and checks that PostgreSQL mounts its result if and only if it exists.
fn init_container(cluster: &ValidatedCluster) -> Option<Container> {
    let pod = default_template(cluster).spec.unwrap();
    let found = pod.init_containers.unwrap().into_iter().find(|it| it.name == names::TIME_ZONES_CONTAINER);
    let mut mounts = pod.containers[0].volume_mounts.iter().flatten();
    assert_eq!(mounts.any(|it| it.sub_path.as_deref() == Some("zoneinfo")), found.is_some());
    found
}

#[test]
fn it_has_the_image_of_postgres_and_the_resources_of_the_first_init_container() {
    let spec = "  podTemplate: {spec: {containers: [{name: postgres, image: 'own:17'}], \
        initContainers: [{name: install-agent, resources: {limits: {cpu: 700m}}}]}}";
    let container = init_container(&accepted(spec)).unwrap();
    assert_eq!(container.image.as_deref(), Some("own:17"));
    assert_eq!(container.resources.unwrap().limits.unwrap()["cpu"].0, "700m");
}

#[test]
fn an_agent_that_lacks_the_command_is_not_asked() {
    let chosen = "  podTemplate: {spec: {initContainers: [{name: install-agent, image: 'matriarch:0.1.0'}]}}";
    assert_eq!(init_container(&accepted(chosen)), None);
}

#[test]
fn the_pod_template_can_add_to_it() {
    let spec =
        "  podTemplate: {spec: {initContainers: [{name: matriarch-time-zones, env: [{name: A, value: b}]}]}}";
    let container = init_container(&accepted(spec)).unwrap();
    assert!(container.env.is_some() && container.image.is_some(), "{container:?}");
}

#[test]
fn zones_that_the_user_mounts_stay() {
    for path in ["/usr/share/zoneinfo/", "/usr/share/zoneinfo/US", "/usr/share", "/etc/localtime"] {
        let spec = format!(
            "  podTemplate: {{spec: {{volumes: [{{name: own, emptyDir: {{}}}}], \
            containers: [{{name: postgres, volumeMounts: [{{name: own, mountPath: {path}}}]}}]}}}}"
        );
        assert_eq!(init_container(&accepted(&spec)), None, "{path}");
    }
}
