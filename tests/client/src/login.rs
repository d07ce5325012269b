//! Reduces the CPU cost of logins, for a test client that runs on the same machine as the database.
//!
//! A SCRAM login costs the client 4096 rounds of hashing, about ten milliseconds on a small machine. That
//! work would slow the database down, especially when all clients reconnect at once. Real applications do it
//! on their own machines. So this module stores the same password again, hashed with only one round. Such a
//! weak hash is acceptable only for a disposable database.

use anyhow::{Context, Result};
use base64::Engine as _;
use ring::{digest, hmac};

use crate::session::Connector;

/// Stores the password of the connector's user again, with one round of hashing.
pub(crate) async fn make_cheap(connector: &Connector) -> Result<()> {
    let password = connector.target.password().context("the URI holds no password")?;
    let mut salt = [0; 16];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut salt)
        .map_err(|_| anyhow::anyhow!("no random numbers"))?;
    let statement = format!("ALTER ROLE CURRENT_USER PASSWORD '{}'", verifier(password, &salt));
    let stored = connector.open().await?.batch(&statement).await;
    stored.map_err(|failure| anyhow::anyhow!("store the password again: {failure:?}"))
}

/// Computes the SCRAM verifier (RFC 5803) with one round of hashing. It skips SCRAM's Unicode normalization
/// of the password, because our passwords are alphanumeric.
fn verifier(password: &[u8], salt: &[u8]) -> String {
    let mac = |key: &[u8], data: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data);
    let salted = mac(password, &[salt, &1_u32.to_be_bytes()].concat());
    let stored = digest::digest(&digest::SHA256, mac(salted.as_ref(), b"Client Key").as_ref());
    let server = mac(salted.as_ref(), b"Server Key");
    let text = |bytes: &[u8]| base64::engine::general_purpose::STANDARD.encode(bytes);
    format!("SCRAM-SHA-256$1:{}${}:{}", text(salt), text(stored.as_ref()), text(server.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_is_what_postgresql_17_stores_after_set_scram_iterations_1() {
        let salt = "VIrQ+paRIcgO52x1D+vmKg==";
        let stored =
            "7CMoPSRKbfV2pv73XN5rQRwQfgnmE75Dci0cE98Nuzg=:Hlt/8RVABzkwkn7NXXsfxgeiJ3YccM5FkELux+we+Ts=";
        let bytes = base64::engine::general_purpose::STANDARD.decode(salt).unwrap();
        assert_eq!(verifier(b"pencil", &bytes), format!("SCRAM-SHA-256$1:{salt}${stored}"));
    }
}
