//! Says which field to correct after pgBackRest has failed. Nothing but the text of a message depends on this.

use crate::configuration::{AzureLogin, GcsLogin, RepositoryConfig, S3Login, Store};
use crate::error_text::UNDECRYPTABLE;

const UNREACHABLE: [&str; 3] = ["unable to connect", "unable to get address", "timeout connecting"];
const REFUSED: [&str; 3] = ["failed with 401", "failed with 403", "authentication token"];
/// A response with the status 400 and no error code of S3.
const BAD_REQUEST: &str = "400 (Bad Request)";

/// What the advice needs to know about a repository, because one error has different causes in different setups.
#[derive(Debug, Clone, Default)]
pub(crate) struct Adviser {
    identity: Option<Identity>,
    /// The host of the requests, if the name of the bucket or account is a part of it.
    composed_host: Option<String>,
    plain_http: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Identity {
    Web,
    Pod,
    AzureNode,
    GcsWorkload,
}

impl Adviser {
    pub(crate) fn new(repository: &RepositoryConfig) -> Self {
        let compose = |name: &str, endpoint: &str| {
            format!("{name}.{}", endpoint.split_once(':').map_or(endpoint, |(host, _)| host))
        };
        let (identity, composed_host) = match &repository.store {
            Store::S3(s3) => {
                let identity = match s3.login {
                    S3Login::Keys { .. } => None,
                    S3Login::WebIdentity { .. } => Some(Identity::Web),
                    S3Login::PodIdentity { .. } => Some(Identity::Pod),
                };
                (identity, (!s3.path_style).then(|| compose(&s3.bucket, &s3.endpoint)))
            }
            Store::Azure(azure) => (
                (azure.login == AzureLogin::NodeIdentity).then_some(Identity::AzureNode),
                (!azure.path_style).then(|| compose(&azure.account, &azure.endpoint)),
            ),
            Store::Gcs(gcs) => {
                ((gcs.login == GcsLogin::WorkloadIdentity).then_some(Identity::GcsWorkload), None)
            }
            Store::Host(_) => (None, None),
        };
        Self { identity, composed_host, plain_http: repository.plain_http }
    }

    /// Returns the end of a message, beginning with a semicolon. It is empty if the cause is not known.
    pub(crate) fn advise(&self, code: Option<i32>, said: &str) -> &'static str {
        self.address_advice(said)
            .or_else(|| identity_advice(self.identity?, said))
            .unwrap_or_else(|| general_advice(code, said))
    }

    fn address_advice(&self, said: &str) -> Option<&'static str> {
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| said.contains(phrase));
        if self.plain_http && says(&["unexpected eof", "Connection reset"]) {
            return Some("; if the store uses TLS at the port in endpoint, remove plainHttp");
        }
        if self.plain_http && said.ends_with(BAD_REQUEST) {
            return Some(
                "; if the store uses TLS at the port in endpoint, remove plainHttp; otherwise set region to that of the bucket",
            );
        }
        if says(&["wrong version number", "packet length too long"]) {
            // With `plainHttp`, TLS is used only to get a token.
            return Some(if self.plain_http {
                "; the service that issues tokens answers without TLS, so correct its port"
            } else {
                "; the store answers without TLS, so put its port for HTTPS into endpoint, or add plainHttp: true"
            });
        }
        let host = self.composed_host.as_ref()?;
        let is_unknown = says(&[
            &format!("unable to get address for '{host}'"),
            &format!("unable to find hostname '{host}'"),
        ]);
        // A store that ignores the host name takes the request for a bucket's files as one for all buckets.
        if is_unknown || says(&["ListAllMyBucketsResult"]) {
            return Some(
                "; check endpoint, and add pathStyle: true if the store has no host name for each bucket, as most outside of AWS and Azure",
            );
        }
        says(&["failed with 404"]).then_some(
            "; create the bucket or container, or correct its name; if it exists, add pathStyle: true",
        )
    }
}

fn identity_advice(identity: Identity, said: &str) -> Option<&'static str> {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| said.contains(phrase));
    if says(&UNREACHABLE) {
        return Some(match identity {
            Identity::Web => "; check endpoint and stsEndpoint, and whether pods of the cluster reach them",
            Identity::Pod => {
                "; check endpoint, and whether pods of the cluster reach it and the EKS Pod Identity Agent of their node"
            }
            Identity::AzureNode | Identity::GcsWorkload => {
                "; check endpoint, and whether pods of the cluster reach it and the metadata service of their node"
            }
        });
    }
    // Azure's metadata service answers with the status 400 if the node has no identity, or several.
    let is_refused = (says(&REFUSED) && !says(&["RequestTimeTooSkewed", "QuotaExceeded"]))
        || says(&["InvalidIdentityToken", "ExpiredToken"])
        || (identity == Identity::AzureNode && said.ends_with(BAD_REQUEST));
    is_refused.then_some(match identity {
        Identity::Web | Identity::Pod => {
            "; check that the role trusts the ServiceAccount of this pod, and may read and write the bucket"
        }
        Identity::AzureNode => {
            "; check that the node has a default managed identity, and that it may read and write the container"
        }
        Identity::GcsWorkload => {
            "; check that Workload Identity is on, and that the ServiceAccount of this pod may read and write the bucket"
        }
    })
}

/// The exit codes come from pgBackRest's `src/build/error/error.yaml`: 44 is `archive-mismatch`, 49 is
/// `host-connect`, 51 is `backup-mismatch`, 72 is `host-invalid` and 95 is `crypto`.
fn general_advice(code: Option<i32>, said: &str) -> &'static str {
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| said.contains(phrase));
    let is_unreachable = says(&UNREACHABLE);
    if says(&["RequestTimeTooSkewed"]) {
        "; the clocks of this node and of the store differ, so correct the one that is wrong"
    } else if says(&["AuthorizationHeaderMalformed", "failed with 301", "IllegalLocationConstraint"])
        // A response to HEAD has no body. So a HEAD request to the wrong region gets only the status 400.
        || said.ends_with(BAD_REQUEST)
    {
        "; set region and endpoint to those of the bucket"
    } else if says(&["failed with 507", "QuotaExceeded", "StorageFull"]) {
        "; the store is full, so make room there or shorten the retention"
    } else if says(&["No space left on device"]) {
        "; the volume is full, so raise its size"
    } else if says(&REFUSED) || says(&["azure-key"]) {
        "; check the keys in credentialsSecret, and whether they may read and write the bucket"
    } else if says(&["failed with 404"]) {
        "; create the bucket or container, or correct its name"
    } else if says(&["-repository."]) && is_unreachable {
        "; the pod of the volume does not answer, and kubectl describe pod says why"
    } else if says(&["certificate"]) {
        "; put the certificate of the store's authority into caSecret, and check the name in endpoint"
    } else if matches!(code, Some(49 | 72)) || is_unreachable {
        "; check endpoint, and whether pods of the cluster reach it"
    } else if says(&["zst error", "does not match expected checksum", "protocol: unable to flush"])
        // pgBackRest's maps of blocks have no checksum, so a damaged map fails in whatever code reads it.
        || says(&["cannot get index", "block map", "varint-128"])
    {
        "; a file in the repository is damaged, so name an earlier backup in bootstrap.restore.backup, or use another repository"
    } else if code == Some(95) || says(&[UNDECRYPTABLE]) {
        "; the repository was encrypted with another key than the one in encryptionSecret, so put that key there"
    } else if matches!(code, Some(44 | 51)) || says(&["do not match the database"]) {
        "; this directory holds the backups of another database, so choose another prefix"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    #[test]
    fn a_failure_says_what_to_do() {
        let failed = |code, said: &str| {
            let advice = Adviser::default().advise(Some(code), said);
            Error::Failed { command: "backup", code: Some(code), said: said.to_owned(), advice }.to_string()
        };
        let refused = failed(39, "HTTP request failed with 403 (Forbidden)");
        assert!(refused.starts_with("pgbackrest backup failed: HTTP request"), "{refused}");
        assert!(refused.ends_with("read and write the bucket"), "{refused}");
        assert!(failed(49, "unable to connect to 's3:443'").contains("check endpoint"));
        assert!(failed(95, "unable to decrypt").contains("encryptionSecret"));
        assert!(failed(25, "cannot get index 7 from list with 1 value(s)").contains("is damaged"));
        assert_eq!(failed(25, ""), "pgbackrest backup failed");
    }

    #[test]
    fn a_cluster_without_keys_is_not_told_to_check_them() {
        for identity in [Identity::Web, Identity::Pod, Identity::AzureNode, Identity::GcsWorkload] {
            let adviser = Adviser { identity: Some(identity), ..Adviser::default() };
            let advice = adviser.advise(Some(39), "HTTP request failed with 403 (Forbidden)");
            assert!(
                advice.contains("may read and write") && !advice.contains("credentialsSecret"),
                "{advice}"
            );
            let advice =
                adviser.advise(Some(39), "HTTP request failed with 403 (Forbidden): RequestTimeTooSkewed");
            assert!(advice.contains("clocks"), "{advice}");
        }
    }

    #[test]
    fn path_style_is_advised_only_for_the_host_of_the_bucket() {
        let adviser =
            Adviser { identity: Some(Identity::Web), composed_host: Some("b.s3".into()), plain_http: false };
        assert!(adviser.advise(Some(49), "unable to get address for 'b.s3': [-2]").contains("pathStyle"));
        assert!(adviser.advise(Some(49), "unable to get address for 'sts': [-2]").contains("stsEndpoint"));
    }
}
