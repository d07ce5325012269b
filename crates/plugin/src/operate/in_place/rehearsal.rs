//! Proves the target in a temporary cluster, before the real one is touched.
//!
//! That cluster has the name of a drill's, because a cloud identity that may read the backups trusts that name.

use anyhow::{Context as _, Result, bail, ensure};
use api::health::{Kind, Reason};
use api::names::{self, labels};
use api::{PostgresCluster, RestoreEnd, trial_restore};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::PostParams;
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

use super::journal::{Journal, Stage, deletion_of};
use super::original::{self, Original};
use super::{is_deleted, is_made_for, pods, source, volumes};
use crate::operate::follow::Progress;
use crate::operate::restore;
use crate::rights::{CallError, Right};

const OR_KEEP_INDEXES: &str = "pass --accept-collation-change and rebuild the indexes afterwards (a restore in place \
    ignores spec.update.acceptCollationChangeOf)";

async fn find(journal: &Journal) -> Result<Option<PostgresCluster>, CallError> {
    let name = names::restore_drill(&journal.place.name);
    Right("get postgresclusters").call(journal.place.api::<PostgresCluster>().get_opt(&name)).await
}

pub(super) async fn advance(journal: &mut Journal) -> Result<Progress> {
    let cluster = journal.old_cluster().await?.object;
    let Some(temporary) = find(journal).await? else { return Box::pin(create(journal, &cluster)).await };
    let name = temporary.name_any();
    if is_deleted(&temporary) {
        return Ok(Progress::Running(format!("waiting until the former {name} is gone")));
    }
    if !is_made_for(&temporary, journal) {
        let owner = temporary.owner_references().iter().find(|owner| owner.uid == journal.state.old_uid);
        ensure!(
            owner.is_some_and(|it| it.controller == Some(true)),
            "the rehearsal needs the name {name}, which another PostgresCluster has; delete that, or pass --no-rehearsal"
        );
        return Ok(Progress::Running(
            "waiting for the end of a restore drill; --no-rehearsal does not".to_owned(),
        ));
    }
    let keeps_indexes = journal.state.accepts_collation_change;
    // An interrupted command with other flags has begun this rehearsal, so it proves another restore.
    if temporary.spec.update.accept_collation_change_of.is_some() != keeps_indexes {
        return Ok(remove(journal).await?.unwrap_or(Progress::Unseen));
    }
    match restore::progress(&temporary, str::to_owned) {
        Progress::Failed(why) if keeps_indexes => bail!("the rehearsal has failed: {why}"),
        Progress::Failed(why) => {
            bail!("the rehearsal has failed: {why}; if the cause is a changed collation, {OR_KEEP_INDEXES}")
        }
        Progress::Done(_) | Progress::Doubtful(_) => {
            let restored = temporary.condition(Kind::Restored).context("the rehearsal has no result")?;
            // The operator gives this reason only if it has no other doubt, but also at the end of the archive.
            let outcome = temporary.status.as_ref().and_then(|it| it.restored.as_ref());
            let end = outcome.and_then(|it| it.end);
            let only_collations_differ =
                restored.reason == Reason::CollationsDiffer && matches!(end, Some(RestoreEnd::Target));
            ensure!(
                keeps_indexes || !only_collations_differ,
                "the rehearsal has left a changed collation: {}; to go on, {OR_KEEP_INDEXES}",
                restored.message
            );
            ensure!(
                restored.reason == Reason::TargetReached || only_collations_differ,
                "the rehearsal has not proved the target: {}",
                restored.message
            );
            journal.state.restore.rehearsal = outcome.and_then(|it| it.proof.clone());
            journal.state.is_rehearsed = true;
            journal.state.rehearsed_at = Some(Timestamp::now());
            journal.step(Stage::Confirm, format!("the rehearsal has passed: {}", restored.message)).await
        }
        progress => Ok(progress),
    }
}

async fn create(journal: &Journal, cluster: &PostgresCluster) -> Result<Progress> {
    let place = &journal.place;
    let name = names::restore_drill(&place.name);
    // A refusal that is certain must not cost the user a rehearsal.
    if let Some(progress) = volumes::renew_pod_check(journal, cluster).await? {
        return Ok(progress);
    }
    volumes::ensure_deletable(journal, cluster).await?;
    let member_pods = place.handle(cluster.clone()).pods().await?;
    pods::ensure_stoppable(&member_pods)?;
    // The temporary cluster would adopt what a former one has left, and then delete it.
    let claims = original::list_claims(place, &name).await?;
    let lease = Right("get leases").call(place.api::<Lease>().get_opt(&names::lease(&name))).await?;
    ensure!(
        lease.is_none() && claims.iter().all(|claim| claim.metadata.deletion_timestamp.is_some()),
        "volumes or the Lease of a former PostgresCluster {name} are left; delete them, which destroys its data, or pass --no-rehearsal"
    );
    if !claims.is_empty() {
        return Ok(Progress::Running(format!("waiting until the volume of the former {name} is gone")));
    }
    let original = Original::read(journal, cluster).await?;
    let temporary = trial_restore::temporary_cluster(cluster, journal.state.restore.clone());
    let mut temporary = temporary.context("the spec no longer has the repository")?;
    temporary.spec.version = Some(original.version);
    temporary.spec.update.accept_collation_change_of =
        journal.state.accepts_collation_change.then(|| original.image.clone());
    temporary.spec.image = Some(original.image);
    trial_restore::fit_volume(&mut temporary, original.volume_size);
    let account = names::member_role(&place.name);
    if let Some(account) =
        Right("get serviceaccounts").call(place.api::<ServiceAccount>().get_opt(&account)).await?
    {
        lend_account(&mut temporary, cluster, &account);
    }
    // The owner is no controller, because the operator would take the cluster for a drill's and delete it.
    temporary.owner_references_mut().extend(cluster.owner_ref(&()));
    temporary.annotations_mut().insert(labels::IN_PLACE_RESTORE.to_owned(), journal.uid());
    Right("create postgresclusters")
        .call(place.api::<PostgresCluster>().create(&PostParams::default(), &temporary))
        .await?;
    Ok(Progress::Step(format!(
        "rehearsing in the temporary cluster {name}, while {} stays as it is",
        place.name
    )))
}

/// Gives the temporary cluster the cloud identity and the pull Secrets that others have put on the members' account.
fn lend_account(temporary: &mut PostgresCluster, cluster: &PostgresCluster, account: &ServiceAccount) {
    // These describe the account itself.
    let is_local = |key: &str| {
        labels::is_reserved(key)
            || key.starts_with("kubectl.kubernetes.io/")
            || key.starts_with("openshift.io/")
    };
    let drill = cluster.spec.backup.as_ref().and_then(|backup| backup.restore_drill.as_ref());
    if drill.is_none_or(|drill| drill.service_account.is_none()) {
        for (key, value) in account.annotations().iter().filter(|(key, _)| !is_local(key)) {
            temporary
                .spec
                .service_account
                .get_or_insert_default()
                .annotations
                .insert(key.clone(), value.clone());
        }
    }
    if let Some(secrets) = account.image_pull_secrets.as_ref().filter(|it| !it.is_empty()) {
        let listed = &mut temporary.spec.pod_template.get_or_insert_default()["spec"]["imagePullSecrets"];
        // Kubernetes, too, uses those of the account only for a pod that lists none.
        if listed.as_array().is_none_or(Vec::is_empty) {
            *listed = json!(secrets);
        }
    }
}

/// Ends with `Done` when only the user's consent is missing.
pub(super) async fn conclude(journal: &Journal) -> Result<Progress> {
    if let Some(progress) = remove(journal).await? {
        return Ok(progress);
    }
    let cluster = journal.old_cluster().await?.object;
    source::ensure_in_window(&cluster, &journal.state.restore, journal.state.is_rehearsed)?;
    Ok(Progress::Done(format!("the backups of {} cover {}", journal.place.name, journal.target())))
}

/// Deletes the temporary cluster with its volume. Returns `None` if there is nothing to do.
pub(super) async fn remove(journal: &Journal) -> Result<Option<Progress>> {
    let Some(temporary) = find(journal).await?.filter(|it| is_made_for(it, journal) && !is_deleted(it))
    else {
        return Ok(None);
    };
    let name = temporary.name_any();
    let clusters = journal.place.api::<PostgresCluster>();
    Right("delete postgresclusters")
        .call(clusters.delete(&name, &deletion_of(&temporary.metadata, false)))
        .await?;
    Ok(Some(Progress::Step(format!("deleting the temporary cluster {name}"))))
}
