//! Builds a `SliceRoute` for each of the Services `<cluster>-pgwrite` and `<cluster>-pgread`. It holds the
//! EndpointSlice fields that the operator and the agents must agree on (K2).

use api::{
    PostgresCluster,
    names::{self, labels, ports},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt as _;
use kubernetes::endpoint_slices::SliceRoute;

use crate::{ownership::owner_reference, validate::cluster::ValidatedCluster};

/// The routes of `pgwrite` and `pgread`, in this order.
pub fn routes(cluster: &ValidatedCluster) -> [SliceRoute; 2] {
    let services = [cluster.write_service(), cluster.read_service()];
    services.map(|service| route(&cluster.namespace, &cluster.name, service, cluster.owner.clone()))
}

/// Like [`routes`], but works even if the spec is invalid. Returns `None` if `cluster` has no UID.
pub fn routes_of_resource(cluster: &PostgresCluster) -> Option<[SliceRoute; 2]> {
    let (namespace, name) = (cluster.namespace()?, cluster.name_any());
    let owner = owner_reference(cluster)?;
    let services = [cluster.spec.services.write_name(&name), cluster.spec.services.read_name(&name)];
    Some(services.map(|service| route(&namespace, &name, service, owner.clone())))
}

/// The routes of the session proxy's Services, in the order of [`names::proxy_services`].
pub fn proxy_routes(namespace: &str, cluster: &str, owner: &OwnerReference) -> [SliceRoute; 2] {
    let [write, read] =
        names::proxy_services(cluster).map(|name| route(namespace, cluster, name, owner.clone()));
    [write, SliceRoute { port: ports::PROXY_READ, ..read }]
}

fn route(namespace: &str, cluster: &str, service: String, owner: OwnerReference) -> SliceRoute {
    SliceRoute {
        namespace: namespace.to_owned(),
        service,
        port_name: ports::POSTGRES_NAME.to_owned(),
        port: ports::POSTGRES,
        owner,
        labels: labels::of_cluster(cluster),
    }
}
