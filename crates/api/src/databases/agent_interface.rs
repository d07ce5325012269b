//! The interface between the operator and the leading agent for roles and databases: `databases.json` in the Secret
//! `<cluster>-databases`, and the agent's report on each of them in the status of the PostgresCluster.
//!
//! The ConfigMap with the members' settings has a digest of the Secret's text, so that agents read the Secret only if
//! there is one and it has changed. Its content describes a wanted state, as in [`crate::settings`], so reading it
//! again changes nothing. It has verifiers instead of passwords.

use std::fmt;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::{Extension, Grant};

/// The version of the format that this code writes. A reader refuses a higher one.
pub const FORMAT: u32 = 1;

/// All roles and databases of one cluster that have a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedObjects {
    /// The version of this format, [`FORMAT`].
    pub format: u32,
    /// Roles.
    #[serde(default)]
    pub roles: Vec<WantedRole>,
    /// Databases.
    #[serde(default)]
    pub databases: Vec<WantedDatabase>,
}

/// Identifies the resource of an object, and the version of its request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mark {
    /// UID of the resource.
    pub uid: String,
    /// Digest of the request, which [`Applied`] repeats.
    pub digest: String,
    /// Whether the resource is in the cluster's own namespace. It may then take over existing objects, and request
    /// extensions that only a superuser can create.
    #[serde(default)]
    pub adopt: bool,
    /// Whether to drop the object, because the resource is being deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop: bool,
}

/// A role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedRole {
    /// The resource.
    pub mark: Mark,
    /// Name in PostgreSQL.
    pub name: String,
    /// Whether it may log in.
    pub login: bool,
    /// Its password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<WantedPassword>,
    /// Roles whose rights it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_of: Vec<String>,
}

/// A password. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedPassword {
    /// A SCRAM-SHA-256 verifier, as PostgreSQL stores it.
    pub verifier: String,
    /// Whether the operator generated it. An existing role then keeps the password that it has.
    #[serde(default)]
    pub generated: bool,
}

impl fmt::Debug for WantedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WantedPassword").field("generated", &self.generated).finish_non_exhaustive()
    }
}

/// A database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WantedDatabase {
    /// The resource.
    pub mark: Mark,
    /// Name in PostgreSQL.
    pub name: String,
    /// The role that owns it.
    pub owner: String,
    /// UID of the resource that must have made the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_uid: Option<String>,
    /// Extensions in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extensions: Vec<Extension>,
    /// What other roles may do in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
}

/// The leader's report on one role or database.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Applied {
    /// UID of the PostgresRole or PostgresDatabase.
    #[schemars(length(max = 64))]
    pub uid: String,
    /// Digest of the request that this report is about.
    #[schemars(length(max = 64))]
    pub digest: String,
    /// Why the request could not be applied in PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub error: Option<String>,
    /// The role keeps a password that is not known to be the Secret's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub other_password: bool,
}

impl Applied {
    /// The maximum length of a reported error, in characters.
    pub const ERROR: usize = 500;
    /// The maximum number of roles and databases of one cluster in the schema.
    pub const MOST: usize = 256;
}
