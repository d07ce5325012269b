//! `spec.secretTemplate` of a PostgresRole, and `spec.appSecretTemplate` of a PostgresCluster.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::schema;

/// What the operator adds to a login's Secret. An entry that is removed here is removed from the
/// Secret. Labels and annotations of `matriarch.dev`, and `app.kubernetes.io/managed-by`, are refused.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretTemplate {
    /// Annotations of the Secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::string_map")]
    pub annotations: BTreeMap<String, String>,

    /// Labels of the Secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "schema::string_map")]
    pub labels: BTreeMap<String, String>,

    /// More keys of the Secret, or other values for generated ones such as `DATABASE_URL`. `$(key)` inserts a
    /// generated key such as `uri`. `$(key:uri)` percent-encodes it, `$(key:json)` escapes it for a string of JSON,
    /// and `$($)` is a dollar sign.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64, "additionalProperties" = {"type": "string", "maxLength": 8192}))]
    pub keys: BTreeMap<String, String>,
}
