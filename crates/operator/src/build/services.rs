//! Builds the Services of a cluster.
//!
//! The write and read Services have no selector, because the leader's agent writes their EndpointSlices (K1).
//! A Service and its EndpointSlices must use the same port name, because kube-proxy matches by name (K2).

use api::{
    ServiceOptions,
    names::{self, labels, ports},
};
use k8s_openapi::{
    api::core::v1::{Service, ServicePort, ServiceSpec},
    apimachinery::pkg::util::intstr::IntOrString,
};
use kubernetes::endpoint_slices::SliceRoute;

use super::metadata;
use crate::{dereference::pool_facts::PoolFacts, validate::cluster::ValidatedCluster};

/// The Service that gives members stable host names. The names resolve even before a member is ready.
pub fn headless(cluster: &ValidatedCluster) -> Service {
    let port = |name: &str, number: u16| ServicePort {
        target_port: Some(IntOrString::String(name.to_owned())),
        ..service_port(name, number)
    };
    Service {
        metadata: metadata::owned(cluster, names::headless_service(&cluster.name)),
        spec: Some(ServiceSpec {
            cluster_ip: Some("None".to_owned()),
            publish_not_ready_addresses: Some(true),
            // A Service cannot list pools. With several, these labels select every pod of the cluster.
            selector: metadata::member_selector(cluster).match_labels,
            ports: Some(vec![
                port(ports::POSTGRES_NAME, ports::POSTGRES),
                port(ports::HTTP_NAME, ports::HTTP),
                port(ports::PEER_NAME, ports::PEER),
            ]),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

pub fn write(cluster: &ValidatedCluster) -> Service {
    let service = &cluster.spec.services.write;
    routed(cluster, cluster.write_service(), &service.options)
}

pub fn read(cluster: &ValidatedCluster) -> Service {
    let service = &cluster.spec.services.read;
    routed(cluster, cluster.read_service(), &service.options)
}

/// The Service of the session proxy that `route` belongs to.
pub fn proxy(cluster: &ValidatedCluster, route: &SliceRoute) -> Service {
    let services = &cluster.spec.services;
    let options = if route.port == ports::PROXY_READ { &services.proxy_read } else { &services.proxy };
    let mut service = routed(cluster, route.service.clone(), &options.clone().unwrap_or_default());
    for port in service.spec.iter_mut().flat_map(|spec| spec.ports.iter_mut().flatten()) {
        port.target_port = Some(IntOrString::Int(route.port.into()));
    }
    service
}

/// The Services of the reporting pools. Kubernetes routes each to the ready members of its pool.
pub fn reporting(cluster: &ValidatedCluster) -> Vec<Service> {
    let build = |pool: &PoolFacts| {
        let mut service = routed(cluster, pool.stateful_set.clone(), &ServiceOptions::default());
        service.spec.get_or_insert_default().selector =
            Some(labels::pool_selector(&cluster.name, pool.id.name()));
        service
    };
    cluster.observed_pools.iter().filter(|pool| pool.has_service()).map(build).collect()
}

fn routed(cluster: &ValidatedCluster, name: String, options: &ServiceOptions) -> Service {
    let ServiceOptions {
        type_,
        annotations,
        labels,
        load_balancer_class,
        load_balancer_source_ranges: ranges,
        external_traffic_policy,
        node_port,
    } = options.clone();
    let mut metadata = metadata::owned(cluster, name);
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
    metadata.labels.get_or_insert_default().extend(labels);
    Service {
        metadata,
        spec: Some(ServiceSpec {
            type_: Some(type_.to_string()),
            ip_family_policy: cluster.spec.services.ip_family_policy.map(|policy| policy.to_string()),
            load_balancer_class,
            load_balancer_source_ranges: (!ranges.is_empty()).then_some(ranges),
            external_traffic_policy: external_traffic_policy.map(|policy| policy.to_string()),
            ports: Some(vec![ServicePort {
                node_port,
                target_port: Some(IntOrString::Int(i32::from(ports::POSTGRES))),
                ..service_port(ports::POSTGRES_NAME, ports::POSTGRES)
            }]),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

pub(super) fn service_port(name: &str, number: u16) -> ServicePort {
    ServicePort {
        name: Some(name.to_owned()),
        port: i32::from(number),
        protocol: Some("TCP".to_owned()),
        ..ServicePort::default()
    }
}
