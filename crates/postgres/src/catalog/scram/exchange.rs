//! The server's side of one SCRAM-SHA-256 exchange (RFC 5802), for logins through the session proxy.

use std::num::NonZeroU32;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::error::Unspecified;
use ring::rand::SystemRandom;
use ring::{digest, hmac};

use super::{Verifier, VerifierParts, parts};

pub type Key = [u8; digest::SHA256_OUTPUT_LEN];

/// The lengths that PostgreSQL uses.
const NONCE_BYTES: usize = 18;
const SALT_BYTES: usize = 16;

/// What PostgreSQL shows in place of the verifier of a role that has none, so that nobody learns which roles
/// exist. A client can compare a direct login with one through the proxy, so both must show the same salt.
#[derive(Clone, Copy)]
pub(crate) struct Decoy<'a> {
    pub(crate) user: &'a str,
    /// The "mock authentication nonce" of the control file.
    pub(crate) nonce: &'a [u8],
    pub(crate) iterations: NonZeroU32,
}

pub(crate) struct Exchange {
    verifier: VerifierParts,
    client_first_bare: String,
    pub(crate) server_first: String,
    nonce: String,
}

/// The result of a correct proof. With these keys, the proxy can log in as the role.
pub struct Admission {
    pub server_final: String,
    pub client_key: Key,
    pub server_key: Key,
}

impl Exchange {
    /// Fails only if the system has no random numbers.
    pub(crate) fn begin(
        verifier: Option<&Verifier>,
        decoy: Decoy<'_>,
        client_first_bare: &str,
        client_nonce: &str,
    ) -> Result<Self, Unspecified> {
        let random = SystemRandom::new();
        let salt = digest::digest(&digest::SHA256, &[decoy.user.as_bytes(), decoy.nonce].concat());
        let unguessable = ring::rand::generate::<Key>(&random)?.expose();
        let decoy = VerifierParts {
            iterations: decoy.iterations,
            salt: salt.as_ref().iter().copied().take(SALT_BYTES).collect(),
            stored_key: unguessable.to_vec(),
            server_key: unguessable.to_vec(),
        };
        let verifier = verifier.and_then(|verifier| parts(verifier.as_str())).unwrap_or(decoy);
        let own_nonce = ring::rand::generate::<[u8; NONCE_BYTES]>(&random)?.expose();
        let nonce = format!("{client_nonce}{}", STANDARD.encode(own_nonce));
        let server_first =
            format!("r={nonce},s={},i={}", STANDARD.encode(&verifier.salt), verifier.iterations);
        Ok(Self { verifier, client_first_bare: client_first_bare.to_owned(), server_first, nonce })
    }

    /// Takes the parts of the client's final message. `None` unless they prove the password in this exchange.
    pub(crate) fn finish(self, without_proof: &str, nonce: &str, proof: &str) -> Option<Admission> {
        let mut client_key = Key::try_from(STANDARD.decode(proof).ok()?).ok()?;
        let signed = format!("{},{},{without_proof}", self.client_first_bare, self.server_first);
        let key = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let signature = hmac::sign(&key(&self.verifier.stored_key), signed.as_bytes());
        for (byte, mask) in client_key.iter_mut().zip(signature.as_ref()) {
            *byte ^= mask;
        }
        // Equal signatures mean equal keys, and `verify` compares them in constant time.
        let claimed = digest::digest(&digest::SHA256, &client_key);
        hmac::verify(&key(claimed.as_ref()), signed.as_bytes(), signature.as_ref()).ok()?;
        if nonce != self.nonce {
            return None;
        }
        let server_signature = hmac::sign(&key(&self.verifier.server_key), signed.as_bytes());
        let server_key = self.verifier.server_key.try_into().ok()?;
        Some(Admission {
            server_final: format!("v={}", STANDARD.encode(server_signature)),
            client_key,
            server_key,
        })
    }
}
