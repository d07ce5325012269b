//! Builds the objects of the session proxy, except for its certificates.
//!
//! The proxies get no NetworkPolicy. They listen only on ports that every pod may reach, so a policy would
//! close nothing, and could only open what a user's policy has closed.

use api::names;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, DeploymentSpec, DeploymentStrategy, RollingUpdateDeployment},
        core::v1::{PodSpec, Service, ServiceAccount},
        policy::v1::PodDisruptionBudget,
    },
    apimachinery::pkg::util::intstr::IntOrString,
};
use kubernetes::{endpoint_slices::SliceRoute, pods::PodFacts};

use super::{disruption_budget, metadata, rbac, routes, services};
use crate::{
    dereference::objects::ObservedObjects,
    validate::{choices::agent_image_of, cluster::ValidatedCluster},
};

mod pod;

/// How long a new proxy is ready before an old one is stopped. The leader adds it to the Service meanwhile.
const MIN_READY_SECONDS: i32 = 3;

#[derive(Clone, Debug)]
pub struct DesiredProxy {
    /// In the order of [`names::proxy_services`].
    pub services: [(Service, SliceRoute); 2],
    /// It has no rights. The members' account would not do, because cloud credentials for backups may be
    /// attached to it.
    pub service_account: ServiceAccount,
    pub disruption_budget: PodDisruptionBudget,
    pub deployment: Deployment,
}

/// Returns `None` without `spec.proxy`.
pub fn build(cluster: &ValidatedCluster, observed: &ObservedObjects) -> Option<DesiredProxy> {
    let proxy = cluster.spec.proxy.as_ref()?;
    let name = names::proxy(&cluster.name);
    let pods = metadata::proxy_selector(cluster);
    // Proxies get a new image only after all members were ready with it. So they carry their sessions through
    // that roll-out, and a roll-out that is taken back never replaces them.
    let proved = observed.last_good_pod().as_ref().and_then(agent_image_of);
    let image = proved.unwrap_or_else(|| cluster.choices.agent_image.clone());
    let running = observed.proxy.as_ref().and_then(|it| it.deployment.as_ref()?.spec.template.spec.as_ref());
    Some(DesiredProxy {
        services: routes::proxy_routes(&cluster.namespace, &cluster.name, &cluster.owner)
            .map(|route| (services::proxy(cluster, &route), route)),
        service_account: service_account(cluster),
        disruption_budget: disruption_budget::one_at_a_time(cluster, name, pods),
        deployment: deployment(cluster, proxy, image, running, may_start(observed)),
    })
}

/// Until a member has an address, the members' name does not exist. DNS would cache that answer to the first proxy,
/// usually for 30 seconds.
fn may_start(observed: &ObservedObjects) -> bool {
    let replicas = observed.proxy.as_ref().and_then(|it| it.deployment.as_ref()?.spec.replicas);
    replicas > Some(0) || observed.pods.iter().filter_map(PodFacts::of).any(|pod| !pod.addresses.is_empty())
}

/// The values of a proxy's flags `--members` and `--member-host`.
pub(super) fn members_and_host(cluster: &ValidatedCluster) -> (String, String) {
    let (name, namespace) = (&cluster.name, &cluster.namespace);
    let members = names::service_host(&names::headless_service(name), namespace);
    let host = names::member_host(name, namespace, &names::pod(name, 0));
    (format!("{members}:{}", names::ports::PROXY_EVENTS), host)
}

/// Also has the pull secrets of `spec.podTemplate`. In the proxies' template, a change would replace them.
fn service_account(cluster: &ValidatedCluster) -> ServiceAccount {
    let mut account = rbac::named_account(cluster, names::proxy(&cluster.name));
    let of_members =
        cluster.pod_template.as_ref().and_then(|it| it.spec.as_ref()?.image_pull_secrets.clone());
    if let Some(secrets) = of_members {
        account.image_pull_secrets.get_or_insert_default().extend(secrets);
    }
    account
}

fn deployment(
    cluster: &ValidatedCluster,
    proxy: &api::Proxy,
    image: String,
    running: Option<&PodSpec>,
    may_start: bool,
) -> Deployment {
    let surge = RollingUpdateDeployment {
        max_surge: Some(IntOrString::Int(1)),
        max_unavailable: Some(IntOrString::Int(0)),
    };
    Deployment {
        metadata: metadata::owned(cluster, names::proxy(&cluster.name)),
        spec: DeploymentSpec {
            replicas: Some(if cluster.spec.instances == 0 || !may_start { 0 } else { proxy.replicas }),
            selector: metadata::proxy_selector(cluster),
            template: pod::template(cluster, proxy, image, running),
            strategy: Some(DeploymentStrategy {
                type_: Some("RollingUpdate".to_owned()),
                rolling_update: Some(surge),
            }),
            min_ready_seconds: Some(MIN_READY_SECONDS),
            revision_history_limit: Some(1),
            ..DeploymentSpec::default()
        },
        status: None,
    }
}
