//! What a source sends its replicas after the snapshot: commands, each at a place in one long stream of bytes.

use bytes::{Buf, Bytes, BytesMut};
use holdfast_proto::resp::reply::{ReplyScanner, Value};

/// A command with its name.
pub(super) type Command = Vec<Bytes>;

/// What takes effect at once: a command, or a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unit {
    /// Where the stream is after it.
    pub(super) end: u64,
    /// The database that is selected after it.
    pub(super) selected: u32,
    /// Each in its database. Empty: nothing to do but to know that the stream has come so far.
    pub(super) commands: Vec<(u32, Command)>,
    /// The source asks how far we are.
    pub(super) asks: bool,
}

/// Cuts the stream into units.
pub(super) struct StreamReader {
    buffer: BytesMut,
    scanner: ReplyScanner,
    offset: u64,
    database: u32,
    /// Between MULTI and EXEC.
    transaction: Option<Vec<(u32, Command)>>,
}

impl StreamReader {
    /// For what follows after `offset`, where `database` was selected.
    pub(super) fn new(offset: u64, database: u32) -> Self {
        let (buffer, scanner) = (BytesMut::new(), ReplyScanner::default());
        Self { buffer, scanner, offset, database, transaction: None }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// How far it has read, unless that is within a transaction.
    pub(super) fn offset_at_rest(&self) -> Option<u64> {
        self.transaction.is_none().then_some(self.offset)
    }

    /// The next unit; `None` when more bytes are needed.
    pub(super) fn next_unit(&mut self) -> Result<Option<Unit>, String> {
        loop {
            // Signs of life.
            while self.buffer.first() == Some(&b'\n') {
                self.buffer.advance(1);
                self.offset += 1;
            }
            // An annotation in an append-only file.
            if self.buffer.first() == Some(&b'#') {
                let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') else {
                    return Ok(None);
                };
                self.buffer.advance(end);
                self.offset += end as u64;
                continue;
            }
            let len = self.buffer.len();
            let read = self.scanner.decode(&mut self.buffer);
            let read = read.map_err(|error| format!("the source's stream is damaged: {error}"))?;
            let Some(value) = read else { return Ok(None) };
            self.offset += (len - self.buffer.len()) as u64;
            if let Some(unit) = self.take(words(value)?) {
                return Ok(Some(unit));
            }
        }
    }

    fn take(&mut self, command: Command) -> Option<Unit> {
        let name = command[0].to_ascii_uppercase();
        let mut asks = false;
        match name.as_slice() {
            b"SELECT" => {
                let number = command.get(1).and_then(|word| std::str::from_utf8(word).ok());
                self.database = number.and_then(|word| word.parse().ok()).unwrap_or(u32::MAX);
            }
            b"MULTI" => self.transaction = Some(Vec::new()),
            b"EXEC" => {
                let commands = self.transaction.take().unwrap_or_default();
                return Some(self.unit(commands, false));
            }
            b"PING" => {}
            b"REPLCONF" => asks = true,
            _ => match &mut self.transaction {
                Some(commands) => commands.push((self.database, command)),
                None => return Some(self.unit(vec![(self.database, command)], false)),
            },
        }
        // Within a transaction there is no place to go on from.
        self.transaction.is_none().then(|| self.unit(Vec::new(), asks))
    }

    fn unit(&self, commands: Vec<(u32, Command)>, asks: bool) -> Unit {
        Unit { end: self.offset, selected: self.database, commands, asks }
    }
}

fn words(value: Value) -> Result<Command, String> {
    let Value::Array(words) = value else { return Err("the source sends no commands".to_owned()) };
    let word = |word| match word {
        Value::Bulk(word) => Ok(word),
        _ => Err("the source sends no commands".to_owned()),
    };
    let words = words.into_iter().map(word).collect::<Result<Command, String>>()?;
    if words.is_empty() { Err("the source sends an empty command".to_owned()) } else { Ok(words) }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use holdfast_proto::resp::encode;

    /// A command as it stands in a stream.
    pub(crate) fn encoded(text: &str) -> Vec<u8> {
        let mut out = Vec::new();
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        encode::command(&mut out, words.into_iter());
        out
    }

    pub(crate) fn command(text: &str) -> Command {
        text.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    fn units(reader: &mut StreamReader) -> Vec<Unit> {
        std::iter::from_fn(|| reader.next_unit().unwrap()).collect()
    }

    #[test]
    fn commands_know_their_database_and_place_at_every_cut() {
        let parts =
            ["SELECT 3", "SET a 1", "PING", "MULTI", "INCR a", "SELECT 0", "INCR b", "EXEC"];
        let mut bytes: Vec<u8> = parts.iter().flat_map(|part| encoded(part)).collect();
        bytes.splice(0..0, *b"\n\n");
        bytes.extend(encoded("REPLCONF GETACK *"));
        for cut in 0..bytes.len() {
            let mut reader = StreamReader::new(1000, 7);
            reader.push(&bytes[..cut]);
            let mut found = units(&mut reader);
            reader.push(&bytes[cut..]);
            found.extend(units(&mut reader));
            let end = 1000 + bytes.len() as u64;
            let commands: Vec<_> = found.iter().flat_map(|unit| unit.commands.clone()).collect();
            let expected = [(3, "SET a 1"), (3, "INCR a"), (0, "INCR b")];
            assert_eq!(commands, expected.map(|(db, text)| (db, command(text))));
            assert_eq!(
                found[1].end,
                1002 + (encoded(parts[0]).len() + encoded(parts[1]).len()) as u64
            );
            let transaction = found.iter().find(|unit| unit.commands.len() == 2).unwrap();
            assert_eq!(transaction.selected, 0);
            let last = found.last().unwrap();
            assert_eq!((last.end, last.asks), (end, true));
        }
    }

    #[test]
    fn what_is_no_command_ends_the_import() {
        for wrong in ["+OK\r\n", "*0\r\n", "*1\r\n:5\r\n", "?\r\n"] {
            let mut reader = StreamReader::new(0, 0);
            reader.push(wrong.as_bytes());
            assert!(reader.next_unit().is_err(), "{wrong:?}");
        }
    }
}
