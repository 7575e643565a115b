//! What a record of the log says to people, and whether it is what they look for.

use holdfast_engine::replay::Record;
use holdfast_proto::frame::{RecordOp, exec_commands};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::parse_array;
use holdfast_proto::{acl, command, glob};
use smallvec::SmallVec;

/// These concern every key of a database.
const ALL_KEYS: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// Each shard gets only its own keys of these.
const DIVIDED: [&str; 3] = ["del", "unlink", "mset"];
/// Of a command that is shown.
const ARGUMENTS_SHOWN: usize = 4;
const CHARACTERS_SHOWN: usize = 40;

/// A command as it stands in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Whose rights it had, where the log says so.
    pub user: Option<String>,
    pub database: u16,
    args: Vec<Vec<u8>>,
}

impl Command {
    /// The commands of a record: the writes of a transaction or script, and none of the shard's own.
    pub fn of(record: &Record<'_>) -> Vec<Self> {
        let one = |(database, body)| Self::parse(database, body);
        let database = record.header.db;
        match record.header.op {
            RecordOp::Effects => {
                holdfast_engine::replay::calls(record.body).filter_map(one).collect()
            }
            _ if record.header.worker == WorkerId::SHARD => Vec::new(),
            RecordOp::Command => one((database, record.body)).into_iter().collect(),
            RecordOp::Exec => exec_commands(record.body)
                .into_iter()
                .flatten()
                .filter_map(|body| one((database, body)))
                .collect(),
            _ => Vec::new(),
        }
    }

    fn parse(database: u16, body: &[u8]) -> Option<Self> {
        let mut args: SmallVec<&[u8], 8> = SmallVec::new();
        parse_array(body, &mut args).ok()?;
        let (caller, args) = acl::split_caller(&args);
        let user = caller.map(|caller| String::from_utf8_lossy(caller.name).into_owned());
        let args: Vec<_> = args.iter().map(|arg| arg.to_vec()).collect();
        (!args.is_empty()).then_some(Self { user, database, args })
    }

    /// In lower case.
    pub fn name(&self) -> String {
        String::from_utf8_lossy(&self.args[0]).to_ascii_lowercase()
    }

    /// Whether the two may be pieces of one command whose keys were divided among the shards.
    pub fn is_divided_like(&self, other: &Self) -> bool {
        let name = self.name();
        self.database == other.database && name == other.name() && DIVIDED.contains(&name.as_str())
    }

    /// Adds the keys of another shard's piece of the same command.
    pub(super) fn join(&mut self, piece: Self) {
        if self.is_divided_like(&piece) {
            self.args.extend(piece.args.into_iter().skip(1));
        }
    }

    /// Whether it concerns a key that matches the pattern.
    pub fn concerns(&self, pattern: &str) -> bool {
        if ALL_KEYS.contains(&self.name().as_str()) {
            return true;
        }
        let Some(spec) = command::lookup(&self.args[0]) else { return false };
        let keys = command::keys(spec, &self.args).unwrap_or_default();
        let mut keys = keys.iter().filter_map(|key| self.args.get(key.index as usize));
        keys.any(|key| glob::matches(pattern.as_bytes(), key))
    }

    /// Its beginning.
    pub fn text(&self) -> String {
        let show = |arg: &Vec<u8>| {
            let text = String::from_utf8_lossy(arg);
            let mut shown: String = text.escape_debug().take(CHARACTERS_SHOWN).collect();
            if text.chars().count() > CHARACTERS_SHOWN {
                shown.push('…');
            }
            shown
        };
        let mut words: Vec<String> = self.args.iter().take(ARGUMENTS_SHOWN).map(show).collect();
        words[0].make_ascii_uppercase();
        if self.args.len() > ARGUMENTS_SHOWN {
            words.push(format!("… ({} arguments)", self.args.len() - 1));
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::frame::RecordHeader;
    use holdfast_proto::resp::encode;
    use holdfast_proto::slot::Slot;

    fn body(command: &str) -> Vec<u8> {
        let (mut body, words) = (Vec::new(), command.split(' ').map(str::as_bytes));
        encode::command(&mut body, words.collect::<Vec<_>>().into_iter());
        body
    }

    fn record(worker: u64, number: u32, body: &[u8]) -> Record<'_> {
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 0,
            slot: Slot::default(),
            worker: WorkerId(worker),
            seq: 1,
            first_unacked: 1,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        Record { number, header, body }
    }

    fn commands(op: RecordOp, worker: WorkerId, body: &[u8]) -> Vec<Command> {
        let mut record = record(worker.0, 0, body);
        record.header.op = op;
        Command::of(&record)
    }

    #[test]
    fn a_command_is_found_by_its_keys() {
        let found = commands(RecordOp::Command, WorkerId(3), &body("del a user:1 b"));
        assert_eq!((found.len(), found[0].name().as_str()), (1, "del"));
        assert!(found[0].concerns("user:*") && !found[0].concerns("order:*"));
        assert_eq!(found[0].text(), "DEL a user:1 b");
        let all = commands(RecordOp::Command, WorkerId(3), &body("FlushAll"));
        assert!(all[0].concerns("user:*"));
        assert_eq!(commands(RecordOp::Expire, WorkerId::SHARD, &body("a b")), []);
        assert_eq!(commands(RecordOp::Command, WorkerId(3), b"nonsense"), []);
    }

    #[test]
    fn transactions_are_looked_into() {
        let mut exec = vec![1, 0];
        exec.extend([0; 12]);
        exec.extend(2u32.to_le_bytes());
        exec.extend(body("set a 1"));
        exec.extend(body("unlink user:1"));
        let found = commands(RecordOp::Exec, WorkerId(3), &exec);
        assert_eq!(found.iter().map(Command::name).collect::<Vec<_>>(), ["set", "unlink"]);
        assert_eq!(commands(RecordOp::Exec, WorkerId(3), &exec[..30]), []);
    }
}
