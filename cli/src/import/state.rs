//! What an import keeps in the cluster that it fills: whose it is, how far it is, and what others want of it.

use super::caller::{Caller, OUTAGE_MAX};
use super::lineage::{Lineage, Server};
use super::marks::{OWN, StreamId};
use super::queues::Place;
use super::source::Known;
use crate::load::FENCE;
use crate::load::fill::{Setbacks, is_out_of_memory};
use anyhow::{Context, ensure};
use holdfast_platform::clock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Where an import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// The snapshot goes in. What is there is of no use yet.
    #[default]
    Filling,
    /// Every change follows within moments.
    Following,
    /// Everything is there, and keys get back the moments at which they expire.
    Finishing,
    /// The source has nothing that is not here.
    Finished,
    /// Something could not be done: what is there differs from the source.
    Broken,
}

impl Phase {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Filling, "filling"),
        (Self::Following, "following"),
        (Self::Finishing, "finishing"),
        (Self::Finished, holdfast_proto::migration::IMPORT_FINISHED.1),
        (Self::Broken, "broken"),
    ];

    pub(super) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(phase, _)| *phase == self).map_or("", |(_, name)| name)
    }
}

/// The fields of the key [`StreamId::state`] in database 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(super) stream: StreamId,
    /// The slots of the source, if it is one of a cluster.
    pub(super) slots: String,
    /// The cluster's co-location rules. What is done beyond `place` is marked in the slots that these gave.
    pub(super) rules: String,
    /// Those that the cluster had before the import, with commas between their names, if that is known.
    pub(super) libraries: Option<String>,
    /// Those of the source that the cluster gets at the end.
    pub(super) settings: BTreeMap<String, String>,
    /// Whether fields of hashes expire; known from [`Phase::Finishing`] on.
    pub(super) field_expiry: bool,
    /// In [`Phase::Finishing`]: no loss of power takes the import back to an earlier phase, so clients may write.
    pub(super) synced: bool,
    /// Host and port.
    pub(super) source: String,
    /// That one or its successor, once something has come from it.
    pub(super) server: Server,
    pub(super) phase: Phase,
    /// The source's history, and the place up to which everything is done. Empty: there is no such place.
    pub(super) history: String,
    pub(super) place: Place,
    /// Which process does it, and when it last said so (ms of the cluster's clock).
    pub(super) owner: String,
    pub(super) heard_ms: u64,
    /// What the source has sent beyond `place`, bytes, and for how long that has been so.
    pub(super) behind_bytes: u64,
    pub(super) behind_ms: u64,
    /// The cluster's, before the snapshot went in.
    pub(super) setbacks: Setbacks,
    /// What is wrong, or what came of it.
    pub(super) note: String,
}

impl State {
    /// Where to go on; `None`: with a snapshot.
    pub(super) fn known(&self) -> Option<Known> {
        let goes_on = self.phase == Phase::Following && !self.history.is_empty();
        goes_on.then(|| Known { history: self.history.clone(), offset: self.place.offset })
    }

    pub(super) fn lineage(&self) -> Lineage {
        Lineage {
            server: self.server.clone(),
            history: self.history.clone(),
            offset: self.place.offset,
        }
    }

    /// Of all streams; none if there is no import.
    pub(super) async fn read_all(caller: &mut Caller) -> anyhow::Result<Vec<Self>> {
        let mut states = Vec::new();
        while let Some(state) = Self::read(caller, StreamId(states.len())).await? {
            states.push(state);
        }
        Ok(states)
    }

    async fn read(caller: &mut Caller, stream: StreamId) -> anyhow::Result<Option<Self>> {
        let reply = caller.call(0, &["HGETALL", &stream.state()]).await?;
        let fields = reply.as_array().unwrap_or_default();
        let text = |at: usize| String::from_utf8_lossy(fields[at].as_bytes().unwrap_or_default());
        let fields: BTreeMap<String, String> = (0..fields.len() / 2)
            .map(|pair| (text(2 * pair).into_owned(), text(2 * pair + 1).into_owned()))
            .collect();
        Self::parse(&fields)
    }

    fn parse(fields: &BTreeMap<String, String>) -> anyhow::Result<Option<Self>> {
        let Some(phase) = fields.get("phase") else { return Ok(None) };
        let known = Phase::ALL.iter().find(|(_, name)| name == phase);
        let text = |name: &str| fields.get(name).cloned().unwrap_or_default();
        let number = |name: &str| text(name).parse().unwrap_or_default();
        let mut state = Self {
            stream: StreamId(number("stream") as usize),
            slots: text("slots"),
            rules: text("rules"),
            libraries: fields.get("libraries").filter(|names| *names != "?").cloned(),
            settings: serde_json::from_str(&text("settings")).unwrap_or_default(),
            field_expiry: text("field_expiry") == "true",
            synced: text("synced") == "true",
            source: text("source"),
            server: Server {
                address: fields.get("server").cloned().unwrap_or_else(|| text("source")),
                run_id: text("run_id"),
            },
            phase: known.context("the state of the import is not understood")?.0,
            history: text("history"),
            place: Place { offset: number("offset"), database: number("database") as u32 },
            owner: text("owner"),
            heard_ms: number("heard_ms"),
            behind_bytes: number("behind_bytes"),
            behind_ms: number("behind_ms"),
            setbacks: Setbacks(text("setbacks")),
            note: text("note"),
        };
        // See `give_up`.
        if state.phase == Phase::Following && !fields.contains_key("offset") {
            state.phase = Phase::Broken;
            "the cluster has run out of memory".clone_into(&mut state.note);
        }
        Ok(Some(state))
    }

    fn fields(&self) -> [(&'static str, String); 20] {
        [
            ("stream", self.stream.0.to_string()),
            ("slots", self.slots.clone()),
            ("rules", self.rules.clone()),
            ("libraries", self.libraries.clone().unwrap_or_else(|| "?".to_owned())),
            ("settings", serde_json::json!(self.settings).to_string()),
            ("field_expiry", self.field_expiry.to_string()),
            ("synced", self.synced.to_string()),
            ("source", self.source.clone()),
            ("server", self.server.address.clone()),
            ("run_id", self.server.run_id.clone()),
            ("phase", self.phase.name().to_owned()),
            ("history", self.history.clone()),
            ("offset", self.place.offset.to_string()),
            ("database", self.place.database.to_string()),
            ("owner", self.owner.clone()),
            ("heard_ms", self.heard_ms.to_string()),
            ("behind_bytes", self.behind_bytes.to_string()),
            ("behind_ms", self.behind_ms.to_string()),
            ("setbacks", self.setbacks.0.clone()),
            ("note", self.note.clone()),
        ]
    }

    /// Writes it with a sign of life, unless another process has taken the import over.
    pub(super) async fn renew(&mut self, caller: &mut Caller) -> anyhow::Result<()> {
        self.heard_ms = caller.time_ms().await?;
        self.write_own(caller).await
    }

    /// The same without a sign of life.
    pub(super) async fn write_own(&self, caller: &mut Caller) -> anyhow::Result<()> {
        self.as_owner(caller, 0, &self.command()).await.map(drop)
    }

    /// Leaves no place to go on from: the marks may be beyond a command that has failed.
    pub(super) async fn give_up(&mut self, caller: &mut Caller, why: String) -> anyhow::Result<()> {
        (self.phase, self.note) = (Phase::Broken, why);
        match self.renew(caller).await {
            // A full cluster still takes this.
            Err(error) if is_out_of_memory(&error) => {
                self.as_owner(caller, 0, &["HDEL", &self.stream.state(), "offset"]).await.map(drop)
            }
            written => written,
        }
    }

    /// FLUSHALL or FLUSHDB, which may take the state too.
    pub(super) async fn flush(&self, caller: &mut Caller, only: Option<u32>) -> anyhow::Result<()> {
        let command = if only.is_some() { "FLUSHDB" } else { "FLUSHALL" };
        let owned = self.as_owner(caller, only.unwrap_or(0), &[command]).await?;
        if clock::monotonic() < owned + FENCE && caller.execute_once(0, &self.command()).await? {
            return Ok(());
        }
        self.write_own(caller).await
    }

    /// Writes it in place of one that was read with the `former` owner. `None`: there was none, nor any other key.
    pub(super) async fn write_over(
        &self,
        caller: &mut Caller,
        former: Option<&str>,
    ) -> anyhow::Result<()> {
        self.as_heir(caller, former, 0, &self.command()).await.map(drop)
    }

    /// A write that may be executed twice, unless another process has taken the import over.
    pub(super) async fn as_owner<A: AsRef<[u8]>>(
        &self,
        caller: &mut Caller,
        database: u32,
        words: &[A],
    ) -> anyhow::Result<Duration> {
        self.as_heir(caller, Some(&self.owner), database, words).await
    }

    /// Each attempt follows a fresh look at the owner: this process may have been suspended or cut off while another one has
    /// finished the import. Says when the last look was.
    async fn as_heir<A: AsRef<[u8]>>(
        &self,
        caller: &mut Caller,
        former: Option<&str>,
        database: u32,
        words: &[A],
    ) -> anyhow::Result<Duration> {
        let begun = clock::monotonic();
        loop {
            let asked = clock::monotonic();
            let owner = caller.call(0, &["HGET", &self.stream.state(), "owner"]).await?;
            ensure!(
                [former, Some(&self.owner)]
                    .map(|it| it.map(str::as_bytes))
                    .contains(&owner.as_bytes()),
                "another process has taken the import over, or its key `{OWN}` was flushed or evicted"
            );
            // An import that is finished leaves no state either. INFO is quick, however many databases there are.
            if owner.as_bytes().is_none() && self.stream == StreamId(0) {
                ensure!(
                    caller.target().keys_in_info().await? == 0,
                    "the cluster has keys already; it must be empty"
                );
            }
            let is_fresh = clock::monotonic() < asked + FENCE / 3;
            if is_fresh && caller.execute_once(database, words).await? {
                return Ok(asked);
            }
            ensure!(asked < begun + OUTAGE_MAX, "the cluster does not take the import's writes");
        }
    }

    fn command(&self) -> Vec<String> {
        let mut words = vec!["HSET".to_owned(), self.stream.state()];
        for (name, value) in self.fields() {
            words.extend([name.to_owned(), value]);
        }
        words
    }
}

/// What the followers of an import have seen of [`is_to_finish`]. One that has stopped for it waits for the others, so they
/// stop too, although it may have been taken back.
#[derive(Default)]
pub(super) struct Wish(AtomicBool);

impl Wish {
    pub(super) async fn was_seen(&self, caller: &mut Caller) -> anyhow::Result<bool> {
        if is_to_finish(caller).await? {
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(self.0.load(Ordering::Relaxed))
    }
}

/// Whether somebody wants the import to end (`holdfast import finish`).
pub(super) async fn is_to_finish(caller: &mut Caller) -> anyhow::Result<bool> {
    let reply = caller.call(0, &["HGET", OWN, "finish"]).await?;
    Ok(reply.as_bytes().is_some())
}

pub(super) async fn want_finish(caller: &mut Caller) -> anyhow::Result<()> {
    caller.call(0, &["HSET", OWN, "finish", "1"]).await.map(drop)
}

pub(super) async fn forget_finish(caller: &mut Caller) -> anyhow::Result<()> {
    caller.call(0, &["HDEL", OWN, "finish"]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_state_that_another_process_has_taken_meanwhile_is_not_written_over() {
        let cluster = crate::load::claim::tests::TakenOver::start().await;
        let mut caller = Caller::new(std::sync::Arc::clone(&cluster.target));
        let state = State { owner: "me".to_owned(), ..State::default() };
        assert!(state.write_over(&mut caller, None).await.is_err());
        assert!(state.write_over(&mut caller, Some("former")).await.is_err());
        state.write_over(&mut caller, Some("other")).await.unwrap();
    }

    #[tokio::test]
    async fn a_wish_that_one_follower_has_seen_holds_for_all() {
        use tokio::io::AsyncWriteExt as _;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = crate::client::Uri::parse(&format!("redis://{}", listener.local_addr().unwrap()));
        let mut caller = Caller::new(crate::load::Target::one(uri.unwrap(), None).into());
        let serve = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream.write_all(b"$-1\r\n$1\r\n1\r\n$-1\r\n").await.unwrap();
            stream
        };
        let look = async {
            let wish = Wish::default();
            for expected in [false, true, true] {
                assert_eq!(wish.was_seen(&mut caller).await.unwrap(), expected);
            }
        };
        tokio::join!(serve, look);
    }

    #[test]
    fn a_state_survives_its_key() {
        let state = State {
            synced: true,
            stream: StreamId(2),
            slots: "0-9".to_owned(),
            rules: "prefix a:".to_owned(),
            libraries: Some("a,b".to_owned()),
            settings: [("timeout".to_owned(), "5".to_owned())].into(),
            field_expiry: true,
            source: "db:6379".to_owned(),
            server: Server { address: "next:6379".to_owned(), run_id: "9f".to_owned() },
            phase: Phase::Following,
            history: "0a".to_owned(),
            place: Place { offset: 5, database: 3 },
            owner: "me".to_owned(),
            heard_ms: 6,
            behind_bytes: 7,
            behind_ms: 8,
            setbacks: Setbacks("1:2 3:r4".to_owned()),
            note: "well".to_owned(),
        };
        let fields = state.fields().map(|(name, value)| (name.to_owned(), value));
        assert_eq!(State::parse(&fields.into()).unwrap(), Some(state));
        assert_eq!(State::parse(&BTreeMap::new()).unwrap(), None);
    }
}
