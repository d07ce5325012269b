//! Each cluster's certificate authority, the certificates that it signs, and their TLS configurations.
//!
//! On connections between agents, both ends must present a peer certificate from the cluster's own authority
//! (module `tls`). A new authority signs nothing until every member trusts it (module `rotation`, K10).
//! Private keys are never printed.
//!
//! Callers pass the time as an argument. Only TLS handshakes read the clock.

mod acknowledgement;
mod authority;
mod bundle;
mod foreign;
mod leaf;
pub mod names;
mod rotation;
mod subject;
mod tls;
mod validity;

pub use acknowledgement::acknowledgement_digest;
pub use authority::{AUTHORITY_LIFETIME, Authority, AuthorityError};
pub use bundle::{Bundle, BundleError, Fingerprint};
pub use foreign::{
    ForeignCertificateError, LibpqFault, covers_host, find_libpq_fault, first_host,
    verify_foreign_certificate,
};
pub use leaf::{
    IssuedCertificate, LEAF_LIFETIME, Leaf, PEER_USAGE, PROXY_USAGE, SIDECAR_USAGE, shorten_common_name,
};
pub use rotation::{RotationState, RotationStep, next_rotation_step};
pub use subject::CertifiedNames;
pub use tls::{
    TlsError, identity, is_sidecar, keys_match, peer_client_config, peer_server_config, provider,
    proxy_client_config, proxy_server_config,
};
pub use validity::{Validity, ValidityError, needs_renewal, validity};

/// A key in the Secrets of session proxies. With the value `1.3`, a proxy refuses older versions of TLS.
pub const MIN_TLS_VERSION_KEY: &str = "min-tls-version";
