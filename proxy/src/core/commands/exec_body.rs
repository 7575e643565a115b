//! The body of a [`RecordOp::Exec`](holdfast_proto::frame::RecordOp::Exec).

use bytes::{Buf, BufMut, Bytes};
use holdfast_proto::frame::Watch;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

const WATCH_LEN: usize = 12;

/// Each command is a RESP array.
pub(super) fn encode_exec(watches: impl Iterator<Item = Watch>, commands: &[Bytes]) -> Bytes {
    let mut body = Vec::with_capacity(6 + commands.iter().map(Bytes::len).sum::<usize>());
    body.put_u16_le(0);
    for Watch { index, version } in watches {
        body.put_u32_le(index);
        body.put_u64_le(version);
    }
    let count = (body.len() / WATCH_LEN) as u16;
    body[..2].copy_from_slice(&count.to_le_bytes());
    body.put_u32_le(commands.len() as u32);
    commands.iter().for_each(|command| body.put_slice(command));
    body.into()
}

/// The watches and commands of what [`encode_exec`] has written.
pub(super) fn decode_exec(mut body: Bytes) -> (Vec<Watch>, Vec<Bytes>) {
    let count = body.get_u16_le();
    let watch = |_| Watch { index: body.get_u32_le(), version: body.get_u64_le() };
    let watches = (0..count).map(watch).collect();
    body.advance(size_of::<u32>());
    let commands = std::iter::from_fn(|| {
        let len = parse_array(&body, &mut SmallVec::new()).ok()?;
        Some(body.split_to(len))
    });
    (watches, commands.collect())
}
