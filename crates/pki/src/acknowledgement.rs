//! Each member reports a digest of the certificates that it uses. This module computes that digest (K10).
//!
//! The operator computes the same digest from the CA bundles and certificates that it has published. Equal
//! digests prove that the member has loaded all those files. A different or missing digest proves nothing.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use crate::bundle::{Bundle, Fingerprint};

/// `in_use` maps each purpose (such as `peer`) to a certificate and a CA bundle, both in PEM format. Returns
/// `None` if a bundle cannot be parsed.
#[must_use]
pub fn acknowledgement_digest(in_use: &BTreeMap<&str, (&str, &str)>) -> Option<String> {
    let mut digest = Sha256::new();
    for (purpose, (certificate, bundle)) in in_use {
        let bundle = Bundle::from_pem(bundle).ok()?;
        digest.update(format!("{purpose} {} {}\n", Fingerprint::of_pem(certificate), bundle.fingerprint()));
    }
    let digest: [u8; 32] = digest.finalize().into();
    Some(Fingerprint::from(digest).to_string())
}

#[cfg(test)]
mod tests {
    use super::acknowledgement_digest;
    use crate::{Authority, Leaf};

    #[test]
    fn the_digest_changes_with_the_certificate_and_the_bundle() {
        let now = "2026-03-01T00:00:00Z".parse().unwrap();
        let (one, two) = (Authority::create("pg", now).unwrap(), Authority::create("pg", now).unwrap());
        let leaf = one.issue(&Leaf::client("a"), now).unwrap();
        let other = one.issue(&Leaf::client("a"), now).unwrap();
        let of = |certificate, bundle| acknowledgement_digest(&[("peer", (certificate, bundle))].into());
        let digest = of(leaf.certificate_pem(), one.certificate_pem());
        assert_eq!(digest.as_ref().map(String::len), Some(64));
        assert_eq!(digest, of(leaf.certificate_pem(), one.certificate_pem()));
        assert_ne!(digest, of(other.certificate_pem(), one.certificate_pem()));
        assert_ne!(digest, of(leaf.certificate_pem(), two.certificate_pem()));
        assert_eq!(of(leaf.certificate_pem(), "rubbish"), None);
    }
}
