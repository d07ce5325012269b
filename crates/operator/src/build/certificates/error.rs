//! The errors that can occur while a cluster's certificates are built.

use pki::{AuthorityError, BundleError};

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot use the cluster's certificate authority")]
    Authority(#[source] AuthorityError),
    /// The stored authority is damaged. The operator does not replace it automatically, because members would
    /// not trust a new authority.
    #[error(
        "the Secret {secret} does not hold a certificate authority; restore it, or delete it to get a new one"
    )]
    Damaged {
        secret: String,
        #[source]
        source: AuthorityError,
    },
    #[error("cannot bundle the trusted authorities")]
    Bundle(#[source] BundleError),
}
