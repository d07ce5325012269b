//! Builds a backup repository on a volume: a pod that runs a pgBackRest server, a Service and a certificate.
//!
//! The volume's claim has neither an owner nor the members' labels, so deleting the cluster never deletes the
//! backups. Members encrypt the data before they send it, and the server never gets the encryption key.

use std::collections::BTreeMap;

use api::{
    PostgresCluster, Size,
    names::{self, labels, paths, ports},
};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::{StatefulSet, StatefulSetSpec},
        core::v1::{
            Container, PersistentVolumeClaim, PodSpec, PodTemplateSpec, ResourceRequirements, Secret,
            SecretVolumeSource, Service, ServiceSpec, Volume,
        },
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use kube::ResourceExt as _;
use pki::{Authority, AuthorityError, Leaf, needs_renewal};

use super::{
    metadata,
    pod::{self, EVICTABLE_VOLUMES, VOLUME_BIN, VOLUME_ETC, VOLUME_TLS, VOLUME_TMP, empty, mount},
    secrets::{bytes, text},
    services::service_port,
    stateful_set::claim_spec,
};
use crate::{
    dereference::ObservedCluster,
    digest::short_digest,
    validate::{choices::agent_image_of, cluster::ValidatedCluster},
};

const CLAIM_TEMPLATE: &str = "backups";
/// The server and its clients present the same certificate, which has this common name.
const COMMON_NAME: &str = "repository";
/// A renewal replaces the pod, which would end a running backup. So the renewal waits, but at most this long.
const MAX_WAIT_FOR_BACKUP: SignedDuration = SignedDuration::from_hours(7 * 24);

#[derive(Clone, Debug)]
pub struct VolumeRepository {
    pub certificate: Secret,
    pub service: Service,
    pub stateful_set: StatefulSet,
    /// Name of the claim.
    pub claim: String,
    pub size: Size,
    pub storage_class: Option<String>,
}

/// Returns `None` unless the spec asks the operator to create a repository volume for this cluster.
pub fn build(
    cluster: &ValidatedCluster,
    observed: &ObservedCluster,
) -> Result<Option<VolumeRepository>, AuthorityError> {
    let volume = cluster.spec.backup.as_ref().and_then(api::Backup::own_volume);
    let Some(api::Volume { size: Some(size), storage_class, .. }) = volume.cloned() else { return Ok(None) };
    let name = names::repository(&cluster.name);
    let there = observed.objects.named_secrets.get(&name);
    let mut certificate = Secret {
        metadata: metadata::owned(cluster, name.clone()),
        type_: Some("kubernetes.io/tls".to_owned()),
        data: there.and_then(|there| there.data.clone()),
        ..Secret::default()
    };
    // Without this precondition, the data that was read could overwrite a certificate that was stored since.
    certificate.metadata.resource_version = there.and_then(|there| there.metadata.resource_version.clone());
    renew_certificate(&observed.cluster, &mut certificate, observed.now)?;
    let selector = BTreeMap::from([(labels::REPOSITORY.to_owned(), cluster.name.clone())]);
    let annotations = [
        // The server reads its certificate only at startup. A renewal changes this digest, and the changed
        // annotation makes Kubernetes replace the pod.
        (labels::TEMPLATE_HASH.to_owned(), certificate_digest(&certificate)),
        (EVICTABLE_VOLUMES.0.to_owned(), EVICTABLE_VOLUMES.1.join(",")),
    ];
    let of_pod = ObjectMeta {
        labels: Some(selector.clone()),
        annotations: Some(annotations.into()),
        ..ObjectMeta::default()
    };
    let stateful_set = StatefulSetSpec {
        replicas: Some(1),
        service_name: Some(name.clone()),
        // With the default policy `OrderedReady`, a pod that cannot start would not be replaced after a fix.
        pod_management_policy: Some("Parallel".to_owned()),
        selector: LabelSelector { match_labels: Some(selector.clone()), ..LabelSelector::default() },
        template: PodTemplateSpec { metadata: Some(of_pod), spec: Some(server_pod(cluster, observed)) },
        volume_claim_templates: Some(vec![claim_template(size, storage_class.clone())]),
        ..StatefulSetSpec::default()
    };
    let ports = Some(vec![service_port("backup", ports::BACKUP)]);
    let service = ServiceSpec { selector: Some(selector), ports, ..ServiceSpec::default() };
    let metadata = metadata::owned(cluster, name.clone());
    Ok(Some(VolumeRepository {
        certificate,
        service: Service { metadata: metadata.clone(), spec: Some(service), status: None },
        stateful_set: StatefulSet { metadata, spec: stateful_set, status: None },
        claim: format!("{CLAIM_TEMPLATE}-{name}-0"),
        size,
        storage_class,
    }))
}

pub fn claim_template(size: Size, storage_class: Option<String>) -> PersistentVolumeClaim {
    PersistentVolumeClaim {
        metadata: ObjectMeta { name: Some(CLAIM_TEMPLATE.to_owned()), ..ObjectMeta::default() },
        spec: Some(claim_spec(size, storage_class)),
        status: None,
    }
}

pub(crate) fn certificate_digest(secret: &Secret) -> String {
    short_digest(&text(secret, "tls.crt").unwrap_or_default())
}

/// Puts a new certificate into `secret` if one is due.
///
/// Other clusters read this Secret, including the private key, to restore from the volume. The key must not
/// give them access to this cluster's agents or PostgreSQL. So the certificate comes from a separate
/// authority, which the agents and PostgreSQL do not trust.
pub(super) fn renew_certificate(
    cluster: &PostgresCluster,
    secret: &mut Secret,
    now: Timestamp,
) -> Result<(), AuthorityError> {
    let wait = if is_backup_running(cluster) { MAX_WAIT_FOR_BACKUP } else { SignedDuration::ZERO };
    let due_by = now.saturating_sub(wait).unwrap_or(now);
    let name = cluster.name_any();
    let host = names::service_host(&names::repository(&name), &cluster.namespace().unwrap_or_default());
    // A Secret that was copied from another namespace names the host there.
    if text(secret, "tls.crt")
        .is_some_and(|pem| !needs_renewal(&pem, due_by) && pki::covers_host(&pem, &host))
    {
        return Ok(());
    }
    let authority = Authority::create(&name, now)?;
    let issued = authority.issue(&Leaf::peer(COMMON_NAME, vec![host]), now)?;
    secret.data = Some(bytes([
        ("ca.crt", authority.certificate_pem().to_owned()),
        ("tls.crt", issued.certificate_pem().to_owned()),
        ("tls.key", issued.key_pem().to_owned()),
    ]));
    Ok(())
}

/// A backup to any repository counts, because a refused spec does not say reliably which one is the volume.
fn is_backup_running(cluster: &PostgresCluster) -> bool {
    let report = cluster.status.as_ref().and_then(|status| status.leader.backup.as_ref());
    report.is_some_and(|report| report.repositories.iter().any(|it| it.running.is_some()))
}

fn server_pod(cluster: &ValidatedCluster, observed: &ObservedCluster) -> PodSpec {
    let resources = ResourceRequirements {
        requests: Some(pod::quantities(&[("cpu", "50m"), ("memory", "64Mi")])),
        limits: Some(pod::quantities(&[("cpu", "1"), ("memory", "256Mi")])),
        claims: None,
    };
    // This pod has no standby and no rollback, so it gets a change only after all members were ready with it.
    let proved = observed.objects.last_good_pod();
    let member = proved.or_else(|| pod::template(cluster, &cluster.default_pool()).spec).unwrap_or_default();
    let of_members = pod::install_container(cluster, &cluster.default_pool());
    let image = agent_image_of(&member).or_else(|| of_members.image.clone());
    let install = Container { image, resources: Some(resources), ..of_members };
    let server = Container {
        name: "pgbackrest".to_owned(),
        command: Some(vec![
            format!("{}/pgbackrest", paths::PGBACKREST),
            "server".to_owned(),
            "--tls-server-address=$(POD_IP)".to_owned(),
            format!("--tls-server-port={}", ports::BACKUP),
            format!("--tls-server-auth={COMMON_NAME}=*"),
            format!("--tls-server-ca-file={}/ca.crt", paths::TLS),
            format!("--tls-server-cert-file={}/tls.crt", paths::TLS),
            format!("--tls-server-key-file={}/tls.key", paths::TLS),
            "--log-level-file=off".to_owned(),
        ]),
        env: Some(vec![pod::field("POD_IP", "status.podIP")]),
        volume_mounts: Some(vec![
            mount(CLAIM_TEMPLATE, paths::REPOSITORY),
            // Where the kubelet's directory is `noexec`, programs run only from a read-only mount, because runc
            // drops that flag there.
            pod::read_only(VOLUME_BIN, paths::BIN),
            mount(VOLUME_TLS, paths::TLS),
            mount(VOLUME_TMP, "/tmp"),
        ]),
        ..install.clone()
    };
    let secret_name = Some(names::repository(&cluster.name));
    let secret =
        Some(SecretVolumeSource { secret_name, default_mode: Some(0o440), ..SecretVolumeSource::default() });
    let certificate = Volume { name: VOLUME_TLS.to_owned(), secret, ..Volume::default() };
    PodSpec {
        // The service account only provides the pull secrets. Its token is not mounted.
        service_account_name: member.service_account_name,
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        security_context: member.security_context,
        image_pull_secrets: member.image_pull_secrets,
        node_selector: member.node_selector,
        tolerations: member.tolerations,
        init_containers: Some(vec![install]),
        containers: vec![server],
        volumes: Some(vec![
            empty(VOLUME_BIN, None),
            empty(VOLUME_ETC, None),
            empty(VOLUME_TMP, None),
            certificate,
        ]),
        ..PodSpec::default()
    }
}
