//! The client's side of SCRAM-SHA-256 (RFC 5802), from the keys instead of a password.

use std::io;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac};
use session::scram::{MECHANISM, MECHANISM_PLUS};
use wire::proxy::Key;
use zeroize::{Zeroize as _, Zeroizing};

use super::LoginError;

/// The codes of the `Authentication` messages.
pub(crate) const OK: u32 = 0;
pub(crate) const SASL: u32 = 10;
pub(crate) const SASL_CONTINUE: u32 = 11;
pub(crate) const SASL_FINAL: u32 = 12;

pub(crate) const END_POINT: &str = "tls-server-end-point";

/// The keys are on the heap, so that moving this value leaves no copy behind.
pub(crate) struct Keys {
    client: Zeroizing<Vec<u8>>,
    server: Zeroizing<Vec<u8>>,
}

impl Keys {
    /// Overwrites its arguments.
    pub(crate) fn take(client: &mut Key, server: &mut Key) -> Self {
        let keys = Self { client: client.0.to_vec().into(), server: server.0.to_vec().into() };
        client.0.zeroize();
        server.0.zeroize();
        keys
    }

    /// Tells passwords apart, and is of no use for a login.
    pub(crate) fn fingerprint(&self) -> digest::Digest {
        digest::digest(&digest::SHA256, &self.server)
    }
}

pub(super) struct Exchange {
    mechanism: &'static str,
    header: String,
    end_point: Vec<u8>,
    user: &'static str,
    nonce: String,
}

/// The text that the server has to sign.
pub(super) struct Signature(String);

impl Exchange {
    /// `mechanisms` is the server's offer.
    pub(super) fn begin(mechanisms: &[u8], end_point: Option<&[u8]>) -> Result<Self, LoginError> {
        let offers = |name: &str| mechanisms.split(|&byte| byte == 0).any(|offer| offer == name.as_bytes());
        let (mechanism, header, end_point) = match end_point {
            Some(end_point) if offers(MECHANISM_PLUS) => {
                (MECHANISM_PLUS, format!("p={END_POINT},,"), end_point)
            }
            _ if !offers(MECHANISM) => return Err(LoginError::Method),
            Some(_) => (MECHANISM, "y,,".to_owned(), &[][..]),
            None => (MECHANISM, "n,,".to_owned(), &[][..]),
        };
        let mut nonce = [0; 18];
        SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("no random numbers"))?;
        // PostgreSQL takes the user from the startup message.
        Ok(Self {
            mechanism,
            header,
            end_point: end_point.to_vec(),
            user: "",
            nonce: BASE64_STANDARD.encode(nonce),
        })
    }

    fn first_bare(&self) -> String {
        format!("n={},r={}", self.user, self.nonce)
    }

    pub(super) fn initial_response(&self) -> Vec<u8> {
        let first = self.header.clone() + &self.first_bare();
        let length = u32::try_from(first.len()).unwrap_or(u32::MAX).to_be_bytes();
        [self.mechanism.as_bytes(), &[0], &length, first.as_bytes()].concat()
    }

    /// Returns the `client-final-message`.
    pub(super) fn answer(&self, server_first: &[u8], keys: &Keys) -> Result<(String, Signature), LoginError> {
        let server_first = str::from_utf8(server_first).map_err(|_| LoginError::Protocol)?;
        let nonce = server_first.split(',').next().and_then(|nonce| nonce.strip_prefix("r="));
        let nonce = nonce.filter(|nonce| nonce.starts_with(&self.nonce)).ok_or(LoginError::Unproved)?;
        let binding = BASE64_STANDARD.encode([self.header.as_bytes(), &self.end_point].concat());
        let without_proof = format!("c={binding},r={nonce}");
        let signed = format!("{},{server_first},{without_proof}", self.first_bare());
        let stored_key =
            hmac::Key::new(hmac::HMAC_SHA256, digest::digest(&digest::SHA256, &keys.client).as_ref());
        let signature = hmac::sign(&stored_key, signed.as_bytes());
        let proof: Vec<u8> =
            keys.client.iter().zip(signature.as_ref()).map(|(key, mask)| key ^ mask).collect();
        Ok((format!("{without_proof},p={}", BASE64_STANDARD.encode(proof)), Signature(signed)))
    }
}

impl Signature {
    pub(super) fn verify(&self, server_final: &[u8], keys: &Keys) -> Result<(), LoginError> {
        let signature = server_final.strip_prefix(b"v=").and_then(|text| BASE64_STANDARD.decode(text).ok());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &keys.server);
        hmac::verify(&key, self.0.as_bytes(), &signature.unwrap_or_default())
            .map_err(|_| LoginError::Unproved)
    }
}

#[cfg(test)]
mod tests {
    use ring::pbkdf2;

    use super::*;

    #[test]
    fn the_example_of_rfc_7677_is_reproduced_and_a_false_server_is_noticed() {
        let (mut salted, salt) = ([0; 32], BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap());
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, 4096.try_into().unwrap(), &salt, b"pencil", &mut salted);
        let key = |name| {
            Key(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &salted), name).as_ref().try_into().unwrap())
        };
        let keys = Keys::take(&mut key(b"Client Key"), &mut key(b"Server Key"));
        let exchange = Exchange::begin(b"SCRAM-SHA-256\0\0", None).unwrap();
        let exchange = Exchange { user: "user", nonce: "rOprNGfwEbeRWgbNEkqO".to_owned(), ..exchange };

        let first = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        let (last, signature) = exchange.answer(first, &keys).unwrap();
        assert!(last.ends_with(",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="), "{last}");
        signature.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", &keys).unwrap();
        for forged in ["v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=", "v=", "e=other-error"] {
            assert!(signature.verify(forged.as_bytes(), &keys).is_err(), "{forged}");
        }
        assert!(exchange.answer(b"r=another,s=,i=1", &keys).is_err());
    }

    #[test]
    fn the_channel_is_bound_whenever_both_sides_can() {
        let header =
            |offer: &str, end_point| Exchange::begin(offer.as_bytes(), end_point).ok().map(|it| it.header);
        let (both, end_point) = ("SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0", Some(&b"abc"[..]));
        assert_eq!(header(both, end_point).unwrap(), "p=tls-server-end-point,,");
        assert_eq!(header(both, None).unwrap(), "n,,");
        assert_eq!(header("SCRAM-SHA-256\0\0", end_point).unwrap(), "y,,");
        assert_eq!(header("OAUTHBEARER\0\0", end_point), None);
    }
}
