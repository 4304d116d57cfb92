//! Message framing: a four-byte little-endian length, then one protobuf message.

use prost::Message;
use proto::framing::{Framing, TooLong};

/// Maximum size of a frame between agent and executor. The largest message is a start request, and the kernel
/// limits arguments plus environment to 2 MiB (`ARG_MAX`).
pub const FRAME_BYTES_MAX: usize = 4 << 20;
const FRAMING: Framing = Framing::new(FRAME_BYTES_MAX);

/// An error that makes the rest of a frame stream unusable.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("frame of {bytes} bytes exceeds the limit of {FRAME_BYTES_MAX}")]
    TooLong { bytes: usize },
    /// The bytes are not a message of the expected type.
    #[error("cannot decode frame")]
    Undecodable(#[source] prost::DecodeError),
}

impl From<TooLong> for FrameError {
    fn from(error: TooLong) -> Self {
        Self::TooLong { bytes: error.bytes }
    }
}

/// Appends `message` to `out` as one frame.
///
/// # Errors
/// [`FrameError::TooLong`] if the message exceeds the frame limit. `out` is left unchanged.
pub fn encode<M: Message>(message: &M, out: &mut Vec<u8>) -> Result<(), FrameError> {
    Ok(FRAMING.append(out, &message.encode_to_vec())?)
}

/// Removes and returns the first complete message in `buffer`. Returns `None` if more bytes are needed.
///
/// # Errors
/// Fails if the frame is too long or cannot be decoded. The caller must then close the connection.
pub fn decode<M: Message + Default>(buffer: &mut bytes::BytesMut) -> Result<Option<M>, FrameError> {
    let Some(body) = FRAMING.take(buffer)? else { return Ok(None) };
    M::decode(&body[..]).map(Some).map_err(FrameError::Undecodable)
}

#[cfg(test)]
mod tests {
    use super::super::{List, Request, RequestBody, Response};
    use super::*;

    #[test]
    fn frames_decode_when_split_at_any_byte() {
        let mut wire = Vec::new();
        for seq in 1..4 {
            encode(
                &Request {
                    seq,
                    body: Some(RequestBody::List(List { after: seq * 1000, ..List::default() })),
                },
                &mut wire,
            )
            .unwrap();
        }
        for cut in 0..wire.len() {
            let mut buffer = bytes::BytesMut::from(&wire[..cut]);
            let mut seen = Vec::new();
            while let Some(request) = decode::<Request>(&mut buffer).unwrap() {
                seen.push(request.seq);
            }
            buffer.extend_from_slice(&wire[cut..]);
            while let Some(request) = decode::<Request>(&mut buffer).unwrap() {
                seen.push(request.seq);
            }
            assert_eq!(seen, [1, 2, 3], "cut at {cut}");
        }
    }

    #[test]
    fn oversized_and_invalid_frames_are_errors() {
        let mut oversized = bytes::BytesMut::from(&u32::MAX.to_le_bytes()[..]);
        assert!(matches!(decode::<Response>(&mut oversized), Err(FrameError::TooLong { .. })));
        let mut garbage = bytes::BytesMut::from(&[3, 0, 0, 0, 0xff, 0xff, 0xff][..]);
        assert!(matches!(decode::<Response>(&mut garbage), Err(FrameError::Undecodable(_))));
    }
}
