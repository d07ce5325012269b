//! Short digests for detecting changes. They are not meant to be secure.

use std::fmt::Write as _;

use sha2::{Digest as _, Sha256};

pub fn short_digest(text: &str) -> String {
    Sha256::digest(text).iter().take(8).fold(String::with_capacity(16), |mut digits, byte| {
        let _ = write!(digits, "{byte:02x}");
        digits
    })
}
