//! Which keys of a server change, by its keyspace notifications.

use crate::client::Connection;
use crate::load::call;
use anyhow::{bail, ensure};
use std::collections::{BTreeMap, BTreeSet};

/// By database.
pub(super) type Changed = BTreeMap<u32, BTreeSet<Vec<u8>>>;

/// A subscription to all key events.
pub(super) struct Events(Connection);

/// Refuses a server that says that it sends no events. Many services do not say.
pub(super) async fn check(server: &mut Connection) -> anyhow::Result<()> {
    let setting = server.call(&["CONFIG", "GET", "notify-keyspace-events"]).await?;
    if let Some([_, flags]) = setting.as_array() {
        let flags = flags.as_bytes().unwrap_or_default();
        ensure!(
            flags.contains(&b'E') && flags.contains(&b'A'),
            "it does not tell which keys change: run `CONFIG SET notify-keyspace-events EA` there"
        );
    }
    Ok(())
}

impl Events {
    pub(super) async fn subscribe(mut server: Connection) -> anyhow::Result<Self> {
        call(&mut server, &["PSUBSCRIBE", "__keyevent@*__:*"]).await?;
        Ok(Self(server))
    }

    /// The keys that changed between the last call and this one.
    pub(super) async fn take(&mut self) -> anyhow::Result<Changed> {
        let mut changed = Changed::new();
        // Its answer comes after all earlier events.
        let mut reply = self.0.call(&["PING"]).await?;
        while let Some([_, _, channel, key]) = reply.as_array() {
            let Some((database, key)) = channel.as_bytes().and_then(database).zip(key.as_bytes())
            else {
                bail!("an event is not understood: {reply:?}")
            };
            changed.entry(database).or_default().insert(key.to_vec());
            reply = self.0.reply().await?;
        }
        ensure!(!reply.is_error(), "PING: {reply:?}");
        Ok(changed)
    }
}

fn database(channel: &[u8]) -> Option<u32> {
    std::str::from_utf8(channel).ok()?.strip_prefix("__keyevent@")?.split_once("__")?.0.parse().ok()
}
