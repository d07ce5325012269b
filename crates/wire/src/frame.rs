//! Frames the messages that agents send and receive: a four-byte big-endian length, followed by JSON.

use std::io;

use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The longest message that either side sends or accepts, in bytes and without the length prefix.
pub const MAX_FRAME: usize = 64 * 1024;

/// Encodes one message with its length prefix.
///
/// # Errors
/// The message is longer than [`MAX_FRAME`].
pub fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(message)?;
    check_length(json.len(), "send")?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes(), json.as_slice()].concat())
}

/// Reads the JSON of the next message into `buffer`. The caller has to apply a timeout.
///
/// # Errors
/// The connection ended, or the message is longer than [`MAX_FRAME`]. The connection is unusable afterwards.
pub async fn read<'a>(from: &mut (impl AsyncRead + Unpin), buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let length = from.read_u32().await? as usize;
    check_length(length, "accept")?;
    buffer.resize(length, 0);
    from.read_exact(buffer).await?;
    Ok(buffer)
}

fn check_length(length: usize, verb: &str) -> io::Result<()> {
    if length > MAX_FRAME {
        let why = format!("a message of {length} bytes is too long to {verb}; the limit is {MAX_FRAME}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_round_trip_up_to_the_length_limit() {
        let (one, other) = ("x".repeat(MAX_FRAME - 2), "y");
        let wire = [encode(&one).unwrap(), encode(&other).unwrap()].concat();
        let (mut from, mut buffer) = (wire.as_slice(), Vec::new());
        assert_eq!(read(&mut from, &mut buffer).await.unwrap().len(), MAX_FRAME);
        assert_eq!(read(&mut from, &mut buffer).await.unwrap(), b"\"y\"");
        assert_eq!(read(&mut from, &mut buffer).await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);

        assert!(encode(&"x".repeat(MAX_FRAME - 1)).is_err());
        let endless = u32::MAX.to_be_bytes();
        let refused = read(&mut endless.as_slice(), &mut buffer).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }
}
