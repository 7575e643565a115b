//! Payloads that no server writes: what `RESTORE` takes must be read back, whatever commands have done to it since.

use crate::common::Target;
use crate::scripts::Logged;

fn is_read_back(payload: &str, command: &str) -> bool {
    let byte = |at| u8::from_str_radix(&payload[at..at + 2], 16).expect("hexadecimal digits");
    let payload: Vec<u8> = (0..payload.len()).step_by(2).map(byte).collect();
    let mut ours = Logged::new();
    assert!(!ours.call(&[b"RESTORE", b"k", b"0", &payload]).is_error());
    assert!(!ours.run(command).is_error());
    let dump = ours.run("DUMP k");
    !ours.call(&[b"RESTORE", b"again", b"0", dump.as_bytes().expect("it is there")]).is_error()
}

#[test]
fn an_integer_as_text_does_not_come_twice() {
    assert!(is_read_back("10400d0d0000000200813102816102ff0a00ff6b2a4bc4bc4b88", "HSET k 1 b"));
    assert!(is_read_back("11400c0c00000002008131020101ff0a0037c51f87eb10050e", "ZADD k 2 1"));
}

#[test]
fn a_stream_with_long_flags_is_trimmed() {
    let payload = "0f01100000000000000001000000000000000040353500000014000301000101018166020001f1020003000100018176\
                   02040102010101000181760204010201020100018176020401ff030300000a00c02646517de8b489";
    assert!(is_read_back(payload, "XTRIM k MAXLEN 1"));
}
