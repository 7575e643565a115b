//! The link to the source, as one of its replicas.

use super::lineage::{Lineage, Server};
use super::primaries::{Info, Refusal, Source};
use super::spool::Spool;
use super::transfer::Transfer;
use crate::client::{ClientStream, connect};
use anyhow::{Context, bail};
use bytes::BytesMut;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{Value, decode};
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tempfile::TempPath;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

/// How often a source hears how far we are. It drops replicas that are silent for a minute.
const ACK_EVERY: Duration = Duration::from_secs(1);
/// A source sends a sign of life every ten seconds by default; while it saves a snapshot, every second.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// After snapshots that did not come through.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 256 * 1024;
const LINE_BYTES_MAX: usize = 1024;
/// The version that it takes us for. A source that sends the snapshot directly chooses a form that this one
/// understands, and Valkey sends none at all to an older one if fields of hashes expire.
const VERSION: &str = "9.0.0";

/// Where to go on: the source's history, and how much of it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) history: String,
    pub(super) offset: u64,
}

/// News of the link.
#[derive(Debug)]
pub(super) enum News {
    /// Everything up to `known` is in the file; what follows comes into the spool under this epoch.
    Snapshot { file: TempPath, known: Known, epoch: u64, server: Server },
    /// The stream goes on where it was, perhaps in the history of another server.
    Continued { history: String, server: Server },
    /// For people: the link is made again.
    Trouble(String),
    /// The source will not have us.
    Refused(String),
}

/// What the link shares with whoever applies what it brings.
pub(super) struct Shared {
    spool: Mutex<Spool>,
    /// There is more in the spool.
    pub(super) more: Notify,
    /// How much is done, to be told to the source.
    pub(super) done: AtomicU64,
    /// How much has come from it.
    pub(super) received: AtomicU64,
    /// The link stands.
    pub(super) linked: AtomicBool,
    /// The source wants to know at once.
    asked: Notify,
    /// Where its last such question ends.
    asked_at: AtomicU64,
}

impl Shared {
    pub(super) fn new(spool: Spool) -> Arc<Self> {
        Arc::new(Self {
            spool: Mutex::new(spool),
            more: Notify::new(),
            done: AtomicU64::new(0),
            received: AtomicU64::new(0),
            linked: AtomicBool::new(false),
            asked: Notify::new(),
            asked_at: AtomicU64::new(0),
        })
    }

    /// The source asks how far we are, in what ends `at` this offset.
    pub(super) fn ask(&self, at: u64) {
        self.asked_at.store(at, Ordering::Relaxed);
        self.asked.notify_one();
    }

    /// What the source is told. A `FAILOVER` chooses a replica that has everything, and would wait for us for good: so
    /// the last byte is admitted only to a source that has asked, as it does for `WAIT` and `SHUTDOWN`.
    fn acknowledged(&self) -> u64 {
        match self.done.load(Ordering::Relaxed) {
            // No command is so short.
            0 => 1,
            done => done - u64::from(done != self.asked_at.load(Ordering::Relaxed)),
        }
    }

    pub(super) fn spool(&self) -> MutexGuard<'_, Spool> {
        self.spool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the link until it is dropped or refused.
pub(super) struct Link {
    pub(super) source: Source,
    pub(super) shared: Arc<Shared>,
    pub(super) folder: PathBuf,
    pub(super) news: mpsc::Sender<News>,
    /// What has been received so far.
    pub(super) known: Option<Known>,
    /// Up to where in that history an earlier process has executed some of it.
    pub(super) marked: u64,
    /// Unlike `known` it outlasts a snapshot that does not arrive.
    pub(super) lineage: Lineage,
}

impl Link {
    pub(super) async fn run(mut self) {
        let mut pause = RETRY_AFTER;
        loop {
            let Err(error) = self.session(&mut pause).await else { return };
            if self.shared.linked.swap(false, Ordering::Relaxed) {
                // After a failover the former primary may be stopped at once, and only it names its successor.
                let _ = tokio::time::timeout(RETRY_AFTER, self.source.primary()).await;
            }
            // Whoever listened may be gone.
            let told = match error.downcast::<Refusal>() {
                Ok(Refusal(reason)) => {
                    let _ = self.news.send(News::Refused(reason)).await;
                    return;
                }
                Err(error) => self.news.send(News::Trouble(format!("{error:#}"))).await,
            };
            if told.is_err() {
                return;
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// One connection, until it breaks. `pause`: before the next one.
    async fn session(&mut self, pause: &mut Duration) -> anyhow::Result<()> {
        let primary = self.source.primary().await?;
        let stream = connect(&primary, self.source.tls.as_ref()).await?;
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = Reader { stream: reader, buffer: Vec::new(), heard: Instant::now() };
        // On this connection, so that it is of the process that answers PSYNC.
        send(&mut writer, &["INFO"]).await?;
        let info = match reader.reply().await? {
            Value::Error(text) => bail!("INFO: {}", String::from_utf8_lossy(&text)),
            text => Info::new(&text),
        };
        let server = Server::new(format!("{}:{}", primary.host, primary.port), &info);
        self.lineage.offset = self.shared.received.load(Ordering::Relaxed).max(self.marked);
        // Not a refusal: what has been received is still applied, and a replica with the data may yet be promoted.
        self.lineage
            .check(&server, &info)
            .inspect_err(|_| *pause = (*pause * 2).min(RETRY_AFTER_MAX))?;
        for words in [
            &["REPLCONF", "listening-port", "0"][..],
            &["REPLCONF", "capa", "eof", "capa", "psync2"],
            &["REPLCONF", "version", VERSION],
        ] {
            send(&mut writer, words).await?;
            // Older ones do not know all of it.
            reader.line().await?;
        }
        let (history, next) = match &self.known {
            Some(known) => (known.history.clone(), (known.offset + 1).to_string()),
            None => ("?".to_owned(), "-1".to_owned()),
        };
        send(&mut writer, &["PSYNC", &history, &next]).await?;
        let answer = String::from_utf8_lossy(&reader.line().await?).into_owned();
        let words: Vec<&str> = answer.split_whitespace().collect();
        match words.as_slice() {
            ["+FULLRESYNC", history, offset] => {
                let known = Known { history: (*history).to_owned(), offset: offset.parse()? };
                // Each costs the source a fork, also one that finds no room here.
                *pause = (*pause * 2).min(RETRY_AFTER_MAX);
                self.fetch_snapshot(&mut reader, &mut writer, known, server).await?;
            }
            ["+CONTINUE", rest @ ..] => {
                let known = self.known.as_mut().context("the source continues what never began")?;
                if let Some(history) = rest.first() {
                    if *history != known.history && known.offset < self.marked {
                        self.known = None;
                        bail!(
                            "the source's successor may lack writes that are imported: starting a full resync"
                        );
                    }
                    (*history).clone_into(&mut known.history);
                }
                let history = known.history.clone();
                (self.lineage.server, self.lineage.history) = (server.clone(), history.clone());
                self.news.send(News::Continued { history, server }).await?;
            }
            _ if is_passing(&answer) => bail!("{answer}"),
            _ => {
                let text = format!(
                    "it refuses to serve a replica ({}); `import --scan` does without",
                    answer.trim_start_matches('-')
                );
                return Err(Refusal(text).into());
            }
        }
        *pause = RETRY_AFTER;
        self.follow(&mut reader, &mut writer).await
    }

    /// Writes the snapshot into a file, and begins the spool with what follows.
    async fn fetch_snapshot(
        &mut self,
        reader: &mut Reader,
        writer: &mut WriteHalf<ClientStream>,
        known: Known,
        server: Server,
    ) -> anyhow::Result<()> {
        // What was known is of another history, or too old.
        (self.known, self.marked) = (None, 0);
        let epoch = self.shared.spool().begin()?;
        let line = reader.line().await?;
        let announced = || format!("{:?} announces no snapshot", String::from_utf8_lossy(&line));
        let mut transfer = Transfer::announced(&line).with_context(announced)?;
        let path = self.folder.join(format!("snapshot-{epoch}.rdb"));
        // Something may have cleared it away.
        std::fs::create_dir_all(&self.folder).with_context(|| self.folder.display().to_string())?;
        let mut file = File::create(&path).with_context(|| path.display().to_string())?;
        // What is left of broken transfers would take the room for the next.
        let path = TempPath::try_from_path(path)?;
        let (mut out, mut acked) = (Vec::new(), Instant::now());
        let rest = loop {
            let came = reader.take().await?;
            let rest = transfer.push(&came, &mut out);
            file.write_all(&out).with_context(|| path.display().to_string())?;
            out.clear();
            if let Some(rest) = rest {
                break rest;
            }
            if acked.elapsed() >= ACK_EVERY {
                acked = Instant::now();
                writer.write_all(b"\n").await?;
                writer.flush().await?;
            }
        };
        self.shared.done.store(known.offset, Ordering::Relaxed);
        self.shared.received.store(known.offset, Ordering::Relaxed);
        self.known = Some(known.clone());
        (self.lineage.server, self.lineage.history) = (server.clone(), known.history.clone());
        // Before anything else can fail: the next session goes on behind this snapshot.
        self.news.send(News::Snapshot { file: path, known, epoch, server }).await?;
        self.received(&rest)
    }

    /// Puts the stream into the spool and says how far we are.
    async fn follow(
        &mut self,
        reader: &mut Reader,
        writer: &mut WriteHalf<ClientStream>,
    ) -> anyhow::Result<()> {
        self.shared.linked.store(true, Ordering::Relaxed);
        let mut acks = tokio::time::interval(ACK_EVERY);
        loop {
            tokio::select! {
                came = reader.take() => {
                    let came = came?;
                    self.received(&came)?;
                    continue;
                }
                _ = acks.tick() => {}
                () = self.shared.asked.notified() => {}
            }
            let done = self.shared.acknowledged().to_string();
            send(writer, &["REPLCONF", "ACK", &done]).await?;
        }
    }

    fn received(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let known = self.known.as_mut().context("there is no snapshot yet")?;
        self.shared.spool().push(bytes).context("keep what the source sends")?;
        known.offset += bytes.len() as u64;
        self.shared.received.store(known.offset, Ordering::Relaxed);
        self.shared.more.notify_one();
        Ok(())
    }
}

/// Errors of a source that will soon be able to answer.
fn is_passing(answer: &str) -> bool {
    ["-LOADING", "-NOMASTERLINK", "-MASTERDOWN", "-BUSY", "-TRYAGAIN"]
        .iter()
        .any(|word| answer.starts_with(word))
}

async fn send(writer: &mut WriteHalf<ClientStream>, words: &[&str]) -> anyhow::Result<()> {
    let mut request = Vec::new();
    encode::command(&mut request, words.iter().map(|word| word.as_bytes()));
    writer.write_all(&request).await?;
    Ok(writer.flush().await?)
}

struct Reader {
    stream: ReadHalf<ClientStream>,
    buffer: Vec<u8>,
    /// Kept here because each acknowledgement interrupts the wait for more.
    heard: Instant,
}

impl Reader {
    /// What has come, at least a byte.
    async fn take(&mut self) -> anyhow::Result<Vec<u8>> {
        if self.buffer.is_empty() {
            self.fill().await?;
        }
        Ok(std::mem::take(&mut self.buffer))
    }

    async fn reply(&mut self) -> anyhow::Result<Value> {
        loop {
            let mut rest = BytesMut::from(&self.buffer[..]);
            if let Some(reply) = decode(&mut rest)? {
                self.buffer = rest.to_vec();
                return Ok(reply);
            }
            self.fill().await?;
        }
    }

    /// The next line that is not empty: empty ones are signs of life.
    async fn line(&mut self) -> anyhow::Result<Vec<u8>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut line: Vec<u8> = self.buffer.drain(..=end).collect();
                line.truncate(line.trim_ascii_end().len());
                if !line.is_empty() {
                    return Ok(line);
                }
            } else if self.buffer.len() > LINE_BYTES_MAX {
                bail!("it does not speak Redis's protocol");
            } else {
                self.fill().await?;
            }
        }
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        self.buffer.reserve(READ_BYTES);
        let read =
            timeout_at(self.heard + SILENCE_MAX, self.stream.read_buf(&mut self.buffer)).await;
        self.heard = Instant::now();
        match read.context("the source is silent")?? {
            0 => bail!("the source closed the connection"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Uri;
    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
    use std::assert_matches;
    use std::os::fd::AsRawFd as _;

    #[tokio::test]
    async fn a_snapshot_is_told_although_its_folder_was_gone_and_the_spool_is_full() {
        let full = memfd_create("spool", MemfdFlags::ALLOW_SEALING).unwrap();
        fcntl_add_seals(&full, SealFlags::GROW).unwrap();
        let spool = Spool::create(format!("/proc/self/fd/{}", full.as_raw_fd()).as_ref()).unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
        let (folder, (news, mut heard)) = (tempfile::tempdir().unwrap(), mpsc::channel(8));
        let link = Link {
            source: Source::alone(uri, None),
            shared: Shared::new(spool),
            folder: folder.path().join("gone"),
            news,
            known: None,
            marked: 0,
            lineage: Lineage::default(),
        };
        tokio::spawn(link.run());
        let mut asked_for_info = listener.accept().await.unwrap().0;
        asked_for_info.write_all(b"$0\r\n\r\n").await.unwrap();
        let mut server = listener.accept().await.unwrap().0;
        server
            .write_all(b"$0\r\n\r\n+\r\n+\r\n+\r\n+FULLRESYNC a 7\r\n$3\r\nrdb*1\r\n")
            .await
            .unwrap();
        let first = heard.recv().await.unwrap();
        assert_matches!(first, News::Snapshot { .. }, "{first:?}");
        assert_matches!(heard.recv().await, Some(News::Trouble(_)));
    }
}
