//! Replies that list names, of which clients can make any number.

use crate::replies::TOO_LONG;
use holdfast_memory::growth_bytes_max;
use holdfast_proto::frame::FRAME_LEN_MAX;
use holdfast_proto::resp::encode;

/// An array of them, unless no frame would hold it, or the node not twice.
pub fn encode_names(reply: &mut Vec<u8>, names: &[impl AsRef<[u8]>]) {
    encode_names_within(reply, names, growth_bytes_max() as usize / 3);
}

fn encode_names_within(reply: &mut Vec<u8>, names: &[impl AsRef<[u8]>], bytes_max: usize) {
    /// Around each, at least.
    const FRAMING_BYTES: usize = 6;
    let bytes: usize = names.iter().map(|name| name.as_ref().len() + FRAMING_BYTES).sum();
    if bytes > bytes_max.min(FRAME_LEN_MAX) {
        return reply.extend_from_slice(TOO_LONG);
    }
    encode::array(reply, names.len());
    names.iter().for_each(|name| encode::bulk(reply, name.as_ref()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_no_frame_holds_are_not_copied() {
        let (name, mut reply) = (vec![b'k'; 1 << 20], Vec::new());
        encode_names(&mut reply, &vec![&name; FRAME_LEN_MAX / name.len() + 1]);
        assert_eq!(reply, TOO_LONG);
    }

    #[test]
    fn names_that_a_node_could_not_hold_are_not_listed() {
        let reply = |bytes_max| {
            let mut reply = Vec::new();
            encode_names_within(&mut reply, &["a", "b"], bytes_max);
            reply
        };
        assert_eq!([&reply(14)[..], &reply(13)], [b"*2\r\n$1\r\na\r\n$1\r\nb\r\n", TOO_LONG]);
    }
}
