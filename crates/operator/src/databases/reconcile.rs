//! Reconciles the PostgresRoles and PostgresDatabases (the *resources*) of one cluster. The operator
//! publishes them as a list in a Secret, and the cluster's leader applies that list in PostgreSQL.

use std::{collections::BTreeSet, time::Duration};

use api::{
    PostgresCluster, PostgresDatabase, PostgresRole,
    databases::{ClusterReference, Kind},
    health::{self, Reason},
    names::{self, labels},
};
use k8s_openapi::{api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{ResourceExt as _, runtime::controller::Action};
use kubernetes::{CallError, Calls, ErrorClass, Guarded, check_name, delete::Deletion, events::Severity};

use super::{
    admission::is_allowed,
    conditions::{Awaited, ResourceOutcome},
    context::DatabasesContext,
    databases_secret,
    drops::{self, ObjectFate},
    failures::{Failure, Failures},
    finalizer, login_secret,
    recent_reads::{Changed, Reads},
    requests::{self, ResourceRequest},
    resource::{Resource, ResourceRefusal, report_on, resources},
    status::write_status,
};
use crate::{
    build::secrets::ClusterAddress,
    runner::{TimedOut, with_timeout},
    watches::ClusterMetadata,
};

/// The requeue interval while the cluster's status, the Secret `<cluster>-app` or the ConfigMap with the
/// members' settings is missing. This controller gets no watch event when the last is created.
const SHORT_INTERVAL: Duration = Duration::from_secs(5);
/// The requeue interval if a password comes from a user's Secret, which the operator does not watch.
const USER_PASSWORD_INTERVAL: Duration = Duration::from_secs(60);
/// The requeue interval while the operator may not read a namespace. Granting access triggers no watch event.
const MISSING_RIGHTS_INTERVAL: Duration = Duration::from_secs(60);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
const FINALIZER_STEP: &str = "change the finalizer";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("an API request for roles and databases failed")]
    Call(#[from] CallError),
    #[error(transparent)]
    Timeout(#[from] TimedOut),
}

pub(super) async fn reconcile(
    cluster: &ClusterMetadata,
    context: &DatabasesContext,
) -> Result<Action, Error> {
    let key = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    // `referenced_clusters` maps each cluster to the namespaces of its resources, and the watches add to it.
    // Take this cluster's entry out of the map now. It goes back in below, unless no resource is left.
    //
    // Suppose that we removed the entry only at the end. We find no resources. Then a user creates one, and
    // the watch adds its namespace to the entry. Then we remove the entry, and the new resource is forgotten.
    let Some(from) = context.referenced_clusters.lock().remove(&key) else {
        return Ok(Action::await_change());
    };
    let result = with_timeout(reconcile_resources(context, &key.0, &key.1, &from)).await;
    if !matches!(result, Ok(None)) {
        context.referenced_clusters.lock().entry(key).or_default().extend(from);
    }
    Ok(result?.unwrap_or_else(Action::await_change))
}

/// Reconciles all resources of one cluster. Returns `None` if no resource refers to the cluster any more.
/// `from` lists the resources' namespaces, including any that `spec.databaseNamespaces` does not allow.
pub async fn reconcile_resources(
    context: &DatabasesContext,
    namespace: &str,
    name: &str,
    from: &BTreeSet<String>,
) -> Result<Option<Action>, Error> {
    let _only_round = context.round_locks.of(namespace, name).lock_owned().await;
    let mut round = Round { context, namespace, cluster: name, failures: Failures::default() };
    let Some(cluster) = context.calls.get::<Guarded<PostgresCluster>>(namespace, name).await? else {
        Box::pin(round.report_missing_cluster(from)).await?;
        // Only an error makes the controller try a missing cluster again.
        return round
            .failures
            .into_first()
            .map_or(Ok(Some(Action::await_change())), |error| Err(error.into()));
    };
    // An unreadable cluster is refused in its own status, and its correction triggers the next round.
    let Guarded(Ok(cluster)) = cluster else { return Ok(Some(Action::await_change())) };
    let action = Box::pin(round.reconcile(&cluster, from)).await?;
    Ok(round.failures.into_first().map_or(action, |_| Some(Action::requeue(Failures::INTERVAL))))
}

/// One reconciliation of the resources of the cluster `namespace`/`cluster`.
struct Round<'a> {
    context: &'a DatabasesContext,
    namespace: &'a str,
    cluster: &'a str,
    failures: Failures,
}

impl Round<'_> {
    async fn reconcile(
        &mut self,
        cluster: &PostgresCluster,
        from: &BTreeSet<String>,
    ) -> Result<Option<Action>, CallError> {
        let (calls, namespace, name) = (&self.context.calls, self.namespace, self.cluster);
        // The leader closes the roles that the list lacks. So also read every namespace that the cluster allows, and
        // every one that had resources, which the watches of a new operator may not have reported yet.
        let last = calls.get::<Secret>(namespace, &names::databases_secret(name)).await?;
        let mut known =
            databases_secret::published_list(last.as_ref()).namespaces.unwrap_or_default().of_resources;
        let from = from.iter().chain(&cluster.spec.database_namespaces).chain(known.values());
        let from: BTreeSet<String> = from.cloned().collect();
        let (reads, mut unreadable) = Box::pin(self.reuse_or_read(cluster, &from)).await?;
        let Reads { mut roles, mut databases, mut secrets } = reads;
        let found = resources(&roles, &databases);
        let is_cluster_deleted = cluster.metadata.deletion_timestamp.is_some();
        // Set finalizers before any slow or fallible step, because a user may delete the resource at any
        // time.
        for resource in
            found.iter().filter(|it| !is_cluster_deleted && !it.is_deleted() && is_allowed(cluster, it))
        {
            self.failures
                .attempt(resource, FINALIZER_STEP, finalizer::set(calls, resource, resource.drops))
                .await;
        }
        let released = Box::pin(self.release_kept_objects(cluster, &found)).await;
        roles.retain(|role| !released.contains(&role.uid().unwrap_or_default()));
        databases.retain(|database| !released.contains(&database.uid().unwrap_or_default()));
        let all = resources(&roles, &databases);
        if is_cluster_deleted {
            self.refuse_all(&all, Reason::Deleting, format!("the cluster {name} is being deleted")).await;
            return Ok(Some(Action::await_change()));
        }
        if cluster.spec.paused {
            let why =
                format!("the cluster {name} is paused, so nothing is changed in it; unset its spec.paused");
            self.report_postponed(cluster, &all, ResourceRefusal::new(Reason::Paused, why)).await;
            return Ok(Some(Action::await_change()));
        }
        let pinned = cluster.status.as_ref().and_then(|status| status.operator.pinned.as_ref());
        if pinned.is_some_and(|pinned| !pinned.oldest_agent.is_supported()) {
            let why = format!(
                "the cluster {name} is held, so nothing is changed in it; see its condition AgentOutdated"
            );
            self.report_postponed(cluster, &all, ResourceRefusal::new(Reason::AgentTooOld, why)).await;
            return Ok(Some(Action::requeue(IDLE_INTERVAL)));
        }
        unreadable.retain(|it| cluster.spec.database_namespaces.contains(it));
        known.retain(|_, place| unreadable.contains(place));
        if !unreadable.is_empty() {
            self.report_unreadable(cluster, &unreadable).await;
        }
        let existing = calls.get::<Secret>(namespace, &names::databases_secret(name)).await?;
        if let Some(secret) =
            existing.as_ref().filter(|secret| !databases_secret::belongs_to(secret, cluster))
        {
            let why = format!(
                "the Secret {} is another owner's; rename it, because the operator passes on roles and \
                 databases in it",
                secret.name_any()
            );
            self.refuse_all(&all, Reason::NameTaken, why).await;
            return Ok(Some(Action::requeue(IDLE_INTERVAL)));
        }
        let app = calls.get::<Secret>(namespace, &names::app_secret(name)).await?;
        let address = app.and_then(|app| ClusterAddress::from_app_secret(&app, &cluster.spec));
        let Some(address) = address.filter(|_| pinned.is_some()) else {
            let why = format!("the cluster {name} is not set up yet; its conditions say what it waits for");
            self.report_postponed(cluster, &all, ResourceRefusal::new(Reason::Waiting, why)).await;
            return Ok(Some(Action::requeue(SHORT_INTERVAL)));
        };

        let before = databases_secret::published_list(existing.as_ref());
        let kinds = (roles.as_slice(), databases.as_slice());
        let round = (self.context, &mut self.failures);
        let gather = requests::gather_requests(round, cluster, kinds, &mut secrets, &address, &before);
        let (mut wanted, mut requests) = Box::pin(gather).await;
        if let Some(namespaces) = &mut wanted.namespaces {
            namespaces.incomplete |= !unreadable.is_empty();
            namespaces.incomplete_in.extend(unreadable.iter().cloned());
            namespaces.of_resources.append(&mut known);
        }
        let published = databases_secret::publish_list(calls, cluster, existing.as_ref(), &wanted).await;
        let published = published.unwrap_or_else(|error| {
            let refusal = self.failures.note_for_all("pass roles and databases on to the primary", error);
            for request in requests.iter_mut().filter(|request| request.awaits_leader(cluster)) {
                request.digest = Err(refusal.clone());
            }
            false
        });
        if published && all.is_empty() && unreadable.is_empty() {
            return Ok(None);
        }
        let awaits_leader = requests.iter().any(|request| request.awaits_leader(cluster));
        self.conclude_all(cluster, requests).await;
        let has_user_password = roles.iter().any(|role| role.spec.password_secret.is_some());
        let is_complete = unreadable.is_empty();
        if awaits_leader && is_complete && self.failures.is_empty() && !found.iter().any(Resource::is_deleted)
        {
            self.context.recent.keep(cluster, Reads { roles, databases, secrets });
        }
        Ok(Some(Action::requeue(interval(published, has_user_password, is_complete))))
    }

    /// Also returns the namespaces that could not be read.
    async fn reuse_or_read(
        &mut self,
        cluster: &PostgresCluster,
        from: &BTreeSet<String>,
    ) -> Result<(Reads, Vec<String>), CallError> {
        let DatabasesContext { calls, recent, .. } = self.context;
        if let Some(reads) = Box::pin(recent.take(calls, cluster, from)).await {
            return Ok((reads, Vec::new()));
        }
        recent.start_anew(cluster, from);
        let (roles, databases, unreadable) = self.read_resources(from).await?;
        Ok((Reads { roles, databases, secrets: None }, unreadable))
    }

    /// Takes every drop that is not wanted now out of the leader's list. Only then does it end the deletion
    /// of the resources whose objects stay, so that no drop outlives its resource. Returns the UIDs of those
    /// resources.
    async fn release_kept_objects(
        &mut self,
        cluster: &PostgresCluster,
        all: &[Resource],
    ) -> BTreeSet<String> {
        let fates = all.iter().filter(|it| it.is_deleted()).map(|it| (it, drops::fate(cluster, it, all)));
        let (dropped, kept): (Vec<_>, Vec<_>) = fates.partition(|(_, fate)| *fate == ObjectFate::Dropped);
        let due: BTreeSet<&str> =
            dropped.iter().filter(|_| !cluster.spec.paused).map(|(it, _)| it.uid()).collect();
        let withdrawal = databases_secret::withdraw_drops_except(&self.context.calls, cluster, &due).await;
        let refusal = withdrawal.err().map(|error| {
            let cause = self.failures.note_for_all("withdraw drops from the primary", error);
            ResourceRefusal {
                message: format!("it may still be dropped, because {}", cause.message),
                ..cause
            }
        });
        for (resource, fate) in &kept {
            if let Some(refusal) = &refusal {
                self.report(resource, None, ResourceOutcome::Refused(refusal.clone())).await;
                continue;
            }
            self.remove_finalizers(std::slice::from_ref(*resource)).await;
            if let ObjectFate::Claimed(why) = fate {
                let note = format!(
                    "the {} {:?} stays although {}/{} is deleted, because {why}",
                    resource.kind.name(),
                    resource.name,
                    resource.namespace(),
                    resource.object_name()
                );
                self.context
                    .events
                    .publish(cluster, Severity::Normal, Reason::NotDropped, "Release", &note)
                    .await;
            }
        }
        kept.iter().map(|(resource, _)| resource.uid().to_owned()).collect()
    }

    async fn conclude_all(&mut self, cluster: &PostgresCluster, mut requests: Vec<ResourceRequest>) {
        // Refused resources come last, because there can be any number of them.
        requests.sort_by_key(|request| (!is_allowed(cluster, &request.resource), request.digest.is_err()));
        for request in requests {
            self.conclude(cluster, request).await;
        }
    }

    /// Reports the result of a request, or ends the deletion of its resource.
    async fn conclude(&mut self, cluster: &PostgresCluster, request: ResourceRequest) {
        let ResourceRequest { resource, secret, digest, hints } = request;
        let outcome = match digest {
            Ok(digest) => {
                let report = report_on(cluster, &resource);
                let dropped = report.is_some_and(|report| report.digest == digest && report.error.is_none());
                if resource.is_deleted() && dropped {
                    let role_stays = report.is_some_and(|report| report.role_stays);
                    let finish = finish_deletion(&self.context.calls, &resource, role_stays);
                    if self.failures.attempt(&resource, "end the deletion", finish).await.is_some() {
                        return;
                    }
                }
                let awaited = if cluster.is_standby_site() { Awaited::Takeover } else { Awaited::Leader };
                ResourceOutcome::Requested { digest, report, awaited, hints }
            }
            Err(refusal) => ResourceOutcome::Refused(refusal.with_kept_rights(report_on(cluster, &resource))),
        };
        self.report(&resource, secret, outcome).await;
    }

    /// Says why nothing happens to the resources that are new, changed or deleted. The others keep their
    /// status.
    async fn report_postponed(&mut self, cluster: &PostgresCluster, all: &[Resource], why: ResourceRefusal) {
        for resource in all {
            let ready = resource.status.conditions.iter().find(|it| it.type_ == health::Kind::Ready);
            let is_reported = ready.is_some_and(|it| it.observed_generation == resource.metadata.generation);
            if resource.is_deleted() || (!is_reported && is_allowed(cluster, resource)) {
                self.report(resource, resource.status.secret.clone(), ResourceOutcome::Refused(why.clone()))
                    .await;
            }
        }
    }

    /// Says that the resources of these namespaces are unknown.
    async fn report_unreadable(&self, cluster: &PostgresCluster, which: &[String]) {
        let why = format!(
            "the operator cannot read the roles and databases in {}, so it passes on none of them: install it for that \
             namespace, too, or remove it from spec.databaseNamespaces of {}",
            which.join(", "),
            self.cluster
        );
        let reason = Reason::NamespaceNotReadable;
        self.context.events.publish(cluster, Severity::Warning, reason, "ReadResources", &why).await;
    }

    async fn report_missing_cluster(&mut self, from: &BTreeSet<String>) -> Result<(), CallError> {
        let (roles, databases, _) = self.read_resources(from).await?;
        let remedy = "delete this resource and create it anew with the right spec.cluster";
        let why = match check_name(self.namespace).and(check_name(self.cluster)) {
            Err(invalid) => format!("spec.cluster: {invalid}; {remedy}"),
            Ok(()) => format!(
                "there is no PostgresCluster {} in the namespace {}; make it, or {remedy}",
                self.cluster, self.namespace
            ),
        };
        let (deleted, kept): (Vec<_>, Vec<_>) =
            resources(&roles, &databases).into_iter().partition(Resource::is_deleted);
        self.remove_finalizers(&deleted).await;
        self.refuse_all(&kept, Reason::ClusterNotFound, why).await;
        Ok(())
    }

    /// Lets Kubernetes finish deleting these resources without dropping their roles and databases.
    async fn remove_finalizers(&mut self, resources: &[Resource]) {
        for resource in resources.iter().filter(|resource| resource.is_deleted()) {
            let remove = finalizer::set(&self.context.calls, resource, false);
            self.failures.attempt(resource, FINALIZER_STEP, remove).await;
            if let Some(Failure::Refused(refusal)) = self.failures.of(resource).cloned() {
                self.report(resource, None, ResourceOutcome::Refused(refusal)).await;
            }
        }
    }

    async fn refuse_all(&mut self, resources: &[Resource], reason: Reason, why: String) {
        for resource in resources {
            self.report(resource, None, ResourceOutcome::Refused(ResourceRefusal::new(reason, &why))).await;
        }
    }

    /// Writes `outcome` into the resource's status, or instead a request for the resource that has failed.
    async fn report(&mut self, resource: &Resource, secret: Option<String>, outcome: ResourceOutcome<'_>) {
        let outcome = match self.failures.of(resource) {
            Some(Failure::Conflict) => return,
            Some(Failure::Refused(refusal)) => ResourceOutcome::Refused(refusal.clone()),
            None => outcome,
        };
        let write = write_status(&self.context.calls, self.cluster, resource, secret, &outcome);
        if self.failures.attempt(resource, "write the status", write).await == Some(true) {
            let cluster = (self.namespace.to_owned(), self.cluster.to_owned());
            self.context.recent.note_change(&cluster, Changed::Resource(resource.kind), &resource.metadata);
        }
    }

    /// Returns the roles and databases of the cluster, and the namespaces that could not be read. Resources
    /// are sorted oldest first, because the oldest wins if several request the same name. A terminating
    /// resource is included only while it has the finalizer `labels::DROP`.
    async fn read_resources(
        &mut self,
        from: &BTreeSet<String>,
    ) -> Result<(Vec<PostgresRole>, Vec<PostgresDatabase>, Vec<String>), CallError> {
        let (calls, namespace, cluster) = (&self.context.calls, self.namespace, self.cluster);
        let (mut roles, mut databases, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        let others = from.iter().map(String::as_str).filter(|other| *other != namespace);
        for place in std::iter::once(namespace).chain(others).filter(|place| check_name(place).is_ok()) {
            let both = tokio::try_join!(
                crate::unreadable::list::<PostgresRole>(calls, place),
                crate::unreadable::list::<PostgresDatabase>(calls, place)
            );
            let (some, more) = match both {
                Err(error) if place != namespace => {
                    if error.class() != ErrorClass::Denied {
                        tracing::warn!(
                            namespace = place,
                            error = error.message(),
                            "cannot list roles and databases"
                        );
                        self.failures.note(error);
                    }
                    unreadable.push(place.to_owned());
                    continue;
                }
                both => both?,
            };
            roles.extend(some);
            databases.extend(more);
        }
        let counts = |object: &ObjectMeta, of: &ClusterReference| {
            let mut finalizers = object.finalizers.iter().flatten();
            let wanted = object.deletion_timestamp.is_none() || finalizers.any(|there| there == labels::DROP);
            let its = of.namespace.as_deref().or(object.namespace.as_deref());
            wanted && of.name == cluster && its == Some(namespace)
        };
        roles.retain(|role| counts(&role.metadata, &role.spec.cluster));
        databases.retain(|database| counts(&database.metadata, &database.spec.cluster));
        roles.sort_by_key(|role| (role.creation_timestamp(), role.uid()));
        databases.sort_by_key(|database| (database.creation_timestamp(), database.uid()));
        Ok((roles, databases, unreadable))
    }
}

fn interval(is_published: bool, has_user_password: bool, is_complete: bool) -> Duration {
    match (is_published, has_user_password) {
        (false, _) => SHORT_INTERVAL,
        (true, true) => USER_PASSWORD_INTERVAL,
        (true, false) if !is_complete => MISSING_RIGHTS_INTERVAL,
        (true, false) => IDLE_INTERVAL,
    }
}

/// Call this only after the leader has dropped the resource's role or database. If the role stays, so does
/// its Secret, which may hold the working password of an earlier resource.
async fn finish_deletion(calls: &Calls, resource: &Resource, role_stays: bool) -> Result<(), CallError> {
    if resource.kind == Kind::Role && !role_stays {
        let secret =
            calls.get::<Secret>(resource.namespace(), &names::login_secret(resource.object_name())).await?;
        if let Some(secret) = secret.filter(|secret| login_secret::belongs_to(secret, resource.object_name()))
        {
            calls.delete(&secret, Deletion::SAME).await?;
        }
    }
    finalizer::set(calls, resource, false).await
}
