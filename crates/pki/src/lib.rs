//! The certificate authority of each cluster, the certificates that it signs, and TLS configurations with them.
//!
//! On the peer channel, only peer certificates of the cluster's own authority are accepted
//! (`tls::tests::a_stranger_is_refused`, `tls::tests::a_client_certificate_is_no_peer`). A new authority signs only
//! when every member trusts it (K10, `rotation::tests`). Private keys are never printed.
//!
//! Callers pass the time as an argument. Only TLS handshakes read the clock.

mod acknowledgement;
mod authority;
mod bundle;
mod foreign;
mod leaf;
pub mod names;
mod rotation;
mod tls;
mod validity;

pub use acknowledgement::acknowledgement_digest;
pub use authority::{AUTHORITY_LIFETIME, Authority, AuthorityError};
pub use bundle::{Bundle, BundleError, Fingerprint};
pub use foreign::{ForeignCertificateError, verify_foreign_certificate};
pub use leaf::{IssuedCertificate, LEAF_LIFETIME, Leaf, PEER_USAGE, shorten_common_name};
pub use rotation::{RotationState, RotationStep, next_rotation_step};
pub use tls::{
    TlsError, client_config, is_peer, keys_match, peer_client_config, peer_server_config, server_config,
};
pub use validity::{Validity, ValidityError, needs_renewal, validity};
