//! `spec.tls`: the certificate that PostgreSQL presents to clients.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// A server certificate from cert-manager or any other CA.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tls {
    /// Secret with `tls.crt`, `tls.key` and `ca.crt`. A renewed certificate takes effect within a minute,
    /// without a restart.
    pub secret: SecretReference,

    /// Secret whose `ca.crt` has the root certificate. Needed if `secret` has no `ca.crt`, which is usual for
    /// certificates from a public CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_secret: Option<SecretReference>,
}

/// A Secret in the cluster's namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReference {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Keys that the Secret `<cluster>-server-tls` has only while its certificate comes from `spec.tls`.
pub mod keys {
    /// The root certificates with which standbys verify their leader.
    pub const ROOTS: &str = "roots.crt";
    /// The host name that standbys expect in the leader's certificate.
    pub const SERVER_NAME: &str = "server-name";
}
