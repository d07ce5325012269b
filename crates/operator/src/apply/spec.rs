//! Runs the duties that write an accepted spec, in a safe order.
//!
//! The StatefulSet is written after the RBAC objects, Secrets and Services, because its pods need them.
//!
//! It is also written after the record. Suppose that it came first, and the operator crashed between the two
//! writes. The next reconciliation would find a StatefulSet, perhaps with volumes, but no record. Such a
//! cluster may have data, so the operator would take the record for lost and not create a new one (K15).

use std::collections::BTreeSet;

use api::{health::Reason, major_upgrade::UpgradeSettings, names};
use futures::TryFutureExt as _;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use kubernetes::{
    Calls,
    record::{Created, RecordRead, RecordStore},
};

use super::{
    Applier, ApplyError, ApplyOutcome,
    backup::{backup_key, repository, wal_switch},
    duties::Duty,
    major_upgrade,
    members::{dry_run, storage, write_members},
    metadata::{common_metadata, retained_objects},
    network::{network_policy, proxy, services},
    service_account,
};
use crate::{
    admission::advise,
    build::{
        DesiredCluster, DesiredMembers,
        certificates::{Certificates, stored::StoredCertificates},
        config_map, metadata,
        objects::DesiredObjects,
    },
    dereference::{ObservedCluster, chosen_passwords::ClusterLogin},
    ownership::has_cluster_label,
    validate::cluster::ValidatedCluster,
};

mod passwords;

pub(super) async fn write_spec(
    applier: &Applier,
    observed: &ObservedCluster,
    desired: &DesiredCluster,
    objects: &DesiredObjects,
    outcome: &mut ApplyOutcome,
) {
    let members = Box::pin(check_members(applier.calls(), observed, desired, outcome)).await;
    let writer = SpecWriter { applier, observed, cluster: &desired.cluster, objects, members: &members };
    writer.write_metadata_and_access(outcome).await;
    writer.write_secrets(outcome).await;
    let families = writer.write_services(outcome).await;
    writer.write_settings(families, outcome).await;
    writer.write_workloads(outcome).await;

    let action = "ask the cluster that is being restored for its WAL position";
    let request = wal_switch::request(applier.calls(), observed).map_err(ApplyError::failed_to(action));
    outcome.duties.run(Duty::WalSwitch, request).await;
    if [Duty::Certificates, Duty::Proxy, Duty::Repository].into_iter().all(|it| outcome.duties.is_done(it)) {
        outcome.certificates = Some(Box::new(StoredCertificates::of_written(objects)));
    }
}

/// Returns the desired members without the changes that the API server refuses in a dry run.
async fn check_members(
    calls: &Calls,
    observed: &ObservedCluster,
    desired: &DesiredCluster,
    outcome: &mut ApplyOutcome,
) -> Box<DesiredMembers> {
    let refusal = dry_run::find_refusal(calls, &observed.objects, &desired.members).await;
    let refusal = refusal.map_err(|source| ApplyError::DryRun { source });
    let refusal = outcome.duties.record(Duty::TemplateCheck, refusal).flatten();
    if let Some(dry_run::Refusal { why, .. }) = &refusal {
        let message = format!(
            "Kubernetes refuses the pods that the spec asks for, the running ones stay as they are: {why}; {}",
            advise(why)
        );
        outcome.refusal = Some((Reason::PodTemplateRefused, message));
    }
    outcome.members_after_refusal =
        Box::pin(dry_run::revise_members(calls, observed, desired, refusal.as_ref())).await;
    let mut members = Box::new(outcome.members_after_refusal.as_ref().unwrap_or(&desired.members).clone());
    outcome.upgrade_refusal = Box::pin(major_upgrade::find_refusal(calls, observed, &members)).await;
    if outcome.upgrade_refusal.is_some() {
        members.settings.upgrade = members.settings.upgrade.take().map(UpgradeSettings::without_consent);
    }
    members
}

/// No method returns an error, so none can keep a later one from running.
#[derive(Clone, Copy)]
struct SpecWriter<'a> {
    applier: &'a Applier,
    observed: &'a ObservedCluster,
    cluster: &'a ValidatedCluster,
    objects: &'a DesiredObjects,
    members: &'a DesiredMembers,
}

impl SpecWriter<'_> {
    async fn write_metadata_and_access(self, ApplyOutcome { duties, .. }: &mut ApplyOutcome) {
        let Self { applier, observed, cluster, objects, .. } = self;
        let calls = applier.calls();
        // This comes first, because a policy may refuse every other write to an object that lacks a label.
        duties
            .run(Duty::CommonMetadata, common_metadata::update_observed(calls, cluster, &observed.objects))
            .await;
        duties
            .run(
                Duty::VolumeNotes,
                retained_objects::annotate(calls, &observed.objects, &objects.volume_note),
            )
            .await;
        let access = async {
            service_account::apply(applier, cluster, &objects.service_account).await?;
            applier.apply(cluster, &objects.role).await?;
            applier.apply(cluster, &objects.role_binding).await.map(drop)
        };
        duties.run(Duty::Access, access).await;
    }

    /// Whether the passwords and the members' certificates all were as desired when they were observed. They
    /// depend on each other, so if one of them needs a write, each is read again at its turn.
    fn are_secrets_applied(self) -> bool {
        let Self { applier, observed, cluster, objects, .. } = self;
        let (wanted, seen) = (&objects.certificates, &observed.objects.certificates);
        let secrets = [
            (objects.superuser.as_ref(), &observed.objects.superuser),
            (objects.app.as_ref(), &observed.objects.app),
            (Some(&wanted.authority), &seen.authority),
            (Some(&wanted.server), &seen.server),
            (Some(&wanted.peer), &seen.peer),
            (Some(&wanted.client), &seen.client),
        ];
        secrets
            .into_iter()
            .all(|(wanted, seen)| wanted.is_some_and(|it| applier.is_applied(cluster, it, seen.as_ref())))
    }

    async fn write_secrets(self, outcome: &mut ApplyOutcome) {
        let Self { applier, observed, cluster, objects, .. } = self;
        let ApplyOutcome { duties, changes, rotation, is_backup_key_lost, .. } = outcome;
        let existing = &observed.objects;
        let is_applied = self.are_secrets_applied();
        for (duty, login, wanted) in [
            (Duty::SuperuserSecret, ClusterLogin::Superuser, objects.superuser.as_ref()),
            (Duty::AppSecret, ClusterLogin::App, objects.app.as_ref()),
        ] {
            let wanted = wanted.filter(|_| !is_applied);
            duties
                .run(duty, passwords::write_login_secret(applier, observed, cluster, login, wanted, changes))
                .await;
        }
        let has_members = existing.stateful_set.is_some() || !existing.pods.is_empty();
        if has_members || [Duty::SuperuserSecret, Duty::AppSecret].into_iter().all(|it| duties.is_done(it)) {
            duties.record(Duty::FirstPasswords, Ok(()));
        }
        if !objects.changes_authorities || (objects.app.is_some() && duties.is_done(Duty::AppSecret)) {
            duties.record(Duty::ClientTrust, Ok(()));
        }

        let Certificates { authority, server, peer, client, .. } = &objects.certificates;
        let certificates = async {
            if let Some(report) = objects.certificate_fault.clone() {
                return Err(ApplyError::Certificates { report });
            }
            if is_applied {
                return Ok(());
            }
            applier.apply(cluster, authority).await?;
            if existing.certificates.authority.is_none() && observed.has_data() {
                changes.replaced_secrets.push(authority.name_any());
            }
            for secret in [server, peer, client] {
                applier.apply(cluster, secret).await?;
            }
            Ok(())
        };
        let is_written = duties.run(Duty::Certificates, certificates).await.is_some();
        rotation.clone_from(&objects.certificates.rotation);
        rotation.completed.take_if(|_| !is_written);
        if is_written || has_member_certificates(observed) {
            duties.record(Duty::CertificatesExist, Ok(()));
        }

        let key = backup_key::check_or_create(applier, observed, Some(cluster), is_backup_key_lost);
        duties.run(Duty::BackupKey, key).await;
    }

    /// Returns the IP families of the write and read Services.
    async fn write_services(self, ApplyOutcome { duties, changes, .. }: &mut ApplyOutcome) -> Vec<String> {
        let Self { applier, observed, cluster, objects, .. } = self;
        let DesiredObjects { headless, write, read, routes, reporting, .. } = objects;
        let kept = Box::pin(services::apply_or_keep_service(applier, cluster, headless, changes));
        duties.run(Duty::Services, kept).await;
        let routed =
            services::apply_routes(applier, cluster, &observed.objects, [write, read], routes, changes);
        let families = duties.run(Duty::Services, routed).await;
        for service in reporting {
            duties.run(Duty::ReportingServices, applier.apply(cluster, service)).await;
        }
        let proxy = objects.proxy.as_ref().zip(objects.certificates.proxy.as_ref());
        duties
            .run(Duty::Proxy, proxy::apply_or_remove(applier, cluster, &observed.objects, proxy, changes))
            .await;
        duties.record(Duty::ServiceChanges, changes.refused_service.take().map_or(Ok(()), Err));

        let keeps_proxy = cluster.has_proxy || !duties.is_done(Duty::Proxy);
        let wanted: BTreeSet<String> = routes
            .iter()
            .map(|route| route.service.clone())
            .chain([names::headless_service(&cluster.name)])
            .chain(reporting.iter().map(Service::name_any))
            .chain(objects.repository.iter().map(|_| names::repository(&cluster.name)))
            .chain(names::proxy_services(&cluster.name).into_iter().filter(|_| keeps_proxy))
            .collect();
        let removal = services::delete_unwanted_services(applier.calls(), cluster, &wanted)
            .map_err(ApplyError::failed_to("delete a Service that was renamed"));
        duties.run(Duty::ServiceRemoval, removal).await;
        families.unwrap_or_default()
    }

    async fn write_settings(
        self,
        families: Vec<String>,
        ApplyOutcome { duties, changes, .. }: &mut ApplyOutcome,
    ) {
        let Self { applier, cluster, objects, members, .. } = self;
        let record =
            async { Ok(objects.create_record && create_new_record(applier.calls(), cluster).await?) };
        changes.record_created = duties.run(Duty::Record, record).await == Some(true);
        let settings = async {
            let mut settings = members.settings.clone();
            settings.services.families = families;
            let settings = config_map::settings(cluster, &settings).map_err(ApplyError::Settings)?;
            applier.apply(cluster, &settings).await
        };
        duties.run(Duty::Settings, settings).await;
        duties.run(Duty::Templates, applier.apply(cluster, &members.templates)).await;
    }

    async fn write_workloads(
        self,
        ApplyOutcome { duties, changes, is_network_policy_denied, .. }: &mut ApplyOutcome,
    ) {
        let Self { applier, observed, cluster, objects, members } = self;
        duties.run(Duty::DisruptionBudget, applier.apply(cluster, &objects.disruption_budget)).await;
        let pods = &observed.objects.pods;
        let policy = objects.network_policy.as_ref();
        let policy = network_policy::apply_or_delete(applier, cluster, pods, &members.stateful_set, policy);
        *is_network_policy_denied =
            duties.run(Duty::NetworkPolicy, policy).await == Some(network_policy::Access::Denied);
        match &objects.repository {
            Some(wanted) => {
                duties.run(Duty::Repository, repository::apply(applier, cluster, wanted, changes)).await
            }
            None => duties.record(Duty::Repository, Ok(())),
        };
        for (claim, size, source) in &objects.resized_claims {
            let resize = storage::resize_claim(applier.calls(), claim, *size, *source);
            if duties.run(Duty::VolumeSizes, resize).await.is_some() {
                changes.resized_claims.push((claim.name_any(), *size));
            }
        }
        let mut pool_error = None;
        duties
            .run(
                Duty::Members,
                write_members(applier, cluster, &observed.objects, members, changes, &mut pool_error),
            )
            .await;
        duties.record(Duty::Pools, pool_error.map_or(Ok(()), Err));
    }
}

fn has_member_certificates(ObservedCluster { objects, facts, .. }: &ObservedCluster) -> bool {
    let mut leaves = objects.certificates.leaves().into_iter();
    leaves.all(|(_, secret)| secret.is_some_and(|secret| has_cluster_label(secret, &facts.cluster)))
}

/// Creates the record of a new cluster. Returns false if an earlier attempt has already created it.
async fn create_new_record(calls: &Calls, cluster: &ValidatedCluster) -> Result<bool, ApplyError> {
    let store = RecordStore::new(calls.clone(), &cluster.namespace, names::lease(&cluster.name));
    let metadata = metadata::of_record(&cluster.name, &cluster.spec.common_metadata);
    match store.create_uninitialised(&cluster.uid, metadata).await {
        Ok(Created::Made(_)) => Ok(true),
        Ok(Created::Existed(RecordRead::Known(snapshot)))
            if snapshot.record().cluster_uid == cluster.identity =>
        {
            Ok(false)
        }
        Ok(Created::Existed(_)) => Err(ApplyError::RecordAppeared),
        Err(source) => Err(ApplyError::Request { action: "create the record (Lease)", source }),
    }
}
