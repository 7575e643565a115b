//! Finds out that a data folder was put back to an earlier state: from a copy, or a snapshot of its disk.
//!
//! Such a folder is whole, so nothing in it tells. But its replicas have forgotten what they acknowledged and how they
//! voted, and two votes of three can then undo any number of writes. So a folder has an *age*, which grows while its logs do.
//! The sentinels hear it once it is on the disk, and a node that starts asks them what they remember. If that is more than
//! the folder has, all replicas that it may have had are *put back*: they take part in nothing. They are replaced while
//! others serve; where they are all that is left, an operator may have their shards go on from them.

use crate::shared::NodeShared;
use holdfast_platform::beats::Alarm;
use holdfast_platform::durable;
use holdfast_platform::starts::{self, Start};
use holdfast_platform::sync::lock;
use holdfast_proto::ids::RaftId;
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::v1;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tonic::Code;

const FILE: &str = "age.json";
/// Between two steps of the age. A copy that lacks only so much is not found out.
const PERIOD: Duration = Duration::from_secs(2);
/// Between two questions to a sentinel that does not listen yet.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Stored {
    age: u64,
    /// Replicas with this raft id or a lower one are put back.
    put_back_up_to: u64,
}

/// Of one data folder.
pub(crate) struct Age {
    folder: PathBuf,
    instance: String,
    stored: Stored,
    /// The start of this process, beyond all that the sentinels have told of.
    pub(crate) start: Start,
}

impl Age {
    /// A file that is missing or damaged counts as the earliest state.
    pub(crate) fn read(folder: &Path, instance: &str, start: Start) -> io::Result<Self> {
        let stored = match std::fs::read(folder.join(FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Stored::default(),
            Err(error) => return Err(durable::naming(&folder.join(FILE), error)),
        };
        Ok(Self { folder: folder.to_owned(), instance: instance.to_owned(), stored, start })
    }

    /// Replicas with this id or a lower one may have been on a later state of the folder.
    pub(crate) fn put_back_up_to(&self) -> RaftId {
        RaftId(self.stored.put_back_up_to)
    }

    /// Whether the sentinels remember a later state of the folder; that is on the disk when this returns.
    /// `has_run`: they may have heard of this very process.
    pub(crate) fn compare(&mut self, known: &v1::FolderMemory, has_run: bool) -> io::Result<bool> {
        let is_overtaken = known.incarnation >= self.start.number + u64::from(has_run);
        // The other start may have been on a wrong folder that did nothing: where ages are known, they decide.
        let is_put_back = known.age > self.stored.age || is_overtaken && known.age == 0;
        if is_put_back {
            self.store(Stored {
                age: self.stored.age.max(known.age),
                put_back_up_to: self.stored.put_back_up_to.max(known.last_raft_id),
            })?;
        }
        if is_overtaken {
            self.start = starts::skip(&self.folder, self.start, known.incarnation)?;
        }
        Ok(is_put_back)
    }

    /// Raft id, term and last index of each. A wrong folder must not overtake the right one while a shard may need that: not
    /// by what is put back, and until that is replaced not by the new copies of other shards either.
    fn logs_that_count(
        &self,
        statuses: impl Iterator<Item = v1::ReplicaStatus>,
    ) -> Option<Vec<[u64; 3]>> {
        let counts = |it: &v1::ReplicaStatus| it.put_back || it.raft_id() > self.put_back_up_to();
        let log =
            |it: v1::ReplicaStatus| (!it.put_back).then_some([it.raft_id, it.term, it.last_index]);
        statuses.filter(counts).map(log).collect()
    }

    fn store(&mut self, stored: Stored) -> io::Result<()> {
        let bytes = serde_json::to_vec(&stored).expect("two numbers are plain JSON");
        durable::replace(&self.folder.join(FILE), &bytes)?;
        self.stored = stored;
        Ok(())
    }

    fn grow(&mut self) -> io::Result<v1::FolderAge> {
        self.store(Stored { age: self.stored.age + 1, ..self.stored })?;
        Ok(v1::FolderAge { instance: self.instance.clone(), age: self.stored.age })
    }
}

/// Asks each sentinel until it answers. They need no leader for that.
pub(crate) struct Inquiry {
    sentinels: SentinelClient,
    instance: String,
    open: JoinSet<(String, v1::FolderMemory)>,
    /// The addresses in the node's file, and those that the sentinels have told of since: the file may be years old.
    groups: Vec<Vec<String>>,
    answered: BTreeSet<String>,
    /// The most that any has said.
    pub(crate) known: v1::FolderMemory,
}

impl Inquiry {
    /// `last_raft_id` is that of the folder's own topology: a sentinel may lag.
    pub(crate) fn begin(sentinels: &SentinelClient, instance: &str, last_raft_id: u64) -> Self {
        let mut inquiry = Self {
            sentinels: sentinels.clone(),
            instance: instance.to_owned(),
            open: JoinSet::new(),
            groups: Vec::new(),
            answered: BTreeSet::new(),
            known: v1::FolderMemory { last_raft_id, ..Default::default() },
        };
        inquiry.ask_group(sentinels.addrs());
        inquiry
    }

    fn ask_group(&mut self, group: Vec<String>) {
        for addr in group.iter().filter(|addr| !self.groups.iter().any(|it| it.contains(addr))) {
            let (addr, said) =
                (addr.clone(), ask(self.sentinels.clone(), addr.clone(), self.instance.clone()));
            self.open.spawn(async { (addr, said.await) });
        }
        self.groups.push(group);
    }

    pub(crate) fn has_answer(&self) -> bool {
        !self.answered.is_empty()
    }

    /// Waits for a majority; for all if those have lost what they knew of a folder that has aged.
    pub(crate) async fn hear_enough(&mut self, age: &Age) {
        while !self.has_majority()
            || self.known.age == 0 && age.stored.age > 0 && !self.open.is_empty()
        {
            self.hear().await;
        }
    }

    fn has_majority(&self) -> bool {
        self.groups.iter().any(|group| {
            group.iter().filter(|addr| !self.answered.contains(*addr)).count()
                <= group.len().saturating_sub(1) / 2
        })
    }

    /// Waits for one more answer, or a while; then it asks where the sentinels say that they are.
    async fn hear(&mut self) {
        if let Ok(Some(Ok((addr, said)))) =
            tokio::time::timeout(PERIOD, self.open.join_next()).await
        {
            self.known.age = self.known.age.max(said.age);
            self.known.incarnation = self.known.incarnation.max(said.incarnation);
            self.known.last_raft_id = self.known.last_raft_id.max(said.last_raft_id);
            self.answered.insert(addr);
            return;
        }
        let present = self.sentinels.present_addrs();
        if !present.is_empty() && !self.groups.contains(&present) {
            self.ask_group(present);
        }
    }
}

async fn ask(sentinels: SentinelClient, addr: String, instance: String) -> v1::FolderMemory {
    loop {
        match sentinels.remember_folder(&addr, &instance).await {
            Ok(known) => return known,
            // One of another cluster knows nothing of this folder, and is as good as away.
            Err(ClientError::Refused(status))
                if !matches!(status.code(), Code::Unavailable | Code::Unauthenticated) =>
            {
                return v1::FolderMemory::default();
            }
            Err(_) => tokio::time::sleep(ASK_AGAIN_AFTER).await,
        }
    }
}

/// Runs beside the node. The age stands still until the inquiry has ended: it must not catch up unnoticed.
pub(crate) async fn run(node: Arc<NodeShared>, mut age: Age, mut inquiry: Inquiry) {
    while !inquiry.has_majority() {
        inquiry.hear().await;
        match tokio::task::block_in_place(|| age.compare(&inquiry.known, true)) {
            Ok(false) => {}
            Ok(true) => {
                return node.stop.fatal(
                    "the sentinels remember a later state of this data directory. Start the node on the right one, or \
                     on this one again: its replicas are then rebuilt",
                );
            }
            Err(error) => return node.stop.fatal(format!("write {FILE}: {error}")),
        }
    }
    drop(inquiry);
    let mut counted = Vec::new();
    let mut alarm = Alarm::new();
    while node.stop.reason().is_none() {
        let statuses = node.shards.all().into_iter().map(|handle| handle.shared.status());
        let logs = age.logs_that_count(statuses).filter(|logs| *logs != counted);
        if let Some(logs) = logs.filter(|_| !node.room.is_short()) {
            let grown = tokio::task::spawn_blocking(move || (age.grow(), age)).await;
            let Ok((grown, same)) = grown else { return };
            age = same;
            match grown {
                Ok(grown) => (*lock(&node.folder_age), counted) = (Some(grown), logs),
                Err(error) => tracing::warn!(%error, "{FILE} cannot be written"),
            }
        }
        alarm.until_next(PERIOD).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(folder: &Path) -> Age {
        Age::read(folder, "a", starts::count(folder).unwrap()).unwrap()
    }

    fn known(age: u64, incarnation: u64) -> v1::FolderMemory {
        v1::FolderMemory { age, incarnation, last_raft_id: 7 }
    }

    #[test]
    fn a_folder_that_is_younger_than_it_was_is_found_out_once_and_for_good() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(start(folder.path()).grow().unwrap().age, 1);
        let mut age = start(folder.path());
        assert!(!age.compare(&known(1, 1), false).unwrap());
        assert_eq!(age.put_back_up_to(), RaftId(0));
        assert!(age.compare(&known(5, 1), false).unwrap());

        let mut age = start(folder.path());
        let later = v1::FolderMemory { last_raft_id: 9, ..known(5, 2) };
        assert!(!age.compare(&later, false).unwrap());
        assert_eq!(age.put_back_up_to(), RaftId(7), "the replicas that came since are whole");
    }

    #[test]
    fn so_is_one_whose_start_has_been_before() {
        let folder = tempfile::tempdir().unwrap();
        let mut age = start(folder.path());
        assert!(!age.compare(&known(0, 1), true).unwrap(), "that is this process");
        assert!(age.compare(&known(0, 1), false).unwrap());
        assert_eq!(age.start.number, 2);
        assert!(age.compare(&known(0, 8), true).unwrap());
        assert_eq!(start(folder.path()).start.number, 10);
    }

    #[test]
    fn a_folder_of_the_known_age_is_whole_whatever_has_started_in_between() {
        let folder = tempfile::tempdir().unwrap();
        start(folder.path()).grow().unwrap();
        let mut age = start(folder.path());
        assert!(!age.compare(&known(1, 5), false).unwrap());
        assert_eq!((age.start.number, age.put_back_up_to()), (6, RaftId(0)));
    }

    #[test]
    fn a_wrong_folder_does_not_age_while_a_shard_may_need_the_right_one() {
        let folder = tempfile::tempdir().unwrap();
        let mut age = start(folder.path());
        assert!(age.compare(&known(5, 0), false).unwrap());
        let replica =
            |raft_id| v1::ReplicaStatus { raft_id, put_back: raft_id <= 7, ..Default::default() };
        assert_eq!(age.logs_that_count([3, 8].into_iter().map(replica)), None);
        assert_eq!(age.logs_that_count([9, 8].into_iter().map(replica)).unwrap().len(), 2);
    }

    #[tokio::test]
    async fn a_majority_of_the_present_sentinels_ends_the_inquiry_whatever_the_file_says() {
        let mut inquiry =
            Inquiry::begin(&SentinelClient::new("", "", ["a:1", "b:1", "c:1"]), "a", 0);
        inquiry.answered.insert("a:1".to_owned());
        inquiry.ask_group(["a:1", "d:1", "e:1"].map(str::to_owned).into());
        assert!(!inquiry.has_majority() && inquiry.open.len() == 5);
        inquiry.answered.insert("e:1".to_owned());
        assert!(inquiry.has_majority());
    }
}
