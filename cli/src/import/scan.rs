//! All keys of a server, a batch at a time.

use super::caller::Caller;
use anyhow::bail;

const COUNT: &str = "1000";

/// A walk with SCAN through the databases that were in use when it began.
pub(super) struct Scan {
    databases: Vec<u32>,
    pattern: String,
    cursor: String,
}

impl Scan {
    pub(super) async fn begin(caller: &mut Caller, pattern: &str) -> anyhow::Result<Self> {
        let databases =
            caller.keyspace().await?.into_iter().map(|(database, _)| database).collect();
        Ok(Self { databases, pattern: pattern.to_owned(), cursor: "0".to_owned() })
    }

    /// Some keys, perhaps none, of one database; `None` at the end.
    pub(super) async fn next(
        &mut self,
        caller: &mut Caller,
    ) -> anyhow::Result<Option<(u32, Vec<Vec<u8>>)>> {
        let Some(&database) = self.databases.last() else { return Ok(None) };
        let words = ["SCAN", &self.cursor, "MATCH", &self.pattern, "COUNT", COUNT];
        let reply = caller.call(database, &words).await?;
        let Some([cursor, keys]) = reply.as_array() else { bail!("SCAN: {reply:?}") };
        self.cursor = String::from_utf8_lossy(cursor.as_bytes().unwrap_or(b"0")).into_owned();
        if self.cursor == "0" {
            self.databases.pop();
        }
        let keys = keys.as_array().unwrap_or_default().iter();
        Ok(Some((database, keys.filter_map(|key| key.as_bytes().map(<[u8]>::to_vec)).collect())))
    }
}

/// Deletes those keys like `pattern` that `goes` names by database and name.
pub(super) async fn delete(
    caller: &mut Caller,
    pattern: &str,
    goes: impl Fn(u32, &[u8]) -> bool,
) -> anyhow::Result<()> {
    let mut scan = Scan::begin(caller, pattern).await?;
    while let Some((database, mut keys)) = scan.next(caller).await? {
        keys.retain(|key| goes(database, key));
        caller.execute_all(database, &for_each(&keys, &["DEL"])).await?;
    }
    Ok(())
}

/// For key after key, each of these commands.
pub(super) fn for_each<'a>(keys: &'a [Vec<u8>], commands: &[&'a str]) -> Vec<[&'a [u8]; 2]> {
    keys.iter().flat_map(|key| commands.iter().map(move |name| [name.as_bytes(), key])).collect()
}
