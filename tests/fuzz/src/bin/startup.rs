//! Parses any first packet. What the proxy passes on must be read in the same way again.

#![no_main]

use session::startup::{Packet, body_length};

fn parse_again(packet: &[u8]) -> Packet {
    let (header, body) = packet.split_first_chunk().expect("a length");
    assert_eq!(body_length(*header).ok(), Some(body.len()));
    Packet::parse(body).expect("the proxy's own packet")
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = data.first_chunk().map(|header| body_length(*header));
    match Packet::parse(data) {
        Ok(Packet::Startup(startup)) => {
            let _ = startup.negotiation();
            let Packet::Startup(sent) = parse_again(&startup.for_server()) else { panic!("another packet") };
            assert_eq!((&sent.user, &sent.database), (&startup.user, &startup.database));
            assert_eq!(sent.for_server(), startup.for_server());
        }
        Ok(Packet::Cancel(key) | Packet::ForwardedCancel(key)) => {
            assert!(
                matches!(parse_again(&key.request()), Packet::Cancel(sent) if sent.bytes() == key.bytes())
            );
        }
        Ok(Packet::SslRequest | Packet::GssEncryptionRequest) => {}
        Err(error) => assert!(!error.to_string().contains('\0')),
    }
});
