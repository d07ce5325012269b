//! Writes the Secrets with the passwords of the superuser and the application.

use api::PostgresCluster;
use k8s_openapi::api::core::v1::Secret;
use kube::{Resource as _, ResourceExt as _};

use crate::{
    apply::{Applier, ApplyError, Changes, metadata::retained_objects},
    build::secrets::foreign_namespace,
    dereference::{ObservedCluster, chosen_passwords::ClusterLogin},
    validate::cluster::ValidatedCluster,
};

/// Writes nothing without `wanted`: the Secret waits for the user's password, or needs no change.
pub(super) async fn write_login_secret(
    applier: &Applier,
    observed: &ObservedCluster,
    cluster: &ValidatedCluster,
    login: ClusterLogin,
    wanted: Option<&Secret>,
    changes: &mut Changes,
) -> Result<(), ApplyError> {
    let Some(wanted) = wanted else { return Ok(()) };
    let before = observed.login_secret(login);
    let name_taken = || ApplyError::LoginSecretTaken { name: wanted.name_any(), field: login.field() };
    if let Some(before) = before {
        if has_foreign_controller(before) {
            return Err(name_taken());
        }
        retained_objects::adopt_secret(applier.calls(), cluster, login, before).await?;
    }
    applier.apply(cluster, wanted).await.map_err(|error| match error {
        ApplyError::NameTaken { .. } => name_taken(),
        other => other,
    })?;
    if before.is_none() && observed.has_data() && login.source(&cluster.spec).is_none() {
        changes.replaced_secrets.push(wanted.name_any());
    }
    if login == ClusterLogin::App {
        changes.copied_from = before.and_then(|it| foreign_namespace(it, &cluster.namespace));
    }
    Ok(())
}

/// A controller that takes a Secret over may leave the cluster's label on it.
fn has_foreign_controller(secret: &Secret) -> bool {
    let mut owners = secret.owner_references().iter();
    owners.any(|owner| owner.controller == Some(true) && owner.kind != PostgresCluster::kind(&()))
}
