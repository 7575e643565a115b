//! What commands over several slots leave, kept in the cluster until all of it is done: it may have the only copy of a value.

use super::caller::Caller;
use super::marks::StreamId;
use super::stream::Command;
use anyhow::Context;
use bytes::BytesMut;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};

/// The last one of a stream.
pub(super) struct Journal {
    /// Where its commands end in the source's stream.
    pub(super) end: u64,
    /// With their databases. Each replaces or deletes a key, so they may be executed twice.
    pub(super) effects: Vec<(u32, Command)>,
}

impl Journal {
    pub(super) async fn read(
        caller: &mut Caller,
        stream: StreamId,
    ) -> anyhow::Result<Option<Self>> {
        let Value::Bulk(text) = caller.call(0, &["GET", &stream.journal()]).await? else {
            return Ok(None);
        };
        let mut text = BytesMut::from(&text[..]);
        let mut next = || {
            anyhow::Ok(decode(&mut text)?.and_then(|value| value.as_array().map(<[Value]>::to_vec)))
        };
        let head = next()?.unwrap_or_default();
        let name =
            String::from_utf8_lossy(head.first().and_then(Value::as_bytes).unwrap_or_default());
        let Some(Ok(end)) = name.strip_suffix(".0").map(str::parse) else { return Ok(None) };
        let mut effects = Vec::new();
        while let Some(words) = next()? {
            let mut words = words.into_iter().filter_map(|word| match word {
                Value::Bulk(word) => Some(word),
                _ => None,
            });
            let database = words.next().context("the journal is damaged")?;
            effects.push((std::str::from_utf8(&database)?.parse()?, words.collect()));
        }
        Ok(Some(Self { end, effects }))
    }

    pub(super) async fn write(&self, caller: &mut Caller, stream: StreamId) -> anyhow::Result<()> {
        let (mut text, name) = (Vec::new(), format!("{}.0", self.end));
        encode::command(&mut text, [name.as_bytes()].into_iter());
        for (database, command) in &self.effects {
            let database = database.to_string();
            let words: Vec<&[u8]> = std::iter::once(database.as_bytes())
                .chain(command.iter().map(|word| &word[..]))
                .collect();
            encode::command(&mut text, words.into_iter());
        }
        let key = stream.journal();
        let words: [&[u8]; 3] = [b"SET", key.as_bytes(), &text];
        caller.execute_all(0, &[words]).await
    }
}
