//! Short digests for detecting changes. They are not meant to be secure.

use sha2::{Digest as _, Sha256};

pub fn short_digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}
