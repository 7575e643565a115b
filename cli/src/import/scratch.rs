//! An engine for single commands: what a command does to keys that live on different shards.

use super::stream::Command;
use anyhow::bail;
use bytes::{Bytes, BytesMut};
use holdfast_engine::{Engine, EngineConfig, Standalone};
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};

/// Knows only what it is told.
pub(super) struct Scratch(Standalone);

impl Scratch {
    pub(super) fn new(databases: u16, time_ms: u64) -> Self {
        let config = EngineConfig { databases, ..EngineConfig::default() };
        Self(Standalone::new(Engine::new(config), time_ms))
    }

    /// Hands its data over as an RDB file, in slices.
    pub(super) fn save(
        &mut self,
        write: impl FnMut(&[u8]) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        self.0.engine.write_checkpoint(write)
    }

    /// Executes a command; its error is one.
    pub(super) fn call(&mut self, database: u32, command: &[Bytes]) -> anyhow::Result<Value> {
        let database = u16::try_from(database)?;
        let mut body = Vec::new();
        encode::command(&mut body, command.iter().map(|word| &word[..]));
        let reply = self.0.call(database, &body);
        match decode(&mut BytesMut::from(&reply[..]))? {
            Some(Value::Error(text)) => bail!("{}", String::from_utf8_lossy(&text)),
            Some(value) => Ok(value),
            None => bail!("the command has no answer"),
        }
    }
}

/// What a command must become where its keys are on several shards: for each key, what it holds afterwards.
/// `before` has the value (as DUMP gives it) and the expiry of each key, `None` for one that is missing.
pub(super) fn effects(
    scratch: &mut Scratch,
    keys: &[(u32, Bytes)],
    before: &[Option<(Bytes, i64)>],
    commands: &[(u32, Command)],
) -> anyhow::Result<Vec<(u32, Command)>> {
    let word = Bytes::from_static;
    let restore = |key: &Bytes, payload: Bytes, expires: i64| {
        let expires = Bytes::from(expires.max(0).to_string());
        vec![word(b"RESTORE"), key.clone(), expires, payload, word(b"REPLACE"), word(b"ABSTTL")]
    };
    for ((database, key), value) in keys.iter().zip(before) {
        if let Some((payload, expires)) = value {
            scratch.call(*database, &restore(key, payload.clone(), *expires))?;
        }
    }
    for (database, command) in commands {
        scratch.call(*database, command)?;
    }
    let mut after = Vec::new();
    for ((database, key), before) in keys.iter().zip(before) {
        match scratch.call(*database, &[word(b"DUMP"), key.clone()])? {
            Value::Bulk(payload) => {
                let expires = scratch.call(*database, &[word(b"PEXPIRETIME"), key.clone()])?;
                let expires = expires.as_integer().unwrap_or(-1);
                if before.as_ref() != Some(&(payload.clone(), expires)) {
                    after.push((*database, restore(key, payload, expires)));
                }
            }
            _ if before.is_some() => after.push((*database, vec![word(b"DEL"), key.clone()])),
            _ => {}
        }
    }
    Ok(after)
}

#[cfg(test)]
mod tests {
    use super::super::stream::tests::command;
    use super::*;

    #[test]
    fn a_command_over_shards_becomes_what_it_leaves() {
        let mut source = Scratch::new(4, 1000);
        source.call(3, &command("RPUSH a 1 2 3")).unwrap();
        let payload = source.call(3, &command("DUMP a")).unwrap();
        let payload = Bytes::copy_from_slice(payload.as_bytes().unwrap());
        let keys = ["a", "b", "c"].map(|key| (3, Bytes::from(key)));
        let before = [Some((payload, 5000)), None, None];
        let commands = [(3, command("LMOVE a b RIGHT LEFT"))];
        let after = effects(&mut Scratch::new(4, 1000), &keys, &before, &commands).unwrap();
        assert_eq!(after.len(), 2, "nothing happened to c");
        let mut target = Scratch::new(4, 1000);
        for (database, command) in &after {
            target.call(*database, command).unwrap();
        }
        let list = |target: &mut Scratch, key| {
            target.call(3, &command(&format!("LRANGE {key} 0 -1"))).unwrap()
        };
        assert_eq!(list(&mut target, "a").as_array().unwrap().len(), 2);
        assert_eq!(list(&mut target, "b"), Value::Array(vec![Value::Bulk("3".into())]));
        assert_eq!(target.call(3, &command("PEXPIRETIME a")).unwrap(), Value::Integer(5000));
        let gone = [(3, command("RENAME a c"))];
        let after = effects(&mut Scratch::new(4, 1000), &keys, &before, &gone).unwrap();
        assert_eq!(after[0], (3, command("DEL a")));
        assert!(effects(&mut Scratch::new(4, 1000), &keys, &[None, None, None], &gone).is_err());
    }
}
