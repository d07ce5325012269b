//! The parts of the EndpointSlices of `pgwrite` and `pgread` that are the same for every writer (K2).

use api::{
    PostgresCluster,
    names::{labels, ports},
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt as _;
use kubernetes::endpoint_slices::Route;

use crate::validate::cluster::{ValidatedCluster, owner_reference};

/// The routes of `pgwrite` and `pgread`, in this order.
pub fn routes(cluster: &ValidatedCluster) -> [Route; 2] {
    let services = [cluster.write_service(), cluster.read_service()];
    services.map(|service| route(&cluster.namespace, &cluster.name, service, cluster.owner.clone()))
}

/// The same routes for any cluster, also for one whose spec is refused. `None` for an object without UID.
pub fn routes_of_resource(cluster: &PostgresCluster) -> Option<[Route; 2]> {
    let (namespace, name) = (cluster.namespace()?, cluster.name_any());
    let owner = owner_reference(cluster)?;
    let services = [cluster.spec.services.write_name(&name), cluster.spec.services.read_name(&name)];
    Some(services.map(|service| route(&namespace, &name, service, owner.clone())))
}

fn route(namespace: &str, cluster: &str, service: String, owner: OwnerReference) -> Route {
    Route {
        namespace: namespace.to_owned(),
        service,
        port_name: ports::POSTGRES_NAME.to_owned(),
        port: ports::POSTGRES,
        owner,
        labels: labels::of_cluster(cluster),
    }
}
