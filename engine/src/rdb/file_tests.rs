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
    assert_eq!(
        found,
        ["v: a value of the module vectorset", ": what a module noted beside a key", "z"]
    );
}

#[test]
fn an_error_has_its_key_and_offset() {
    let long = [&[0, 1, b'l', 0x80][..], &5_000_000u32.to_be_bytes(), &vec![0; 5_000_000]].concat();
    for (magic, kind) in [("REDIS0017", 34), ("VALKEY081", 23)] {
        let file = file(magic, &[&long, &[254, 3, kind, 1, b'k']]);
        let mut reader = FileReader::open(&file[..]).unwrap();
        reader.next_item().unwrap();
        assert_eq!(reader.position(), "at byte 5000017, after key \"l\" of database 0");
        assert_matches!(reader.next_item(), Err(Error::Type(found)) if found == kind);
        assert_eq!(reader.position(), "at byte 5000022, in key \"k\" of database 3");
    }
}

/// Whether `RESTORE` takes it in log entries of format versions 35 and 36.
fn is_restored(body: &[u8], version: u16) -> [bool; 2] {
    let mut dump = [body, &version.to_le_bytes()].concat();
    dump.extend(super::super::crc64::update(0, &dump).to_le_bytes());
    [35, 36].map(|level| {
        payload::read_within(&dump, level, 0, &EngineLimits::REDIS, usize::MAX).is_ok()
    })
}

#[test]
fn payloads_of_newer_servers_are_restored_from_format_version_36_on() {
    for (version, expected) in
        [(15, [true; 2]), (17, [false, true]), (81, [false, true]), (18, [false; 2])]
    {
        assert_eq!(is_restored(&[0, 1, b'v'], version), expected, "{version}");
    }
    // No entries, and a length of 3.
    assert_eq!(is_restored(&[19, 0, 3, 9, 1, 0, 0, 9, 1, 3, 0], 10), [false, true]);
    let entries =
        [&b"\x07\x01\xf0"[..], &16_378u32.to_le_bytes(), &[b'x'; 16_378], b"\x7f\xff\xff"];
    let total = entries.concat().len() as u32 + 6;
    let hash = [&[16, 0x80][..], &total.to_be_bytes(), &total.to_le_bytes(), &[2, 0]].concat();
    assert_eq!(is_restored(&[hash, entries.concat()].concat(), 14), [false, true]);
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
    for magic in ["REDIS0001", "REDIS0017", "VALKEY080", "VALKEY081"] {
        assert_eq!(names(&file(magic, &[AFTER])).len(), 1, "{magic}");
    }
    for magic in ["REDIS0000", "REDIS0018", "REDIS0080", "VALKEY079", "VALKEY082"] {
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
