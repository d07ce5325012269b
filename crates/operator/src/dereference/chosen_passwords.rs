//! The passwords that users keep in Secrets of their own, which the operator only reads.

use api::{
    PostgresClusterSpec,
    databases::SecretKey,
    names::{self, labels},
};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;

use super::ObservedCluster;

/// One of the two roles whose Secret belongs to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterLogin {
    App,
    Superuser,
}

impl ClusterLogin {
    pub const ALL: [Self; 2] = [Self::App, Self::Superuser];

    /// The field of the spec that names the user's Secret.
    pub fn field(self) -> &'static str {
        match self {
            Self::App => "appPasswordSecret",
            Self::Superuser => "superuserPasswordSecret",
        }
    }

    pub fn source(self, spec: &PostgresClusterSpec) -> Option<&SecretKey> {
        match self {
            Self::App => spec.app_password_secret.as_deref(),
            Self::Superuser => spec.superuser_password_secret.as_deref(),
        }
    }
}

/// Why a user's Secret gives no password.
#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("{0}; write the name of a Secret")]
    Name(String),
    #[error("there is no Secret {0}; make it")]
    NoSecret(String),
    #[error("the Secret {name} has no key {key}; add it, or correct key")]
    NoKey { name: String, key: String },
    #[error("{key} in the Secret {name} is empty or not a text in UTF-8; store the password again")]
    NotText { name: String, key: String },
    #[error(
        "the operator writes the Secret {0}; keep the password in a Secret of another name, and name that"
    )]
    OfOperator(String),
}

impl PasswordError {
    /// The message for a user, which begins with the part of `spec.<field>` to look at.
    pub fn describe(&self, field: &str) -> String {
        let part = if matches!(self, Self::Name(_)) { ".name" } else { "" };
        format!("spec.{field}{part}: {self}")
    }
}

/// `secret` is the Secret `name`, if that exists.
pub fn read_password(name: &str, key: &str, secret: Option<&Secret>) -> Result<String, PasswordError> {
    kubernetes::check_name(name).map_err(|invalid| PasswordError::Name(invalid.to_string()))?;
    let secret = secret.ok_or_else(|| PasswordError::NoSecret(name.to_owned()))?;
    let Some(value) = secret.data.as_ref().and_then(|data| data.get(key)) else {
        return Err(PasswordError::NoKey { name: name.to_owned(), key: key.to_owned() });
    };
    let password = str::from_utf8(&value.0).ok().filter(|it| !it.is_empty() && !it.contains('\0'));
    password
        .map(str::to_owned)
        .ok_or_else(|| PasswordError::NotText { name: name.to_owned(), key: key.to_owned() })
}

/// A label alone does not decide, because tools that mirror a Secret under another name copy its labels.
fn is_written_by_operator(secret: &Secret) -> bool {
    let name = secret.name_any();
    let label = |key: &str| secret.labels().get(key);
    let mut clusters = [labels::CLUSTER, labels::DATABASES].into_iter().filter_map(label);
    clusters.any(|cluster| names::all_secrets(cluster).contains(&name))
        || label(labels::ROLE_RESOURCE).is_some_and(|role| names::login_secret(role) == name)
}

impl ObservedCluster {
    /// The Secret that the operator writes for this login.
    pub fn login_secret(&self, login: ClusterLogin) -> Option<&Secret> {
        match login {
            ClusterLogin::App => self.objects.app.as_ref(),
            ClusterLogin::Superuser => self.objects.superuser.as_ref(),
        }
    }

    /// `None` if the spec names no Secret for this login.
    pub fn chosen_password(&self, login: ClusterLogin) -> Option<Result<String, PasswordError>> {
        let SecretKey { name, key } = login.source(&self.cluster.spec)?;
        let secret = self.objects.named_secrets.get(name);
        if secret.is_some_and(is_written_by_operator) {
            return Some(Err(PasswordError::OfOperator(name.clone())));
        }
        Some(read_password(name, key, secret))
    }
}
