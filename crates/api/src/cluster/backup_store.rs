//! The stores that hold backup repositories: S3, Azure, GCS or a volume.
//!
//! Credentials have no fallback, because a forgotten Secret would then make members use the rights of their
//! node. `stsEndpoint` has no default, because a token that is meant for another store would go to AWS.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use crate::{Size, names, size::cel_at_least};

/// A CEL rule that accepts a host name with an optional port.
const IS_HOST: &str = r"self.matches('^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?$')";
/// A CEL rule that accepts directory names with slashes between them.
const IS_PREFIX: &str = r"self.matches('^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$')";
/// A CEL rule that accepts the name of an S3 bucket.
const IS_BUCKET: &str = r"self.matches('^[A-Za-z0-9][A-Za-z0-9._-]*$')";
/// A CEL rule that demands one way to log in, so that a forgotten Secret never selects the pod's identity.
const HAS_ONE_LOGIN: &str = "(self.credentialsSecret != '') != has(self.identity)";
/// A CEL rule for Azure and GCS, where whoever reads an identity's token can use it beyond the store.
const HIDES_TOKEN: &str = "!has(self.identity) || !has(self.plainHttp) || !self.plainHttp";

/// The store that a repository is in.
#[derive(Clone, Copy, Debug)]
pub enum Store<'a> {
    /// S3 or an S3-compatible store.
    S3(&'a S3),
    /// Azure Blob Storage.
    Azure(&'a Azure),
    /// Google Cloud Storage.
    Gcs(&'a Gcs),
    /// A volume that is served by a dedicated pod.
    Volume(&'a Volume),
}

impl<'a> Store<'a> {
    /// The fields that all object stores share. `None` for a volume.
    pub fn access(self) -> Option<&'a StoreAccess> {
        match self {
            Self::S3(S3 { access, .. })
            | Self::Azure(Azure { access, .. })
            | Self::Gcs(Gcs { access, .. }) => Some(access),
            Self::Volume(_) => None,
        }
    }

    /// The directory within the store that holds the clusters' directories. `None` for its root.
    pub fn prefix(self) -> Option<&'a str> {
        match self {
            Self::Volume(volume) => volume.prefix.as_deref(),
            _ => self.access()?.prefix.as_deref(),
        }
    }

    /// The name of the Secret that the members of `cluster` use to log in to the store. `None` if they log
    /// in with an identity.
    pub fn credentials_secret(self, cluster: &str) -> Option<String> {
        match self {
            Self::S3(S3 { access, .. })
            | Self::Azure(Azure { access, .. })
            | Self::Gcs(Gcs { access, .. }) => {
                Some(access.credentials_secret.clone()).filter(|name| !name.is_empty())
            }
            Self::Volume(volume) => Some(volume.server(cluster)),
        }
    }

    /// Returns a string that identifies where the repository's files are:
    /// - in an object store: the host, bucket and directory;
    /// - on another cluster's backup volume: that cluster's name and the directory;
    /// - on this cluster's own backup volume: the directory.
    pub fn location(self) -> String {
        let prefix = self.prefix().unwrap_or_default();
        match self {
            Self::S3(S3 { endpoint, bucket, .. }) | Self::Gcs(Gcs { endpoint, bucket, .. }) => {
                format!("{}/{bucket}/{prefix}", canonical_endpoint(endpoint))
            }
            Self::Azure(Azure { endpoint, account, container, .. }) => {
                format!("{account}.{}/{container}/{prefix}", canonical_endpoint(endpoint))
            }
            Self::Volume(volume) => format!("{}/{prefix}", volume.cluster.as_deref().unwrap_or_default()),
        }
    }
}

/// Gives one text for the usual spellings of a store. A bucket's name means the same at every endpoint of AWS.
fn canonical_endpoint(endpoint: &str) -> String {
    let endpoint = endpoint.to_ascii_lowercase();
    let (host, port) = endpoint.split_once(':').unwrap_or((&endpoint, "443"));
    let is_aws = (host.starts_with("s3.") || host.starts_with("s3-")) && host.ends_with(".amazonaws.com");
    let host = if is_aws { "s3.amazonaws.com" } else { host };
    let host = host.trim_end_matches(".cluster.local").trim_end_matches(".svc");
    if ["80", "443"].contains(&port) { host.to_owned() } else { format!("{host}:{port}") }
}

/// The directory in a store, and the Secrets that give access to it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreAccess {
    /// Directory within the bucket or container. Defaults to the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new(IS_PREFIX)
        .message("backup.repositories: write prefix without a slash at either end, and only with letters, digits and ._-, such as shop/pg"))]
    pub prefix: Option<String>,

    /// Secret with the credentials. S3 needs the keys `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or those of
    /// `credentialsKeys`. Azure needs `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. GCS needs a service
    /// account's `key.json`. Required unless `identity` is set.
    // Empty instead of absent, because released agents cannot read a cluster or settings without this field.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub credentials_secret: String,

    /// Secret with the key `ca.crt`: the CA certificate that is used to verify the store's certificate. When
    /// left out, public CAs are trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub ca_secret: Option<String>,

    /// Connects to `endpoint` without TLS. The backups are still encrypted, but others on the network can
    /// read and change the requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
}

/// A bucket of S3.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(HAS_ONE_LOGIN)
        .message("backup.repositories.s3: write either credentialsSecret, or identity: webIdentity or podIdentity"),
    validation = Rule::new("!has(self.credentialsKeys) || !has(self.identity)")
        .message("backup.repositories.s3.credentialsKeys: names keys of credentialsSecret, which an identity does not use; remove it"),
    validation = Rule::new("has(self.stsEndpoint) == (has(self.identity) && self.identity == 'webIdentity')")
        .message("backup.repositories.s3: identity: webIdentity and stsEndpoint need each other; write for example stsEndpoint: sts.eu-central-1.amazonaws.com")
)]
pub struct S3 {
    /// Name of the bucket, which must exist.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new(IS_BUCKET)
        .message("backup.repositories.s3.bucket: write only the name, such as backups, without s3://; a directory goes into prefix"))]
    pub bucket: String,

    /// Host of the store, such as `s3.eu-central-1.amazonaws.com` or `minio.storage.svc:9000`. Uses HTTPS,
    /// unless `plainHttp` is set.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new(IS_HOST)
        .message("backup.repositories.s3.endpoint: write the host without https:// and slashes, such as s3.eu-central-1.amazonaws.com; leave out http:// too, and add plainHttp: true instead"))]
    pub endpoint: String,

    /// Region of the bucket.
    #[serde(default = "default_region")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9-]+$"))]
    pub region: String,

    /// Directory and Secrets.
    #[serde(flatten)]
    pub access: StoreAccess,

    /// The keys of `credentialsSecret` that hold the credentials, if they have other names than AWS gives them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_keys: Option<S3CredentialsKeys>,

    /// Puts the bucket name into the path of each request, not into the host name. Most stores other than AWS
    /// need this option, and so does a bucket with dots in its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub path_style: bool,

    /// Logs in as the members' ServiceAccount instead of with `credentialsSecret`: `webIdentity` or
    /// `podIdentity`. Adding or changing it replaces all pods once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<S3Identity>,

    /// Host of the service that exchanges the token of `identity: webIdentity` for temporary keys, such as
    /// `sts.eu-central-1.amazonaws.com`. Always uses HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new(IS_HOST)
        .message("backup.repositories.s3.stsEndpoint: write the host without https:// and slashes, such as sts.eu-central-1.amazonaws.com"))]
    pub sts_endpoint: Option<String>,
}

/// The names of two keys in the Secret with the credentials for S3.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3CredentialsKeys {
    /// The key that holds the access key ID.
    #[serde(default = "default_id_key")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[A-Za-z0-9._-]+$"))]
    pub id: String,

    /// The key that holds the secret access key.
    #[serde(default = "default_secret_key")]
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[A-Za-z0-9._-]+$"))]
    pub secret: String,
}

impl Default for S3CredentialsKeys {
    fn default() -> Self {
        Self { id: default_id_key(), secret: default_secret_key() }
    }
}

/// How members get temporary keys for S3: `webIdentity` or `podIdentity`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum S3Identity {
    /// A role that trusts the tokens of the ServiceAccount. EKS calls this IAM roles for service accounts.
    WebIdentity,
    /// EKS Pod Identity.
    PodIdentity,
}

/// A container of Azure Blob Storage.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(HAS_ONE_LOGIN)
        .message("backup.repositories.azure: write either credentialsSecret or identity: nodeIdentity"),
    validation = Rule::new(HIDES_TOKEN)
        .message("backup.repositories.azure: plainHttp would show the token of the identity to the network; remove one of them")
)]
pub struct Azure {
    /// Name of the storage account.
    #[schemars(length(min = 3, max = 24), regex(pattern = r"^[a-z0-9]+$"))]
    pub account: String,

    /// Name of the container, which must exist.
    #[schemars(length(min = 3, max = 63), regex(pattern = r"^[a-z0-9][a-z0-9-]*$"))]
    pub container: String,

    /// Host of the store, without the account. Change it only for national clouds and emulators.
    #[serde(default = "default_azure_endpoint")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new(IS_HOST)
        .message("backup.repositories.azure.endpoint: write the host without https:// and slashes, such as blob.core.windows.net; leave out http:// too, and add plainHttp: true instead"))]
    pub endpoint: String,

    /// Directory and Secrets.
    #[serde(flatten)]
    pub access: StoreAccess,

    /// Puts the account name into the path of each request, not into the host name. Needed for emulators.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub path_style: bool,

    /// `nodeIdentity` logs in with the managed identity of the node instead of with `credentialsSecret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<AzureIdentity>,
}

/// How members get a token for Azure: `nodeIdentity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum AzureIdentity {
    /// The managed identity of the node, which the other pods there can use too.
    NodeIdentity,
}

/// A bucket of Google Cloud Storage.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(HAS_ONE_LOGIN)
        .message("backup.repositories.gcs: write either credentialsSecret or identity: workloadIdentity"),
    validation = Rule::new(HIDES_TOKEN)
        .message("backup.repositories.gcs: plainHttp would show the token of the identity to the network; remove one of them")
)]
pub struct Gcs {
    /// Name of the bucket, which must exist.
    #[schemars(length(min = 3, max = 222), regex(pattern = r"^[a-z0-9][a-z0-9._-]*$"))]
    pub bucket: String,

    /// Host of the store. Change it only for private endpoints and emulators.
    #[serde(default = "default_gcs_endpoint")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new(IS_HOST)
        .message("backup.repositories.gcs.endpoint: write the host without https:// and slashes, such as storage.googleapis.com; leave out http:// too, and add plainHttp: true instead"))]
    pub endpoint: String,

    /// Directory and Secrets.
    #[serde(flatten)]
    pub access: StoreAccess,

    /// `workloadIdentity` logs in as the members' ServiceAccount instead of with `credentialsSecret`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<GcsIdentity>,
}

/// How members get a token for Google Cloud Storage: `workloadIdentity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum GcsIdentity {
    /// The identity that the metadata server of GKE gives to the pod.
    WorkloadIdentity,
}

/// A volume in this Kubernetes cluster. Its backups are lost if its disk fails or the namespace is deleted.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.size) != has(self.cluster)")
        .message("backup.repositories.volume: write either size, such as volume: {size: 50Gi}, or cluster")
)]
pub struct Volume {
    /// Size of the volume. It grows if the storage class allows volume expansion, and never shrinks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new(cel_at_least("256Mi"))
        .message("backup.repositories.volume.size: write a size of 256Mi or more, such as 50Gi"))]
    pub size: Option<Size>,

    /// Storage class of the volume. Choose a class that does not use the same disks as the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class: Option<String>,

    /// Directory on the volume. Defaults to the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[A-Za-z0-9][A-Za-z0-9._-]*$"))]
    pub prefix: Option<String>,

    /// Name of another PostgresCluster in this namespace. The repository is then that cluster's backup
    /// volume. Requires `readOnly` and cannot be combined with `size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 40), regex(pattern = r"^[a-z][-a-z0-9]*$"))]
    pub cluster: Option<String>,
}

impl Volume {
    /// The name of both the Service and the Secret through which members of `own_cluster` reach the volume.
    pub fn server(&self, own_cluster: &str) -> String {
        names::repository(self.cluster.as_deref().unwrap_or(own_cluster))
    }
}

fn default_id_key() -> String {
    keys::ACCESS_KEY.to_owned()
}

fn default_secret_key() -> String {
    keys::SECRET_KEY.to_owned()
}

fn default_region() -> String {
    "us-east-1".to_owned()
}

fn default_azure_endpoint() -> String {
    "blob.core.windows.net".to_owned()
}

fn default_gcs_endpoint() -> String {
    "storage.googleapis.com".to_owned()
}

/// Keys in the Secrets that a repository refers to.
pub mod keys {
    /// In `credentialsSecret`: the access key.
    pub const ACCESS_KEY: &str = "AWS_ACCESS_KEY_ID";
    /// In `credentialsSecret`: the secret key.
    pub const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
    /// In `credentialsSecret`: the key of an Azure storage account.
    pub const AZURE_KEY: &str = "AZURE_STORAGE_KEY";
    /// In `credentialsSecret`: a shared access signature of Azure.
    pub const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
    /// In `credentialsSecret`: the key file of a Google service account.
    pub const GCS_KEY: &str = "key.json";
    /// In `caSecret`: the certificate of the CA.
    pub const AUTHORITY: &str = "ca.crt";
    /// In `encryptionSecret`: the passphrase that encrypts the repository.
    pub const PASSPHRASE: &str = "passphrase";
}
