//! The objects of a cluster that do not depend on its pod template.

use k8s_openapi::api::{
    core::v1::{PersistentVolumeClaim, Secret, Service, ServiceAccount},
    networking::v1::NetworkPolicy,
    policy::v1::PodDisruptionBudget,
    rbac::v1::{Role, RoleBinding},
};
use kubernetes::endpoint_slices::SliceRoute;

use super::{
    backup,
    certificates::foreign_certificate,
    certificates::{self, CertificateError, Certificates},
    disruption_budget,
    network_policy::{self, OperatorPods},
    plan::ClusterPlan,
    proxy::{self, DesiredProxy},
    rbac,
    repository::{self, VolumeRepository},
    resize::{self, SizeSource},
    routes, secrets, services, volume_note,
};
use crate::{
    dereference::{ObservedCluster, chosen_passwords::ClusterLogin, volume_note::VolumeNote},
    validate::cluster::ValidatedCluster,
};

#[derive(Clone, Debug)]
pub struct DesiredObjects {
    pub service_account: ServiceAccount,
    pub role: Role,
    pub role_binding: RoleBinding,
    /// `None` while the user's Secret with the password is awaited.
    pub superuser: Option<Secret>,
    /// `None` while the user's Secret with the password is awaited.
    pub app: Option<Secret>,
    pub certificates: Certificates,
    /// Whether `certificates` change, or are about to change, which authorities clients must trust.
    pub changes_authorities: bool,
    /// Why no certificate can be issued. `certificates` then has the existing Secrets, which must not be written.
    pub certificate_fault: Option<String>,
    pub headless: Service,
    pub write: Service,
    pub read: Service,
    /// The EndpointSlices of `write` and `read`.
    pub routes: [SliceRoute; 2],
    /// The Services of the reporting pools.
    pub reporting: Vec<Service>,
    pub disruption_budget: PodDisruptionBudget,
    /// `None` if `spec.networkPolicy.enabled` is false.
    pub network_policy: Option<NetworkPolicy>,
    pub proxy: Option<DesiredProxy>,
    pub repository: Option<VolumeRepository>,
    /// The existing claims that should ask for another size, each with that size and its cause.
    pub resized_claims: Vec<(PersistentVolumeClaim, api::Size, SizeSource)>,
    pub volume_note: VolumeNote,
    pub create_record: bool,
}

pub fn build_objects(
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    plan: &ClusterPlan,
    operator_pods: &OperatorPods,
) -> Result<DesiredObjects, CertificateError> {
    let ObservedCluster { objects: existing, facts, now, .. } = observed;
    let (certificates, certificate_fault) =
        match certificates::build(cluster, &existing.certificates, &facts.certificates, *now) {
            Ok(mut certificates) => {
                foreign_certificate::substitute(&mut certificates, cluster, existing, *now);
                (certificates, None)
            }
            Err(error) => {
                let fault = telemetry::report(&error);
                (certificates::keep(&existing.certificates).ok_or(error)?, Some(fault))
            }
        };
    let mut role = rbac::role(cluster, &plan.role_pods(facts));
    if facts.leadership.is_uninitialised() || existing.is_new_cluster() {
        rbac::allow_init_sql(&mut role, cluster);
        rbac::allow_import(&mut role, cluster);
    }
    backup::allow_secrets(&mut role, cluster);
    let has_policy = cluster.spec.network_policy.enabled;
    Ok(DesiredObjects {
        service_account: rbac::service_account(cluster),
        role,
        role_binding: rbac::role_binding(cluster),
        superuser: secrets::wanted_password(observed, ClusterLogin::Superuser)
            .map(|password| secrets::superuser(cluster, existing.superuser.as_ref(), password)),
        app: secrets::wanted_password(observed, ClusterLogin::App).map(|password| {
            secrets::app(
                cluster,
                existing.app.as_ref(),
                &password,
                &certificates.bundle,
                existing.proxy.as_ref(),
            )
        }),
        changes_authorities: certificates::keep(&existing.certificates).is_some_and(|present| {
            present.bundle != certificates.bundle || present.rotation != certificates.rotation
        }),
        certificates,
        certificate_fault,
        headless: services::headless(cluster),
        write: services::write(cluster),
        read: services::read(cluster),
        routes: routes::routes(cluster),
        reporting: services::reporting(cluster),
        disruption_budget: disruption_budget::build(cluster),
        network_policy: has_policy.then(|| network_policy::build(cluster, operator_pods)),
        proxy: proxy::build(cluster, existing),
        repository: repository::build(cluster, observed).map_err(CertificateError::Authority)?,
        resized_claims: existing
            .claims
            .iter()
            .filter_map(|claim| resize::of_member(cluster, claim))
            .collect(),
        volume_note: volume_note::build(cluster, observed),
        create_record: existing.is_new_cluster(),
    })
}
