//! Creates and checks SCRAM-SHA-256 verifiers, so that no cleartext password appears in a statement, a log or
//! the process list.
//!
//! Tested against the crate `postgres_protocol`, and by a login to a server in `tests/servers/roles.rs`.

pub mod exchange;

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

const SALT_BYTES: usize = 16;

/// A verifier with more iterations is not checked, because a user could make the check take minutes.
const MAX_ITERATIONS: u32 = 1_000_000;

/// A verifier as PostgreSQL stores it: `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier(String);

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Verifier(…)")
    }
}

impl Verifier {
    /// A new verifier with a random salt and PostgreSQL's default of 4096 iterations.
    pub fn new(password: &str) -> Self {
        Self(postgres_protocol::password::scram_sha_256(password.as_bytes()))
    }

    pub(crate) fn salted(password: &str, salt: &[u8]) -> Self {
        let (stored, server) = keys(password, salt, ITERATIONS);
        let [salt, stored, server] = [salt, &stored, &server].map(|part| STANDARD.encode(part));
        Self(format!("SCRAM-SHA-256${ITERATIONS}:{salt}${stored}:{server}"))
    }

    /// The verifier with another one's [`Self::salt_text`]. If that one has the default form, both are equal
    /// exactly if their passwords are.
    pub fn with_salt_text(password: &str, salt: &str) -> Option<Self> {
        Some(Self::salted(password, &STANDARD.decode(salt).ok()?)).filter(Self::has_default_form)
    }

    pub(crate) fn salt(&self) -> Vec<u8> {
        parts(&self.0).map_or_default(|parts| parts.salt)
    }

    pub fn salt_text(&self) -> String {
        STANDARD.encode(self.salt())
    }

    /// Parses a verifier. Rejects any other text, so that the result is safe in an SQL literal.
    pub fn parse(text: &str) -> Option<Self> {
        parts(text).map(|_| Self(text.to_owned()))
    }

    /// Whether it has the iterations and the length of one from [`Self::new`], so that it is small and quickly checked.
    pub fn has_default_form(&self) -> bool {
        self.0.starts_with(&format!("SCRAM-SHA-256${ITERATIONS}:")) && self.salt().len() == SALT_BYTES
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this verifier accepts the password; `None` if the verifier has more than `MAX_ITERATIONS`
    /// iterations. The check may take up to a second.
    pub fn accepts(&self, password: &str) -> Option<bool> {
        let parts = parts(&self.0).filter(|parts| parts.iterations.get() <= MAX_ITERATIONS)?;
        let (stored, server) = keys(password, &parts.salt, parts.iterations);
        Some(stored == parts.stored_key && server == parts.server_key)
    }
}

/// Whether PostgreSQL hashes another text than `password`, because it normalizes it first (RFC 4013).
pub fn is_changed_by_normalization(password: &str) -> bool {
    stringprep::saslprep(password).is_ok_and(|prepared| prepared != password)
}

/// `StoredKey` and `ServerKey` (RFC 5802).
fn keys(password: &str, salt: &[u8], iterations: NonZeroU32) -> (Vec<u8>, Vec<u8>) {
    // Like PostgreSQL, use the raw bytes if SASLprep fails.
    let prepared = stringprep::saslprep(password)
        .map_or_else(|_| password.as_bytes().to_vec(), |prepared| prepared.as_bytes().to_vec());
    let mut salted = [0; digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, &prepared, &mut salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    let client_key = hmac::sign(&key, b"Client Key");
    let stored_key = digest::digest(&digest::SHA256, client_key.as_ref());
    (stored_key.as_ref().to_vec(), hmac::sign(&key, b"Server Key").as_ref().to_vec())
}

struct VerifierParts {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

fn parts(text: &str) -> Option<VerifierParts> {
    let rest = text.strip_prefix("SCRAM-SHA-256$")?;
    let (head, keys) = rest.split_once('$')?;
    let (iterations, salt) = head.split_once(':')?;
    let (stored, server) = keys.split_once(':')?;
    let key = |text: &str| STANDARD.decode(text).ok().filter(|k| k.len() == digest::SHA256_OUTPUT_LEN);
    Some(VerifierParts {
        iterations: iterations.parse().ok()?,
        salt: STANDARD.decode(salt).ok()?,
        stored_key: key(stored)?,
        server_key: key(server)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_accepts_its_password_and_no_other() {
        for password in ["secret", "pässword", "a\u{00a0}b", "\u{0007}bell"] {
            let verifier = Verifier::new(password);
            assert_eq!(verifier.accepts(password), Some(true), "{password:?}");
            assert_eq!(verifier.accepts("other"), Some(false));
            assert_eq!(Verifier::parse(verifier.as_str()).as_ref(), Some(&verifier));
            assert!(!format!("{verifier:?}").contains("SCRAM"));
            let salted = Verifier::salted(password, b"a salt");
            assert_eq!((salted.accepts(password), salted.accepts("other")), (Some(true), Some(false)));
            assert_eq!(salted.salt(), b"a salt");
        }
    }

    #[test]
    fn a_verifier_with_too_many_iterations_is_not_checked() {
        let endless = Verifier::new("secret").0.replacen("4096", "2147483647", 1);
        assert_eq!(Verifier::parse(&endless).unwrap().accepts("secret"), None);
    }

    #[test]
    fn malformed_verifiers_are_rejected() {
        for text in ["", "md5abc", "SCRAM-SHA-256$x", "SCRAM-SHA-256$4096:c2FsdA==$a:b'; DROP ROLE x; --"] {
            assert_eq!(Verifier::parse(text), None, "{text:?}");
        }
    }
}
