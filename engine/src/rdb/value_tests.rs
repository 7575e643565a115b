use super::super::{VERSION, crc64, payload, ziplist};
use super::*;
use crate::apply::digest::Digest;
use crate::memory::growth::{IN_ORDER, IN_TABLE};
use crate::rdb::container;
use crate::rdb::encode::{double, length};
use crate::types::hash::Hash;
use crate::types::list::{End, List};
use crate::types::packed::Packed;
use crate::types::stream::group::{Group, Pending};
use crate::types::stream::{Stream, StreamId};
use crate::types::zset::ZSet;
use proptest::prelude::*;
use std::assert_matches;

const REDIS: EngineLimits = EngineLimits::REDIS;
/// Nothing is small.
const BIG: EngineLimits = EngineLimits {
    list_max_listpack_bytes: 64,
    hash_max_listpack_entries: 0,
    set_max_intset_entries: 0,
    set_max_listpack_entries: 0,
    zset_max_listpack_entries: 0,
    ..REDIS
};

fn digest_of(value: &Value) -> [u8; 16] {
    let mut digest = Digest::new();
    reference(value).digest(&mut digest);
    digest.finish()
}

fn reference(value: &Value) -> ValueRef<'_> {
    match value {
        Value::Int(value) => ValueRef::Int(*value),
        Value::Str(bytes) => ValueRef::Str(bytes),
        Value::List(list) => ValueRef::List(list),
        Value::Set(set) => ValueRef::Set(set),
        Value::ZSet(zset) => ValueRef::ZSet(zset),
        Value::Hash(hash) => ValueRef::Hash(hash),
        Value::Stream(stream) => ValueRef::Stream(stream),
    }
}

/// A payload with a right footer.
fn signed(mut body: Vec<u8>) -> Vec<u8> {
    body.extend_from_slice(&VERSION.to_le_bytes());
    let crc = crc64::update(0, &body);
    body.extend_from_slice(&crc.to_le_bytes());
    body
}

fn read_body(body: &[u8]) -> Result<Value, Error> {
    crate::store::hash::enter(5);
    payload::read(&signed(body.to_vec()), 0, &REDIS)
}

fn string(bytes: &[u8], out: &mut Vec<u8>) {
    StringWriter::plain().string(bytes, out);
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        4 => prop::collection::vec(any::<u8>(), 0..30),
        2 => any::<i64>().prop_map(|value| value.to_string().into_bytes()),
        2 => (-100i64..100).prop_map(|value| value.to_string().into_bytes()),
        1 => prop::collection::vec(0u8..3, 0..500),
    ]
}

fn values() -> impl Strategy<Value = Value> {
    let limits = any::<bool>().prop_map(|big| if big { BIG } else { REDIS });
    let texts = prop::collection::vec(text(), 1..150);
    (0..6, texts, limits).prop_map(|(kind, texts, limits)| {
        crate::store::hash::enter(5);
        match kind {
            0 => Value::from_bytes(&texts.concat()),
            1 => {
                let mut list = List::new();
                texts.iter().for_each(|text| list.push(End::Back, text, &limits));
                Value::List(list)
            }
            2 => {
                let mut set = Set::new();
                texts.iter().for_each(|text| {
                    set.add(text, &limits);
                });
                Value::Set(set)
            }
            3 => {
                let mut zset = ZSet::new();
                for (i, text) in texts.iter().enumerate() {
                    let score = if i % 2 == 0 { text.len() as f64 } else { i as f64 / 7.0 };
                    zset.insert(text, score, &limits);
                }
                Value::ZSet(zset)
            }
            4 => Value::Stream(Box::new(stream_of(&texts))),
            _ => {
                let mut hash = Hash::new();
                for pair in texts.windows(2) {
                    hash.set(&pair[0], &pair[1], &limits);
                }
                hash.set(b"one", b"more", &limits);
                Value::Hash(hash)
            }
        }
    })
}

/// Entries, groups and pending entries that follow from the texts.
fn stream_of(texts: &[Vec<u8>]) -> Stream {
    let mut stream = Stream::default();
    let mut group = Group::new(b"group", StreamId::new(3, 1), None);
    for (at, text) in texts.iter().enumerate() {
        let id = StreamId::new(at as u64 / 4 + 1, at as u64 % 4);
        if text.len() % 3 == 0 {
            stream.log.append(id, &[text, text], &REDIS);
        } else {
            stream.log.append(id, &[b"field", text], &REDIS);
        }
        if text.len() % 2 == 0 {
            let (consumer, _) = group.see_consumer(&text[..text.len().min(1)], at as u64);
            group.consumer_mut(consumer).active_ms = (at % 3 > 0).then_some(at as u64);
            let pending =
                Pending { id, delivered_ms: at as u64, deliveries: 1, consumer: Some(consumer) };
            group.set_pending(pending);
        }
        if text.len() % 5 == 0 {
            stream.log.delete(&[id]);
        }
    }
    stream.groups_mut().insert(group);
    stream.groups_mut().insert(Group::new(b"", StreamId::MIN, Some(7)));
    stream
}

proptest! {
    #[test]
    fn values_round_trip(value in values(), big in any::<bool>()) {
        let payload = payload::write(reference(&value), 0, false);
        let limits = if big { BIG } else { REDIS };
        let back = payload::read(&payload, 0, &limits).unwrap();
        prop_assert_eq!(digest_of(&back), digest_of(&value));
    }

    #[test]
    fn damaged_values_do_no_harm(
        value in values(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let mut body = payload::write(reference(&value), 0, false);
        body.truncate(body.len() - 10);
        for (at, byte) in damage {
            let at = at.index(body.len());
            body[at] = byte;
        }
        if let Some(cut) = cut {
            body.truncate(cut.index(body.len()));
        }
        if let Ok(value) = payload::read(&signed(body), 0, &REDIS) {
            // What was accepted can be used and written.
            let again = payload::write(reference(&value), 0, false);
            let back = payload::read(&again, 0, &REDIS).unwrap();
            prop_assert_eq!(digest_of(&back), digest_of(&value));
        }
    }

    #[test]
    fn garbage_does_no_harm(kind in 0u8..22, rest in prop::collection::vec(any::<u8>(), 0..100)) {
        let mut body = vec![kind];
        body.extend_from_slice(&rest);
        // Whatever it says, it must not panic.
        let _ = read_body(&body);
    }
}

#[test]
fn claimed_counts_reserve_nothing() {
    for kind in [kind::LIST, kind::SET, kind::ZSET_2, kind::HASH, kind::LIST_QUICKLIST_2] {
        let mut body = vec![kind];
        length(u64::MAX, &mut body);
        body.extend_from_slice(b"\x01a");
        assert_matches!(read_body(&body), Err(Error::Truncated), "kind {kind}");
    }
}

#[test]
fn forms_of_older_versions() {
    let mut expected = List::new();
    for text in [&b"abc"[..], b"32767", b"0"] {
        expected.push(End::Back, text, &REDIS);
    }
    let expected = digest_of(&Value::List(expected));
    let elements: &[&[u8]] = &[b"\x03abc", b"\xc0\xff\x7f", b"\xf1"];
    let packed = ziplist::tests::build(elements);

    let mut linked = vec![kind::LIST];
    length(3, &mut linked);
    for text in [&b"abc"[..], b"32767", b"0"] {
        string(text, &mut linked);
    }
    assert_eq!(digest_of(&read_body(&linked).unwrap()), expected);

    let mut body = vec![kind::LIST_ZIPLIST];
    string(&packed, &mut body);
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);

    let mut body = vec![kind::LIST_QUICKLIST];
    length(2, &mut body);
    string(&ziplist::tests::build(&elements[..1]), &mut body);
    string(&ziplist::tests::build(&elements[1..]), &mut body);
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);

    let mut hash = Hash::new();
    hash.set(b"foo", b"bar", &REDIS);
    let expected = digest_of(&Value::Hash(hash));
    let mut body = vec![kind::HASH_ZIPMAP];
    string(b"\x01\x03foo\x03\x00bar\xff", &mut body);
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);
    let mut body = vec![kind::HASH_ZIPLIST];
    string(&ziplist::tests::build(&[b"\x03foo", b"\x03bar"]), &mut body);
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);

    let mut zset = ZSet::new();
    zset.insert(b"a", 1.5, &REDIS);
    zset.insert(b"b", f64::INFINITY, &REDIS);
    let expected = digest_of(&Value::ZSet(zset));
    let mut body = vec![kind::ZSET];
    length(2, &mut body);
    body.extend_from_slice(b"\x01b\xfe\x01a\x031.5");
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);
    let mut body = vec![kind::ZSET_ZIPLIST];
    string(&ziplist::tests::build(&[b"\x01a", b"\x031.5", b"\x01b", b"\x03inf"]), &mut body);
    assert_eq!(digest_of(&read_body(&body).unwrap()), expected);
}

#[test]
fn what_is_refused() {
    let odd = ziplist::tests::build(&[b"\x01a"]);
    let twice = ziplist::tests::build(&[b"\x01a", b"\xf1", b"\x01a", b"\xf2"]);
    for (kind, packed) in
        [(kind::HASH_ZIPLIST, &odd), (kind::HASH_ZIPLIST, &twice), (kind::ZSET_ZIPLIST, &twice)]
    {
        let mut body = vec![kind];
        string(packed, &mut body);
        assert_matches!(read_body(&body), Err(Error::Corrupt(_)));
    }
    let mut nan = vec![kind::ZSET_2, 1, 1, b'a'];
    double(f64::NAN, &mut nan);
    assert_matches!(read_body(&nan), Err(Error::Corrupt(_)));
    assert_matches!(read_body(&[kind::SET, 0]), Err(Error::Corrupt(_)));
    assert_matches!(read_body(&[kind::STREAM_LISTPACKS_2]), Err(Error::Truncated));
    assert_matches!(read_body(&[kind::MODULE_2]), Err(Error::NotSupported("modules")));
    assert_matches!(read_body(&[]), Err(Error::Truncated));
}

#[test]
fn an_element_that_comes_again_is_refused_in_every_encoding() {
    for count in [3, 100, 500, 600] {
        let names: Vec<_> =
            (0..count).map(|it| if it < 2 { format!("{it}") } else { format!("e{it}") }).collect();
        for (last, is_valid) in [("new", true), ("0", false), ("e2", false)] {
            let (mut set, mut hash) = (vec![kind::SET], vec![kind::HASH_METADATA_PRE_GA]);
            for body in [&mut set, &mut hash] {
                length(count + 1, body);
            }
            for (place, name) in names.iter().map(String::as_str).chain([last]).enumerate() {
                string(name.as_bytes(), &mut set);
                hash.push(place as u8 % 3);
                (0..2).for_each(|_| string(name.as_bytes(), &mut hash));
            }
            assert_eq!(
                [set, hash].map(|body| read_body(&body).is_ok()),
                [is_valid; 2],
                "{count}, {last}"
            );
        }
    }
}

#[test]
fn a_node_may_be_longer_than_a_string() {
    let mut body = vec![kind::STREAM_LISTPACKS_3, 1];
    string(&StreamId::MIN.to_bytes(), &mut body);
    super::super::encode::length(600 << 20, &mut body);
    assert_matches!(read_within(&body, usize::MAX), Err(Error::Truncated));
}

#[test]
fn the_longest_string_that_bitfield_makes_is_read() {
    let mut body = vec![kind::STRING];
    super::super::encode::length((512 << 20) + 8, &mut body);
    assert_matches!(read_within(&body, usize::MAX), Err(Error::Truncated));
}

#[test]
fn the_padding_of_a_score_is_not_kept() {
    let (mut pairs, score) = (Packed::new(), format!("1.{}", "0".repeat(1000)));
    pairs.extend([&b"member"[..], score.as_bytes()].into_iter());
    let mut body = vec![kind::ZSET_LISTPACK];
    string(pairs.as_listpack(), &mut body);
    let value = read_body(&body).unwrap();
    assert!(payload::write_with(reference(&value), &mut StringWriter::plain()).len() < 100);
}

#[test]
fn the_latest_deadline_of_a_field_outlasts_a_step_of_the_clock() {
    let mut body = vec![kind::HASH_METADATA_PRE_GA, 1];
    super::super::encode::length((1 << 48) - 2, &mut body);
    string(b"field", &mut body);
    string(b"value", &mut body);
    let value = read_body(&body).unwrap();
    let written = payload::write(reference(&value), 5000, false);
    // As a checkpoint is read.
    let mut input = Decoder::new(super::super::decode::Slice(&written[1..]));
    (input.clock_ahead_ms, input.is_own) = (5000, true);
    let again = super::read(written[0], &mut input, &REDIS).unwrap();
    assert_eq!(digest_of(&again), digest_of(&value));
}

#[test]
fn a_huge_node_of_a_list_is_taken_apart() {
    let mut node = Packed::new();
    node.extend(std::iter::repeat_n(&b"element"[..], 70_000));
    let mut body = vec![kind::LIST_QUICKLIST_2, 1, container::PACKED as u8];
    string(node.as_listpack(), &mut body);
    let value = read_body(&body).unwrap();
    assert_eq!(reference(&value).aggregate_len(), Some(70_000));
    let written = payload::write_with(reference(&value), &mut StringWriter::plain());
    assert_ne!(written[1], 1, "the number of nodes");
}

#[test]
fn a_consumer_seen_at_the_latest_time_is_the_same_after_a_checkpoint() {
    // No entries, one group, one consumer.
    let mut body = vec![kind::STREAM_LISTPACKS, 0, 0, 0, 0, 1, 1, b'g', 0, 0, 0, 1, 1, b'c'];
    body.extend_from_slice(&u64::MAX.to_le_bytes());
    body.push(0);
    let Value::Stream(stream) = read_body(&body).unwrap() else { panic!("no stream") };
    let group = stream.group(b"g").unwrap();
    assert_eq!(group.consumers().map(|it| it.active_ms).collect::<Vec<_>>(), [None]);
}

fn read_within(body: &[u8], room: usize) -> Result<Value, Error> {
    crate::store::hash::enter(5);
    payload::read_within(&signed(body.to_vec()), crate::LEVEL, 0, &REDIS, room)
}

#[test]
fn elements_without_room_are_not_made() {
    const LEN: usize = 3000;
    // Each number is followed by a 0 for each further item of an element.
    let items = |width: usize| {
        (0..LEN * width).map(move |at| if at % width == 0 { at.to_string() } else { "0".into() })
    };
    let one_by_one = |kind, width| {
        let mut body = vec![kind];
        length(LEN as u64, &mut body);
        items(width).for_each(|item| match kind {
            // A score in text is never a special form.
            kind::ZSET => body.extend([&[item.len() as u8], item.as_bytes()].concat()),
            _ => string(item.as_bytes(), &mut body),
        });
        body
    };
    let packed = |head: &[u8], width| {
        let (mut body, mut packed) = (head.to_vec(), Packed::new());
        items(width).for_each(|item| packed.push_back(item.as_bytes()));
        string(packed.as_listpack(), &mut body);
        body
    };
    for (body, each) in [
        (one_by_one(kind::SET, 1), IN_TABLE),
        (one_by_one(kind::HASH, 2), IN_TABLE),
        (one_by_one(kind::ZSET, 2), IN_ORDER),
        (packed(&[kind::SET_LISTPACK], 1), IN_TABLE),
        (packed(&[kind::HASH_LISTPACK], 2), IN_TABLE),
        (packed(&[kind::HASH_LISTPACK_EX_PRE_GA], 3), IN_TABLE),
        (packed(&[kind::ZSET_LISTPACK], 2), IN_ORDER),
    ] {
        let refused = read_within(&body, LEN * each - 1);
        assert_matches!(refused, Err(Error::NoRoom), "kind {}", body[0]);
        let value = read_within(&body, LEN * each).unwrap();
        assert_eq!(reference(&value).aggregate_len(), Some(LEN));
    }
}

#[test]
fn a_long_element_is_unpacked_only_with_room_for_its_copy() {
    const LEN: usize = 20 << 20;
    let mut text = Vec::new();
    StringWriter::compressing().string(&vec![b'x'; LEN], &mut text);
    let set = [&[kind::SET, 1][..], &text].concat();
    assert_matches!(read_within(&set, LEN + (1 << 20)), Err(Error::NoRoom));
    assert!(read_within(&set, LEN + (5 << 20)).is_ok());
    assert!(read_within(&[&[kind::STRING][..], &text].concat(), LEN).is_ok());
}

proptest! {
    /// Or a value would be refused that fits.
    #[test]
    fn a_payload_needs_no_more_room_than_its_value_takes(value in values()) {
        let payload = payload::write(reference(&value), 0, false);
        // The elements of a packed value are counted as those of a table.
        let room = reference(&value).memory() + crate::types::PACKED_MAX * crate::memory::growth::IN_ORDER;
        prop_assert!(payload::read_within(&payload, crate::LEVEL, 0, &BIG, room).is_ok());
    }
}
