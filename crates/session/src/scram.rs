//! Parsers of a client's SCRAM messages (RFC 5802), for the proxy and for the agent. They accept what PostgreSQL
//! accepts, and leave base64 and all cryptography to their callers.

pub const MECHANISM: &str = "SCRAM-SHA-256";
pub const MECHANISM_PLUS: &str = "SCRAM-SHA-256-PLUS";

/// The most bytes of one message, as in PostgreSQL 17.
pub const MAX_MESSAGE: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    #[error("the SCRAM message is longer than {MAX_MESSAGE} bytes")]
    TooLong,
    #[error("client uses {0}, which is not supported")]
    Unsupported(&'static str),
}

impl Error {
    /// The SQLSTATE that PostgreSQL sends for this error.
    pub fn sqlstate(self) -> &'static str {
        match self {
            Self::Malformed(_) | Self::TooLong => "08P01",
            Self::Unsupported(_) => "0A000",
        }
    }
}

/// A `SASLInitialResponse`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InitialResponse<'a> {
    pub mechanism: &'a str,
    /// `None` if the client sends its first message only after an empty challenge.
    pub data: Option<&'a [u8]>,
}

impl<'a> InitialResponse<'a> {
    /// `body` is the message without its type and length.
    pub fn parse(body: &'a [u8]) -> Result<Self, Error> {
        let mut parts = body.splitn(2, |&byte| byte == 0);
        let mechanism = text(parts.next().unwrap_or_default())?;
        let (length, data) = (parts.next().and_then(<[u8]>::split_first_chunk))
            .ok_or(Error::Malformed("the initial response is incomplete"))?;
        match i32::from_be_bytes(*length) {
            -1 if data.is_empty() => Ok(Self { mechanism, data: None }),
            length if usize::try_from(length) == Ok(data.len()) => Ok(Self { mechanism, data: Some(data) }),
            _ => Err(Error::Malformed("the initial response has a wrong length")),
        }
    }
}

/// What a client says about channel binding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binding<'a> {
    /// `n`: the client does not use it.
    Unused,
    /// `y`: the client would use it, but saw no offer. A server that made one must refuse the login.
    NotOffered,
    /// `p=`: the client uses this type.
    Used(&'a str),
}

/// A `client-first-message`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientFirst<'a> {
    /// With both commas. The channel binding of [`ClientFinal`] begins with it.
    pub gs2_header: &'a str,
    pub binding: Binding<'a>,
    pub bare: &'a str,
    pub nonce: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Error> {
        const NO_HEADER: Error = Error::Malformed("the header is incomplete");
        let message = text(message)?;
        let (flag, rest) = message.split_once(',').ok_or(NO_HEADER)?;
        let (identity, bare) = rest.split_once(',').ok_or(NO_HEADER)?;
        let binding = match (flag, flag.strip_prefix("p=")) {
            ("n", _) => Binding::Unused,
            ("y", _) => Binding::NotOffered,
            (_, Some(name)) if is_printable(name) => Binding::Used(name),
            _ => return Err(Error::Malformed("the channel-binding flag is unknown")),
        };
        if identity.starts_with("a=") {
            return Err(Error::Unsupported("an authorization identity"));
        }
        let gs2_header = message.strip_suffix(bare).filter(|_| identity.is_empty()).ok_or(NO_HEADER)?;
        Ok(Self { gs2_header, binding, bare, nonce: client_nonce(bare)? })
    }
}

/// The nonce of a `client-first-message-bare`. Its user name is ignored, because the startup message has one.
pub fn client_nonce(bare: &str) -> Result<&str, Error> {
    let mut attributes = text(bare.as_bytes())?.split(',');
    if bare.starts_with("m=") {
        return Err(Error::Unsupported("a mandatory SCRAM extension"));
    }
    value(attributes.next(), "n=", "the user name is missing")?;
    let nonce = nonce(attributes.next())?;
    skip_extensions(attributes)?;
    Ok(nonce)
}

/// A `client-final-message`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ClientFinal<'a> {
    /// In base64.
    pub channel_binding: &'a str,
    /// The client's nonce followed by the server's.
    pub nonce: &'a str,
    /// In base64.
    pub proof: &'a str,
    /// The `client-final-message-without-proof`, which the proof signs.
    pub without_proof: &'a str,
}

impl<'a> ClientFinal<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Error> {
        const NO_PROOF: &str = "the proof is missing";
        let (without_proof, proof) = text(message)?.split_once(",p=").ok_or(Error::Malformed(NO_PROOF))?;
        if !is_printable(proof) {
            return Err(Error::Malformed("the message does not end with a proof"));
        }
        let mut attributes = without_proof.split(',');
        let channel_binding = value(attributes.next(), "c=", "the channel binding is missing")?;
        let nonce = nonce(attributes.next())?;
        skip_extensions(attributes)?;
        Ok(Self { channel_binding, nonce, proof, without_proof })
    }
}

/// Leaves out the proof, with which a reader of logs could test passwords.
impl std::fmt::Debug for ClientFinal<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientFinal").field("without_proof", &self.without_proof).finish_non_exhaustive()
    }
}

fn text(bytes: &[u8]) -> Result<&str, Error> {
    if bytes.len() > MAX_MESSAGE {
        return Err(Error::TooLong);
    }
    let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or(Error::Malformed("it is not text in UTF-8"))
}

fn is_printable(value: &str) -> bool {
    !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

fn value<'a>(attribute: Option<&'a str>, name: &str, missing: &'static str) -> Result<&'a str, Error> {
    attribute.and_then(|attribute| attribute.strip_prefix(name)).ok_or(Error::Malformed(missing))
}

fn nonce(attribute: Option<&str>) -> Result<&str, Error> {
    let nonce = value(attribute, "r=", "the nonce is missing")?;
    if is_printable(nonce) { Ok(nonce) } else { Err(Error::Malformed("the nonce is not printable")) }
}

fn skip_extensions<'a>(mut attributes: impl Iterator<Item = &'a str>) -> Result<(), Error> {
    let named =
        |attribute: &str| matches!(attribute.as_bytes(), [name, b'=', ..] if name.is_ascii_alphabetic());
    if attributes.all(named) { Ok(()) } else { Err(Error::Malformed("an attribute has no name")) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn splits_the_messages_of_a_login() {
        let response = InitialResponse::parse(b"SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc").unwrap();
        assert_eq!(response.mechanism, MECHANISM);
        let first = ClientFirst::parse(response.data.unwrap()).unwrap();
        assert_eq!((first.gs2_header, first.binding), ("n,,", Binding::Unused));
        assert_eq!((first.bare, first.nonce), ("n=,r=abc", "abc"));
        let bound = ClientFirst::parse(b"p=tls-server-end-point,,n=app,r=abc,x=1").unwrap();
        assert_eq!(bound.binding, Binding::Used("tls-server-end-point"));
        assert_eq!(InitialResponse::parse(b"X\0\xff\xff\xff\xff").unwrap().data, None);
        let last = ClientFinal::parse(b"c=biws,r=abcdef,x=1,p=cHJvb2Y=").unwrap();
        assert_eq!((last.channel_binding, last.nonce, last.proof), ("biws", "abcdef", "cHJvb2Y="));
        assert_eq!(last.without_proof, "c=biws,r=abcdef,x=1");
    }

    #[test]
    fn refuses_what_postgresql_refuses() {
        for message in
            ["", "n,", "x,,n=,r=a", "n,b,n=,r=a", "n,,r=a", "n,,n=,r=a b", "n,,n=,r=a,", "n,,n=\0,r=a"]
        {
            assert_eq!(ClientFirst::parse(message.as_bytes()).unwrap_err().sqlstate(), "08P01", "{message}");
        }
        for message in ["n,a=other,n=,r=a", "n,,m=x,n=,r=a"] {
            assert_eq!(ClientFirst::parse(message.as_bytes()).unwrap_err().sqlstate(), "0A000", "{message}");
        }
        for message in ["c=biws,r=a", "r=a,p=b", "c=biws,p=b", "c=biws,r=a,p=b,x=1", "c=biws,r=a,p="] {
            assert!(ClientFinal::parse(message.as_bytes()).is_err(), "{message}");
        }
        for body in [&b"X"[..], b"X\0\0\0\0", b"X\0\0\0\0\x02a", b"X\0\xff\xff\xff\xffa"] {
            assert!(InitialResponse::parse(body).is_err(), "{body:?}");
        }
        assert_eq!(client_nonce(&format!("n=,r={}", "a".repeat(MAX_MESSAGE))), Err(Error::TooLong));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2000,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_parts_of_a_damaged_message_add_up_to_it(
            message in "(n|y|p=t),,n=[aé]?,r=[a=]{1,3}(,x=1)?|c=biws,r=[a=]{1,3}(,x=1)?,p=[a=]{1,3}|S\0\0\0\0\x01a",
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
        ) {
            let mut bytes = message.into_bytes();
            for (place, byte) in damage {
                *place.get_mut(&mut bytes) = byte;
            }
            if let Ok(first) = ClientFirst::parse(&bytes) {
                prop_assert_eq!(&[first.gs2_header, first.bare].concat().into_bytes(), &bytes);
                prop_assert_eq!(client_nonce(first.bare), Ok(first.nonce));
            }
            if let Ok(last) = ClientFinal::parse(&bytes) {
                prop_assert_eq!(&[last.without_proof, ",p=", last.proof].concat().into_bytes(), &bytes);
            }
            if let Ok(InitialResponse { mechanism, data }) = InitialResponse::parse(&bytes) {
                prop_assert_eq!(mechanism.len() + 5 + data.map_or(0, <[u8]>::len), bytes.len());
            }
        }
    }
}
