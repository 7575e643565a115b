//! The bytes of a peer's connection: frames of protobuf messages, each behind its length.

use super::{invalid, payload};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use holdfast_platform::mtls::{Stream, WriteHalf};
use holdfast_platform::tcp::make_room;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1::{GroupMessage, PeerFrame, RaftMessage};
use prost::Message;
use std::io;
use tokio::io::AsyncReadExt;

/// Length of a frame's header: the length of its body, big endian.
const HEADER_LEN: usize = 4;
/// Payload put into one frame; a larger single message gets its own.
const FRAME_FILL: usize = 1 << 20;
/// The key of field 15, of four bytes.
const CHECKSUM_KEY: u8 = 15 << 3 | 5;
const TRAILER_LEN: usize = 5;

/// Whether frames of messages end with a checksum on this connection. That of TCP lets one damaged segment in 65,536 through, and
/// what is in a log stays there; TLS has a better one.
pub(super) fn has_checksums(stream: &WriteHalf) -> bool {
    stream.is_plain_tcp()
}

/// Frames of about [`FRAME_FILL`] each.
pub(super) fn encode(
    messages: impl Iterator<Item = GroupMessage>,
    checksums: bool,
    out: &mut BytesMut,
) {
    let mut messages = messages.peekable();
    let (mut frame, mut fill) = (PeerFrame::default(), 0);
    while let Some(message) = messages.next() {
        fill += payload(&message);
        frame.messages.push(message);
        if fill >= FRAME_FILL || messages.peek().is_none() {
            put_frame(out, &frame, checksums);
            frame.messages.clear();
            fill = 0;
        }
    }
}

pub(super) fn put_frame(out: &mut BytesMut, message: &impl Message, has_checksum: bool) {
    let len = message.encoded_len() + if has_checksum { TRAILER_LEN } else { 0 };
    out.reserve(HEADER_LEN + len);
    out.put_u32(u32::try_from(len).expect("a frame is bounded by its messages"));
    let start = out.len();
    message.encode(out).expect("space was reserved");
    if has_checksum {
        let trailer = trailer_of(&out[start..]);
        out.extend_from_slice(&trailer);
    }
}

fn trailer_of(body: &[u8]) -> [u8; TRAILER_LEN] {
    let [a, b, c, d] = crc32fast::hash(body).to_le_bytes();
    [CHECKSUM_KEY, a, b, c, d]
}

/// Appends the messages of a frame. A probe has neither those nor a checksum.
pub(super) fn decode(
    frame: Bytes,
    checksums: bool,
    out: &mut Vec<(ShardId, RaftMessage)>,
) -> io::Result<()> {
    let is_whole = || frame.split_last_chunk().is_some_and(|(body, end)| *end == trailer_of(body));
    if checksums && !frame.is_empty() && !is_whole() {
        tracing::warn!("a peer's message was damaged on its way");
        return Err(invalid("wrong checksum"));
    }
    let frame = PeerFrame::decode(frame).map_err(invalid)?;
    out.extend(frame.messages.into_iter().filter_map(|m| Some((ShardId(m.shard), m.message?))));
    Ok(())
}

pub(super) async fn read_frame(
    stream: &mut Stream,
    buf: &mut BytesMut,
    len_max: usize,
) -> io::Result<Bytes> {
    loop {
        if let Some(frame) = take_frame(buf, len_max)? {
            return Ok(frame);
        }
        if stream.read_buf(buf).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// A longer frame has its memory to itself.
const SHARING_LEN_MAX: usize = 4 << 20;

/// A complete frame at the front of `buf`. Reserves memory for the rest of an incomplete one only
/// step by step, as it arrives.
pub(super) fn take_frame(buf: &mut BytesMut, len_max: usize) -> io::Result<Option<Bytes>> {
    let Some(header) = buf.first_chunk::<HEADER_LEN>() else {
        // A node has few peers.
        make_room(buf, 64 << 10, || 1);
        return Ok(None);
    };
    let len = u32::from_be_bytes(*header) as usize;
    if len > len_max {
        return Err(invalid("frame too long"));
    }
    if buf.len() < HEADER_LEN + len {
        buf.reserve((HEADER_LEN + len - buf.len()).min(1 << 20));
        return Ok(None);
    }
    buf.advance(HEADER_LEN);
    let frame = buf.split_to(len).freeze();
    if len > SHARING_LEN_MAX {
        // Or a short entry behind it would hold all of its memory for as long as the log keeps that.
        *buf = BytesMut::from(&buf[..]);
    }
    Ok(Some(frame))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::FRAME_LEN_MAX;

    #[test]
    fn a_short_frame_does_not_hold_the_long_one_before_it() {
        let mut buf = BytesMut::new();
        for len in [SHARING_LEN_MAX + 1, 3] {
            buf.extend_from_slice(&(len as u32).to_be_bytes());
            buf.resize(buf.len() + len, 7);
        }
        let [long, short] = [(); 2].map(|()| take_frame(&mut buf, FRAME_LEN_MAX).unwrap().unwrap());
        assert!(long.is_unique());
        assert_eq!(short, [7; 3][..]);
    }
}
