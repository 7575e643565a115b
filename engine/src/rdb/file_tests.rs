use super::super::FileWriter;
use super::*;
use crate::types::Value;
use crate::types::hash::Hash;
use crate::types::packed::Packed;
use crate::types::stream::StreamId;
use std::assert_matches;

/// A file without checksum.
fn file(magic: &str, parts: &[&[u8]]) -> Vec<u8> {
    [magic.as_bytes(), &parts.concat(), &[opcode::EOF], &[0; 8]].concat()
}

fn items(file: &[u8]) -> Result<Vec<FileItem>, Error> {
    let mut reader = FileReader::open(file)?;
    std::iter::from_fn(|| reader.next_item().transpose()).collect()
}

/// Names of keys, and what was said of those that have no place here.
fn names(file: &[u8]) -> Vec<String> {
    let name = |item: FileItem| match item {
        FileItem::Key(key) => String::from_utf8(key.name().to_vec()).unwrap(),
        FileItem::Library(code) => format!("library {}", String::from_utf8(code).unwrap()),
        FileItem::Unsupported(found) => {
            format!("{}: {}", String::from_utf8(found.key).unwrap(), found.what)
        }
    };
    items(file).unwrap().into_iter().map(name).collect()
}

const AFTER: &[u8] = &[0, 1, b'z', 1, b'1'];

/// The only deadline in a file with one key, as whoever gets the key will have it.
fn deadline(file: &[u8], later_ms: u64) -> Option<u64> {
    let Some(FileItem::Key(mut key)) = items(file).unwrap().into_iter().next() else { panic!() };
    key.prolong(later_ms);
    match payload::read(&key.dump(), 0, &EngineLimits::REDIS).unwrap() {
        Value::Hash(hash) => hash.get_dated(b"f").unwrap().1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn fields_expire_as_they_would_have() {
    let moment = 1004u64.to_le_bytes();
    let mut fields = Packed::new();
    [&b"f"[..], b"v", b"1004"].into_iter().for_each(|item| fields.push_back(item));
    let fields = fields.as_listpack();
    // The first moment, and how much later than that each other one is, plus one.
    let plain = [&[24, 1, b'h'][..], &1000u64.to_le_bytes(), &[1, 5, 1, b'f', 1, b'v']].concat();
    let packed = [&[25, 1, b'h'][..], &moment, &[fields.len() as u8], fields].concat();
    let valkey = [&[22, 1, b'h'][..], &[1, 1, b'f', 1, b'v'], &moment].concat();
    for (magic, hash) in [("REDIS0012", plain), ("REDIS0014", packed), ("VALKEY080", valkey)] {
        let file = file(magic, &[&hash, AFTER]);
        assert_eq!(names(&file), ["h", "z"], "{magic}");
        assert_eq!([deadline(&file, 0), deadline(&file, 50)], [Some(1004), Some(1054)], "{magic}");
    }
}

/// What restoring a backup comes down to: nothing that an engine has may be missing.
#[test]
fn checkpoints_are_whole() {
    let mut hash = Hash::new();
    hash.set(b"f", b"v", &EngineLimits::REDIS);
    hash.set_deadline(b"f", Some(77));
    let mut stream = crate::types::stream::Stream::default();
    stream.producers.get_or_insert_default().add(b"p", b"e", StreamId::new(5, 0));
    for value in [Value::Hash(hash), Value::Stream(Box::new(stream))] {
        let entry = Entry::new(b"k", value, None);
        let (mut out, mut strings) = (vec![entry.value().rdb_kind()], StringWriter::plain());
        strings.string(b"k", &mut out);
        entry.value().encode(&mut strings, &mut out);
        let read = items(&file("REDIS0012", &[&out])).unwrap();
        let [FileItem::Key(key)] = &read[..] else { panic!("{read:?}") };
        assert_eq!(key.dump(), payload::write_with(entry.value(), &mut strings));
    }
}

#[test]
fn modules_are_named_and_read_over() {
    // Nine letters of six bits, ten bits of version.
    let letter = |id: u64, letter: &u8| id << 6 | u64::from(letter - b'a' + 26);
    let id = b"vectorset".iter().fold(0, letter) << 10 | 1;
    let parts = [2, 7, 4, 0, 0, 0, 0, 0, 0, 0, 0, 5, 2, b'a', b'b', 0];
    let module = [&[0x81][..], &id.to_be_bytes(), &parts].concat();
    let value = [&[7, 1, b'v'][..], &module].concat();
    let beside = [&[243, 1][..], b"name", &parts].concat();
    let found = names(&file("REDIS0014", &[&value, &[247], &module, &beside, AFTER]));
    assert_eq!(found[0], "v: a value of the module vectorset");
    assert_eq!(found[1], ": data of the module vectorset");
    assert_eq!(found[2], ": what a module noted beside a key");
    assert_eq!(found[3], "z");
}

/// A stream of Redis 8.8 without entries, whose group has one pending entry, which belongs to nobody if it was
/// given back.
fn stream(given_back: bool, producers: u8) -> Vec<u8> {
    let id = [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 1];
    let group = match given_back {
        true => [&[1, 1, b'g', 9, 1, 1, 1][..], &id, &[5; 8], &[1], &[0], &[1], &id].concat(),
        false => [&[1, 1, b'g', 9, 1, 1, 0][..], &[0], &[0]].concat(),
    };
    let producer: &[u8] = if producers > 0 { &[1, b'p', 1, 1, b'i', 9, 1] } else { &[] };
    // No nodes, no entries; last, first and greatest deleted id; entries added.
    let log = [0, 0, 9, 1, 0, 0, 9, 1, 1];
    [&[27, 1, b's'][..], &log, &group, &[10, 10, producers], producer, &[1, 0]].concat()
}

#[test]
fn streams_of_newer_servers_are_read() {
    assert_eq!(names(&file("REDIS0014", &[&stream(false, 0), AFTER])), ["s", "z"]);
    let given_back = names(&file("REDIS0014", &[&stream(true, 0), AFTER]));
    assert_eq!(given_back, ["s", "z"]);
    assert_eq!(names(&file("REDIS0014", &[&stream(false, 1), AFTER])), ["s", "z"]);
}

#[test]
fn only_known_versions_are_opened() {
    for magic in ["REDIS0001", "REDIS0014", "VALKEY080", "VALKEY081"] {
        assert_eq!(names(&file(magic, &[AFTER])).len(), 1, "{magic}");
    }
    for magic in ["REDIS0000", "REDIS0015", "VALKEY079", "VALKEY082"] {
        assert_matches!(items(&file(magic, &[])), Err(Error::Version(_)), "{magic}");
    }
    assert_matches!(items(b"*1\r\n$4\r\nPING\r\n"), Err(Error::Corrupt(_)));
}

#[test]
fn what_is_written_is_read_back() {
    let mut writer = FileWriter::new(Vec::new(), 5000);
    writer.library(b"code").unwrap();
    let key = |database, name: &[u8], expires_ms| FileKey {
        database,
        expires_ms,
        entry: Entry::new_string(name, &[b'x'; 5000], None),
    };
    for (database, name, expires_ms) in [(0, b"a", None), (3, b"b", Some(77)), (3, b"c", None)] {
        writer.key(&key(database, name, expires_ms)).unwrap();
    }
    let file = writer.finish().unwrap();
    assert_eq!(names(&file), ["library code", "a", "b", "c"]);
    let read = items(&file).unwrap();
    let FileItem::Key(key) = &read[2] else { panic!("{read:?}") };
    assert_eq!((key.database, key.expires_ms), (3, Some(77)));
    let mut damaged = file.clone();
    let at = damaged.len() - 12;
    damaged[at] ^= 1;
    assert!(items(&damaged).is_err());
    assert_matches!(items(&file[..file.len() - 3]), Err(Error::Truncated));
}

#[test]
fn the_beginning_of_an_append_only_file_does_not_pass_for_all_of_it() {
    for name in [&b"\xfa\x0caof-preamble"[..], b"\xfa\x08aof-base"] {
        assert_eq!(names(&file("REDIS0009", &[name, b"\xc0\x00", AFTER])), ["z"]);
        let found = names(&file("REDIS0009", &[name, b"\xc0\x01", AFTER]));
        assert!(found[0].contains("append-only") && found[1] == "z", "{found:?}");
    }
}

#[test]
fn a_node_may_have_the_back_lengths_of_newer_servers() {
    for (len, back) in [(16_378u32, &b"\x7f\xff"[..]), (2_097_146, b"\x7f\xff\xff")] {
        let element = vec![b'x'; len as usize];
        let entries = [&[0xf0][..], &len.to_le_bytes(), &element, back, b"\x07\x01\xff"].concat();
        let total = entries.len() as u32 + 6;
        let node = [&total.to_le_bytes()[..], &[2, 0], &entries].concat();
        // One node, which is packed.
        let list = [&[18, 1, 2, 0x80][..], &total.to_be_bytes(), &node].concat();
        let mut input = Decoder::new(super::super::decode::Slice(&list[1..]));
        let read = value::read(list[0], &mut input, &EngineLimits::REDIS);
        assert_matches!(read, Ok(Value::List(list)) if list.len() == 2);
    }
}
