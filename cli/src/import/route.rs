//! Which slots a command of the source concerns, and what it must be turned into where they are several.

use super::expiry;
use super::marks::is_own;
use super::parking::parked;
use super::stream::Command;
use bytes::Bytes;
use holdfast_proto::command::{self, flag};
use holdfast_proto::placement::Placement;
use holdfast_proto::slot::Slot;

/// Part of a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// All keys are in one slot.
    Slot { slot: Slot, database: u32, command: Command },
    /// Has no key, and concerns all.
    All { database: u32, command: Command },
    /// Its keys are in several slots or databases, and it cannot be done one after the other.
    Several { database: u32, command: Command, keys: Vec<(u32, Bytes)> },
}

/// A command that ends the import, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// Nothing here can do what the source did.
    Unknown(String),
    /// Everything must be fetched anew.
    Anew(&'static str),
}

/// Turns a command into steps for a cluster that places keys like this.
pub(super) fn route(
    placement: &Placement,
    database: u32,
    mut command: Command,
) -> Result<Vec<Step>, Refused> {
    let name = String::from_utf8_lossy(&command[0]).to_lowercase();
    let unknown = || Refused::Unknown(name.to_uppercase());
    let spec = command::resolve(&command[0], command.get(1).map(|word| &word[..]));
    let spec = spec.map_err(|_| unknown())?;
    match spec.name {
        // Messages are not data.
        "publish" | "spublish" => return Ok(Vec::new()),
        // It has only noted the count that it found.
        "pfcount" => return Ok(Vec::new()),
        "swapdb" => return Err(Refused::Anew("SWAPDB")),
        // Which keys it reads is not known before.
        "sort" if command.iter().skip(2).any(|word| word.contains(&b'*')) => {
            return Err(Refused::Anew("SORT with a pattern and STORE"));
        }
        "flushall" | "flushdb" => return Ok(vec![Step::All { database, command }]),
        name if name.starts_with("function|") => return Ok(vec![Step::All { database, command }]),
        name if name.starts_with("script|") => return Ok(Vec::new()),
        _ if !spec.flags.has(flag::WRITE) || spec.flags.has(flag::NOSCRIPT) => {
            return Err(unknown());
        }
        "eval" | "evalsha" | "fcall" => return Err(unknown()),
        _ => {}
    }
    if !prepare(spec.name, &mut command) {
        return Ok(Vec::new());
    }
    let keys = command::keys(spec, &command).map_err(|_| unknown())?;
    for at in keys.iter().map(|key| key.index as usize) {
        if is_own(&command[at]) {
            command[at] = parked(&command[at]).into_owned().into();
        }
    }
    let keys: Vec<Bytes> = keys.iter().map(|key| command[key.index as usize].clone()).collect();
    let slot_of = |key: &Bytes| placement.slot_of(database as u16, key);
    let slot = keys.first().map(slot_of).ok_or_else(unknown)?;
    let other = other_database(spec.name, &command);
    if other.is_none() && keys.iter().all(|key| slot_of(key) == slot) {
        return Ok(vec![Step::Slot { slot, database, command }]);
    }
    let one = |words: Vec<Bytes>| Step::Slot { slot: slot_of(&words[1]), database, command: words };
    Ok(match spec.name {
        "del" | "unlink" => {
            command[1..].iter().map(|key| one(vec![command[0].clone(), key.clone()])).collect()
        }
        // A source passes on only what it did: MSETNX has set them.
        "mset" | "msetnx" => {
            let set = Bytes::from_static(b"SET");
            let pair =
                |[key, value]: &[Bytes; 2]| one(vec![set.clone(), key.clone(), value.clone()]);
            command[1..].as_chunks().0.iter().map(pair).collect()
        }
        _ => {
            let written = other.zip(keys.last().cloned());
            let mut keys: Vec<_> =
                keys.into_iter().map(|key| (database, key)).chain(written).collect();
            keys.sort_unstable();
            keys.dedup();
            vec![Step::Several { database, command, keys }]
        }
    })
}

/// Turns what a source has logged into what a client may send, and puts its expiries off. False if it has changed nothing there.
pub(super) fn prepare(name: &str, command: &mut Command) -> bool {
    if matches!(name, "xadd" | "xtrim") {
        let id_at = drop_spent_options(command);
        // It has made no id: that was an idempotent one which it knew already.
        if command.get(id_at).is_some_and(|id| id.ends_with(b"*")) {
            return false;
        }
    }
    expiry::delay(name, command);
    true
}

/// Whether a command, named in upper case, is one of a module, or of Redis's arrays, vector sets or rate limiters.
pub(super) fn is_of_foreign_type(name: &str) -> bool {
    name.contains('.') || ["AR", "V", "GCRA"].iter().any(|family| name.starts_with(family))
}

/// A source makes the trimming and the id of an `XADD` exact, but leaves options in it that no client may give with those.
/// Returns where the options end.
fn drop_spent_options(command: &mut Command) -> usize {
    let mut at = 2;
    while let [option, value, rest @ ..] = command.get(at..).unwrap_or_default() {
        match option.to_ascii_uppercase().as_slice() {
            b"MAXLEN" | b"MINID" => at += 2 + usize::from(matches!(&value[..], b"=" | b"~")),
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => at += 1,
            b"LIMIT" | b"IDMPAUTO" => drop(command.drain(at..at + 2)),
            b"IDMP" if !rest.is_empty() => drop(command.drain(at..at + 3)),
            _ => break,
        }
    }
    at
}

/// The database in which MOVE or COPY writes its last key.
fn other_database(name: &str, command: &Command) -> Option<u32> {
    let at = match name {
        "move" => 2,
        "copy" => {
            4 + command.get(3..)?.iter().rposition(|word| word.eq_ignore_ascii_case(b"DB"))?
        }
        _ => return None,
    };
    std::str::from_utf8(command.get(at)?).ok()?.parse().ok()
}

/// The keys of a command that was routed.
pub(super) fn keys(command: &Command) -> impl Iterator<Item = Bytes> + use<> {
    let spec = command::resolve(&command[0], command.get(1).map(|word| &word[..]));
    let found = spec.ok().and_then(|spec| command::keys(spec, command).ok()).unwrap_or_default();
    let keys: Vec<Bytes> = found.iter().map(|key| command[key.index as usize].clone()).collect();
    keys.into_iter()
}

#[cfg(test)]
mod tests {
    use super::super::stream::tests::command;
    use super::*;
    use std::assert_matches;

    fn steps(text: &str) -> Result<Vec<Step>, Refused> {
        route(&Placement::default(), 3, command(text))
    }

    fn texts(steps: &[Step]) -> Vec<String> {
        let text = |command: &Command| {
            let words: Vec<_> = command.iter().map(|word| String::from_utf8_lossy(word)).collect();
            words.join(" ")
        };
        let step = |step: &Step| match step {
            Step::Slot { slot, database: 3, command } => {
                assert_eq!(*slot, Slot::of_key(&keys(command).next().unwrap()));
                text(command)
            }
            Step::All { command, .. } => format!("all: {}", text(command)),
            Step::Several { command, keys, .. } => format!("{}: {}", keys.len(), text(command)),
            other => panic!("{other:?}"),
        };
        steps.iter().map(step).collect()
    }

    #[test]
    fn only_what_cannot_be_done_by_parts_stays_whole() {
        for (given, expected) in [
            ("SET a 1", &["SET a 1"][..]),
            ("MSET a 1 b 2", &["SET a 1", "SET b 2"]),
            ("DEL a b c", &["DEL a", "DEL b", "DEL c"]),
            ("RENAME {a}1 {a}2", &["RENAME {a}1 {a}2"]),
            ("RENAME a b", &["2: RENAME a b"]),
            ("SUNIONSTORE a b a c", &["3: SUNIONSTORE a b a c"]),
            ("MOVE a 1", &["2: MOVE a 1"]),
            ("COPY a a DB 1 REPLACE", &["2: COPY a a DB 1 REPLACE"]),
            ("FLUSHDB", &["all: FLUSHDB"]),
            ("PUBLISH a b", &[]),
            ("PFCOUNT a", &[]),
            ("XADD s MAXLEN = 9 LIMIT 5 1-1 LIMIT 5", &["XADD s MAXLEN = 9 1-1 LIMIT 5"]),
            ("XADD s NOMKSTREAM IDMP p i 1-1 f v", &["XADD s NOMKSTREAM 1-1 f v"]),
            ("XADD s IDMPAUTO p MAXLEN ~ 9 * f v", &[]),
            ("XTRIM s MINID = 1-1 LIMIT 5", &["XTRIM s MINID = 1-1"]),
        ] {
            assert_eq!(texts(&steps(given).unwrap()), expected, "{given}");
        }
    }

    #[test]
    fn what_is_not_known_is_named() {
        assert_eq!(steps("JSON.SET a $ 1"), Err(Refused::Unknown("JSON.SET".to_owned())));
        assert_eq!(steps("EVAL x 0"), Err(Refused::Unknown("EVAL".to_owned())));
        assert_matches!(steps("SORT a BY weight:* STORE b"), Err(Refused::Anew(_)));
        assert_eq!(steps("SWAPDB 0 1"), Err(Refused::Anew("SWAPDB")));
    }

    #[test]
    fn no_command_of_a_supported_type_passes_for_a_foreign_one() {
        assert!(["ARSET", "VADD", "JSON.SET"].into_iter().all(is_of_foreign_type));
        for spec in command::all() {
            assert!(!is_of_foreign_type(&spec.name.to_uppercase()), "{}", spec.name);
        }
    }

    #[test]
    fn keys_expire_much_later() {
        let later = expiry::LATER_MS + 5000;
        for (given, expected) in [
            ("SET pxat pxat PXAT 5000", format!("SET pxat pxat PXAT {later}")),
            ("HPEXPIREAT a 5000 FIELDS 1 f", format!("HPEXPIREAT a {later} FIELDS 1 f")),
            ("HSETEX a PXAT 5000 FIELDS 1 f 1", format!("HSETEX a PXAT {later} FIELDS 1 f 1")),
            ("HSETEX a FIELDS 1 pxat 1", "HSETEX a FIELDS 1 pxat 1".to_owned()),
            ("MSETEX 1 px 1 PXAT 5000", format!("MSETEX 1 px 1 PXAT {later}")),
            ("SET a b", "SET a b".to_owned()),
            ("PEXPIREAT a 5000", format!("PEXPIREAT a {later}")),
            ("PEXPIRE a 5000", format!("PEXPIRE a {later}")),
            ("PSETEX a 5000 1", format!("PSETEX a {later} 1")),
            ("EXPIRE a 5", format!("EXPIRE a {}", later / 1000)),
            ("SETEX a 5 1", format!("SETEX a {} 1", later / 1000)),
            ("RESTORE a 5000 x ABSTTL", format!("RESTORE a {later} x ABSTTL")),
            ("RESTORE a 0 x ABSTTL", "RESTORE a 0 x ABSTTL".to_owned()),
        ] {
            assert_eq!(texts(&steps(given).unwrap()), [expected]);
        }
    }
}
