//! The Secret with which the applications of a PostgresRole connect. It has the same entries as
//! `<cluster>-app`, and a password that the user chose or that the operator generated once.
//!
//! When the PostgresRole is deleted, the Secret is kept by default, like the role in PostgreSQL. A Secret of
//! the same name that does not belong to the PostgresRole is left alone.

use std::collections::BTreeMap;

use api::{PostgresRole, conditions::reasons, names, names::labels};
use k8s_openapi::{ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::ResourceExt as _;
use postgres::scram::Verifier;

use super::resource::ResourceRefusal;
use crate::build::secrets::{Login, bytes, password_of, random_password, text};

/// The key of the SCRAM verifier, which PostgreSQL stores instead of the password.
const VERIFIER: &str = "verifier";

/// The host name of a cluster, and the certificate authority that signs its server certificate.
#[derive(Clone, Debug)]
pub(super) struct ClusterAddress {
    host: String,
    authority: String,
}

impl ClusterAddress {
    /// Reads the address from the Secret `<cluster>-app`.
    pub(super) fn from_app_secret(app: &Secret) -> Option<Self> {
        Some(Self { host: text(app, "host")?, authority: text(app, "ca.crt")? })
    }
}

/// Returns the desired Secret and the verifier of its password.
pub(super) fn build_secret(
    role: &PostgresRole,
    sql_name: &str,
    there: Option<&Secret>,
    user_password: Option<String>,
    address: &ClusterAddress,
) -> Result<(Secret, String), ResourceRefusal> {
    let name = names::login_secret(&role.name_any());
    if there.is_some_and(|there| !belongs_to(there, &role.name_any())) {
        return Err(ResourceRefusal::new(
            reasons::NAME_TAKEN,
            format!(
                "the Secret {name} belongs to another owner; rename it, or give this PostgresRole another name"
            ),
        ));
    }
    let rotation = role.annotations().get(labels::ROTATE_PASSWORD);
    let done_rotation = there.and_then(|there| there.annotations().get(labels::ROTATE_PASSWORD));
    let kept = there.filter(|_| rotation.is_none() || rotation == done_rotation).and_then(password_of);
    let password = user_password.or(kept).unwrap_or_else(random_password);
    let database = role.spec.database.as_deref().unwrap_or(sql_name);
    let login = Login { user: sql_name, password: &password, database };
    let of = [
        (labels::MANAGED_BY_KEY, api::MANAGED_BY),
        (labels::DATABASES, &role.spec.cluster.name),
        (labels::ROLE_RESOURCE, &role.name_any()),
    ];
    let mut labels: BTreeMap<String, String> =
        of.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    if let Some(namespace) = &role.spec.cluster.namespace {
        labels.insert(labels::DATABASES_NAMESPACE.to_owned(), namespace.clone());
    }
    let metadata = ObjectMeta {
        name: Some(name),
        namespace: role.namespace(),
        labels: Some(labels),
        annotations: rotation.map(|value| [(labels::ROTATE_PASSWORD.to_owned(), value.clone())].into()),
        // Makes the write fail if the Secret has changed, so that a user's new password is not overwritten.
        resource_version: there.and_then(|there| there.metadata.resource_version.clone()),
        ..ObjectMeta::default()
    };
    // Reuse the stored verifier. A new one has another salt, so the leader would think that the password has
    // changed and set it again, overwriting a password that a user has set by SQL.
    let verifier = there.and_then(|there| text(there, VERIFIER)).and_then(|kept| Verifier::parse(&kept));
    let verifier = verifier.filter(|kept| kept.accepts(&password) == Some(true));
    let verifier = verifier.unwrap_or_else(|| Verifier::new(&password)).as_str().to_owned();
    let mut data = bytes(login.entries(&address.host, &address.authority));
    data.insert(VERIFIER.to_owned(), ByteString(verifier.clone().into_bytes()));
    Ok((
        Secret { metadata, type_: Some("Opaque".to_owned()), data: Some(data), ..Secret::default() },
        verifier,
    ))
}

pub(super) fn belongs_to(secret: &Secret, role: &str) -> bool {
    secret.labels().get(labels::ROLE_RESOURCE).is_some_and(|there| there == role)
}

/// The password that the user has chosen, from the Secret that `spec.passwordSecret` names.
pub(super) fn user_password(
    name: &str,
    key: &str,
    secret: Option<&Secret>,
) -> Result<String, ResourceRefusal> {
    let missing = |what: String| Err(ResourceRefusal::new(reasons::PASSWORD_MISSING, what));
    let Some(secret) = secret else {
        return missing(format!("spec.passwordSecret: there is no Secret {name}; make it"));
    };
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    match value.map(|ByteString(value)| String::from_utf8(value.clone())) {
        Some(Ok(password)) if !password.is_empty() && !password.contains('\0') => Ok(password),
        Some(_) => missing(format!("spec.passwordSecret: {key} in the Secret {name} is empty or not a text")),
        None => missing(format!(
            "spec.passwordSecret: the Secret {name} has no key {key}; add it, or correct key"
        )),
    }
}

/// Whether the existing Secret has every entry and label already, so that nothing has to be written.
pub(super) fn is_current(there: Option<&Secret>, wanted: &Secret) -> bool {
    let Some(there) = there else { return false };
    let all = |there: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>| {
        wanted.iter().all(|(key, value)| there.get(key) == Some(value))
    };
    let entry = |key: &String| there.data.as_ref().and_then(|data| data.get(key));
    wanted.data.iter().flatten().all(|(key, value)| entry(key) == Some(value))
        && all(there.labels(), wanted.labels())
        && all(there.annotations(), wanted.annotations())
}
