//! Parses any bytes as each of a client's SCRAM messages.

#![no_main]

use session::scram::{ClientFinal, ClientFirst, InitialResponse, client_nonce};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let inner = InitialResponse::parse(data).ok().and_then(|response| response.data);
    if let Ok(first) = ClientFirst::parse(inner.unwrap_or(data)) {
        assert_eq!([first.gs2_header, first.bare].concat().as_bytes(), inner.unwrap_or(data));
        // The agent reads the nonce again, and writes it into its own message.
        assert_eq!(client_nonce(first.bare), Ok(first.nonce));
        assert!(first.nonce.bytes().all(|byte| byte.is_ascii_graphic() && byte != b','));
    }
    if let Ok(last) = ClientFinal::parse(data) {
        assert!(data.ends_with(last.proof.as_bytes()) && !last.nonce.contains(','));
    }
});
